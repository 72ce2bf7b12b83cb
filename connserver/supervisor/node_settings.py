"""Tracks the settings that each node of this host runs with.

The supervisor records them in a file in the cluster directory. `cs-cluster apply` writes new host settings to
that file, while the shared settings are in each node's directory (`connserver.config.active_settings`). A
node restarts with both when its gossip process reports that its turn in the rolling restart has come.

Invariant: the file never contains a DSN read from `dsn_file`, which may include a password.

A node never leaves the loopback address without a cluster secret, unless `insecure_network` is set.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from connserver import system, telemetry
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.release import release
from connserver.config import ClusterConfig
from connserver.config.active_settings import begin, store_settings, stored_settings
from connserver.config.checks import is_one_machine, lacks_secret
from connserver.config.load import HOST_SETTINGS_FILE
from connserver.config.machine import has_moved
from connserver.config.serialization import from_text, to_text, without_secrets
from connserver.config.shared import nodes_in, shared_text, with_shared
from connserver.errors import ClusterError
from connserver.supervisor.control_file import ControlFile
from connserver.util.files import replace_file
from connserver.util.text_file import parse_dsn
lazy from connserver.config import Locations

FILE: Final = HOST_SETTINGS_FILE

log = telemetry.get_logger(__name__)


class NodeConfigs:
    """The configurations that this host's processes run with.

    `host` is used by the supervisor and the host-wide processes, and is updated once all nodes have the same
    configuration again. `outdated` lists the nodes that must restart because host settings have changed.
    """

    def __init__(self, locations: Locations, config: ClusterConfig) -> None:
        self.host = config
        self.outdated: tuple[str, ...] = ()
        self._announced: tuple[str, ...] = ()
        """The value of `outdated` that the caller knows."""
        self._nodes = {node.name: config for node in config.host_nodes}
        self._locations = locations
        self._folder = locations.cluster_dir
        self._file = ControlFile(self._folder / FILE)
        self._pending: dict[str, ClusterConfig] = {}
        """The settings that a command has written, for each node that has not adopted them yet."""
        self._refusal = ""
        """Why the last settings of a command were refused, or "". Commands get it from `read_refusal`."""
        self._is_unwritten = False  # whether the last `write` has failed
        self._untested: set[str] = set()
        """Nodes whose gossip process has not yet become ready with its new settings."""

    @property
    def planned(self) -> ClusterConfig:
        """The host's configuration, with each node's current gateways."""
        nodes = tuple(self.of(node.name).node(node.name) for node in self.host.nodes)
        return replace(self.host, nodes=nodes)

    def of(self, node: str) -> ClusterConfig:
        """The configuration of the processes of a node."""
        return self._nodes.get(node, self.host)

    def write(self) -> None:
        """Record the nodes' settings. A failure disables only `apply` and `upgrade`; `reload` retries."""
        self._is_unwritten = False
        try:
            write_settings(self._folder, {**self._nodes, **self._pending}, self._refusal)
        except OSError as error:
            log.warning("settings.not_written", reason=str(error))
            self._is_unwritten = True
            system.remove_file(self._folder / FILE, missing_ok=True)
        self._file.has_changed()  # so that the next poll does not take this write for a command's

    def reload(self) -> bool:
        """Reload the file if a command has replaced it, and return whether `outdated` changed."""
        self._read_pending()
        if self._is_unwritten:
            self.write()
        before, self._announced = self._announced, self.outdated
        return self.outdated != before

    def _read_pending(self) -> None:
        if not self._file.has_changed():
            return
        self._refusal = ""
        try:
            configs = read_settings(self._folder)
            self._pending = {node: with_dsn(configs[node]) for node in self._nodes if node in configs}
        except ClusterError as error:
            log.error("settings.refused", reason=str(error))
            self._refusal = str(error)
            self.write()  # otherwise commands would take the refused settings for those that run
        self.outdated = tuple(node for node in self._nodes if self._differs(node))

    def _differs(self, node: str) -> bool:
        """Whether a node must restart, because settings of this host have changed."""
        now = self._nodes[node]
        pending = with_shared(self._pending.get(node, now), shared_text(now))
        return without_secrets(pending) != without_secrets(now)

    def removed(self) -> str:
        """Return a message if all nodes of this host were removed from the cluster, else ""."""
        return _removal_message([self._locations.node_dir(node) for node in self._nodes])

    def adopt_pending(self, node: str) -> bool:
        """Adopt a node's stored shared settings and the pending host settings, before it restarts.

        Returns whether its configuration changed.
        """
        if node not in self._nodes:
            return False
        # A command may change host settings and shared ones together, and the node's turn can come before
        # the next poll. The node would start with half of the change, and `write` would drop the rest.
        self._read_pending()
        config = self._pending.get(node, self._nodes[node])
        text = stored_settings(self._locations.node_dir(node)).text
        if node in nodes_in(text):
            config = with_shared(config, text)
        if config.digest != self.host.digest:
            log.error("settings.refused", reason="they require stopping the whole cluster")
            return False
        if is_one_machine(self.host.nodes) and lacks_secret(config):
            log.error("settings.refused", reason="connections between machines need a secret")
            return False
        if without_secrets(config) == without_secrets(self._nodes[node]):
            return False
        self._nodes[node] = config
        self._untested.add(node)
        self._pending.pop(node, None)
        names = [host_node.name for host_node in config.host_nodes]
        others = [self._nodes[name] for name in names if name in self._nodes]
        if all(without_secrets(other) == without_secrets(config) for other in others):
            self.host = config
            self._nodes = dict.fromkeys(names, config)  # local nodes may have been added or removed
            self._pending = {name: pending for name, pending in self._pending.items() if name in names}
        self.outdated = tuple(name for name in self.outdated if name != node and name in self._nodes)
        self._announced = self.outdated
        self.write()  # last, because commands learn from the file which nodes run here
        return True

    def on_gossip_ready(self, node: str) -> None:
        """Record that a node's gossip process has become ready with its settings."""
        self._untested.discard(node)

    def revert_failed(self, node: str) -> bool:
        """Revert a node to its previous settings if its gossip process cannot start with new ones.

        Without a gossip process the node could never receive a correction. Returns whether it was reverted.
        """
        folder = self._locations.node_dir(node)
        stored = stored_settings(folder)
        if node not in self._untested or stored.is_failed or not stored.in_force.former:
            return False
        store_settings(folder, replace(stored, is_failed=True))
        return self.adopt_pending(node)


def begin_with(config: ClusterConfig, locations: Locations) -> ClusterConfig:
    """Return the configuration that this host's processes start with.

    The cluster's active shared settings take precedence over `config`, which comes from cluster.toml. A
    machine whose address has changed uses its cluster.toml, because it cannot listen on the old address.
    """
    if config.local.open_login:
        return config
    folders = {node.name: locations.node_dir(node.name) for node in config.host_nodes}
    if removed := removal_notice(config):
        raise ClusterError(removed)
    stored = {name: stored_settings(folder) for name, folder in folders.items()}
    known_nodes = {name for node in stored.values() for name in nodes_in(node.in_force.text)}
    is_alone = len(folders) == len(config.nodes) and (
        known_nodes <= folders.keys() or is_one_machine(config.nodes)
    )
    started = begin(stored, shared_text(config), is_alone=is_alone)
    for name, settings in started.items():
        try:
            store_settings(folders[name], settings)
        except OSError as error:
            log.warning("settings.not_written", reason=str(error))
    text = next(iter(started.values())).text
    if not text or not folders.keys() <= {*nodes_in(text)}:
        return config
    active = with_shared(config, text)
    return config if any(has_moved(active.node(name), config.node(name)) for name in folders) else active


def removal_notice(config: ClusterConfig) -> str:
    """Return a message if this host cannot start because it was removed from the cluster, else ""."""
    folder = config.local.state_dir / config.cluster.name
    return _removal_message([folder / node.name for node in config.host_nodes])


def _removal_message(folders: Sequence[Path]) -> str:
    """Return a message with the remedy if all nodes in these directories were removed, else ""."""
    if not all(stored_settings(folder).is_removed for folder in folders):
        return ""
    names = " and ".join(folder.name for folder in folders)
    return (
        f"{names} was removed from the cluster. To use this machine again, move {folders[0]} away, run "
        "`cs-cluster node invite` on another machine, and join from an empty directory"
    )


def read_settings(folder: Path) -> dict[str, ClusterConfig]:
    """The configuration of each node of this host, without secrets; ClusterError if it cannot be read."""
    file = folder / FILE
    try:
        document = json.loads(system.read_file(file))
        return {str(node): from_text(text) for node, text in document["nodes"].items()}
    except (OSError, ValueError, TypeError, KeyError, AttributeError, StopIteration) as error:
        raise ClusterError(f"{file} cannot be read: {type(error).__name__}: {error}") from None


def read_refusal(folder: Path) -> str:
    """Return why the supervisor has refused the settings that a command wrote last, or ""."""
    try:
        return str(json.loads(system.read_file(folder / FILE)).get("refusal", ""))
    except OSError, ValueError:
        return ""


def write_settings(folder: Path, nodes: Mapping[str, ClusterConfig], refusal: str = "") -> None:
    """Replace the settings file atomically."""
    texts = {node: to_text(without_secrets(config)) for node, config in nodes.items()}
    # The commands of 0.9.0 read this file for a rollback, and refuse one without `version` or `level`.
    document = {"version": release(), "level": KNOWN, "nodes": texts, "refusal": refusal}
    replace_file(folder / FILE, json.dumps(document, indent=1) + "\n", sync=False)


def with_dsn(config: ClusterConfig) -> ClusterConfig:
    """Return the configuration with the DSN read from `dsn_file`, if set. Raises ClusterError."""
    file = config.storage.dsn_file
    if file is None:
        return config
    try:
        return replace(config, storage=replace(config.storage, dsn=parse_dsn(file.read_bytes())))
    except (OSError, UnicodeDecodeError) as error:
        raise ClusterError(f"{file} cannot be read: {error}") from None
