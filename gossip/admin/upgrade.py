"""Checks that depend on the feature level: whether an upgrade can finish, and whether it has. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from connserver.cluster.feature_levels import FeatureLevel
from connserver.errors import ClusterError
from gossip.membership.cluster_state import ClusterState


def refuse_older(cluster: ClusterState, level: int) -> None:
    """Raise ClusterError if any node or gateway, even one that is down, may not support `level`."""
    older = list(_older(cluster, level))
    if older:
        raise ClusterError(
            f"the upgrade cannot be finished yet: {'; '.join(older)}. Run `cs-cluster upgrade` with the new "
            "version on each of these machines"
        )


def refuse_unfinished(level: int, needed: FeatureLevel = FeatureLevel.RECONFIGURATION) -> None:
    """Raise ClusterError if the active `level` is below `needed`, so that an earlier release may still run.

    `needed` is `FeatureLevel.RECONFIGURATION` for moving groups between nodes, and `FeatureLevel.SPLIT` for
    splitting them.
    """
    if level < needed:
        what = "groups can be split" if needed == FeatureLevel.SPLIT else "replicas can move between nodes"
        raise ClusterError(
            f"{what} when the upgrade is finished: run `cs-cluster upgrade` of the new version on each "
            "machine, then `cs-cluster upgrade --finish`"
        )


def _older(cluster: ClusterState, level: int) -> Iterable[str]:
    for name, state in cluster.states.items():
        record = cluster.records.get(name)
        if record is None:
            yield f"node {name} is {state}, and its version is unknown"
            continue
        if record.level < level:
            yield f"node {name} runs {_version(record.release)}"
        for gateway in record.gateways:
            if gateway.level < level:
                yield f"gateway {gateway.name} runs {_version(gateway.release)}"


def _version(release: str) -> str:
    return f"version {release}" if release else "an older version"
