"""Checks a start on game data whose feature level is retired; see `connserver.cluster.feature_levels`."""

from __future__ import annotations

from connserver.cluster.feature_levels import OLDEST, OLDEST_RELEASE, stored_feature_level
from connserver.config import ClusterConfig, Endpoint, is_one_machine


def refuse_retired_peers(config: ClusterConfig) -> None:
    """Raise ClusterError if other machines are running the cluster at a retired level."""
    if is_one_machine(config.nodes):
        return
    stored = host_level(config)
    if stored is not None and stored >= OLDEST:
        return  # the cluster's level never falls
    # A node without data asks too: it may be a container that has lost its volume.
    peers = [Endpoint(node.host, node.gossip_port) for node in config.nodes if node not in config.host_nodes]
    if peers:
        from connserver.runtime.level_probe import refuse_retired_cluster  # ZeroMQ is slow to import

        refuse_retired_cluster(config.cluster.name, peers, config.cluster_secret_file)


def no_way_back(config: ClusterConfig) -> str:
    """Return a warning if a start raises the feature level of this host's nodes; else ""."""
    stored = host_level(config)
    if stored is None or stored >= OLDEST:
        return ""
    return (
        f"the game data has the formats of a release before {OLDEST_RELEASE}; once this version has started "
        "with it, the only way back to such a release is to restore a backup that was taken before"
    )


def host_level(config: ClusterConfig) -> int | None:
    """Return the feature level that this host's nodes have stored, or None if they are new."""
    folder = config.local.state_dir / config.cluster.name
    return stored_feature_level(folder / node.name for node in config.host_nodes)
