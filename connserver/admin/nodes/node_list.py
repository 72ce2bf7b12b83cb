"""Changes the node list of the running cluster, and makes the same change in this host's cluster.toml.

Invariants:

* The new settings are the active ones with another node list. Nothing else in cluster.toml is applied,
  because that file may be older than the active settings, or have edits that are not meant to apply yet.
* Everything that can refuse a change is checked before the operator is asked. If the cluster still refuses,
  cluster.toml is restored.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.following import continuing
from connserver.admin.host.checks.ports import refuse_taken_endpoints
from connserver.admin.host.checks.prerequisites import storage_problem
from connserver.admin.host.settings import (
    SettingsChange,
    Snapshot,
    follow_change,
    on_this_host,
    plan_change,
    propose_change,
    read_snapshot,
)
from connserver.admin.host.settings_file import ConfigLoader
from connserver.admin.output_files import save
from connserver.admin.polling import until
from connserver.admin.status import refuse_lost_groups
from connserver.config import ClusterConfig, NodeConfig, worker_ports
from connserver.config.active_settings import stored_settings
from connserver.config.checks import check_all
from connserver.config.differences import Difference, differences
from connserver.config.editing import with_settings
from connserver.config.node_tables import names_of, with_groups, with_leaving, with_node, without_node
from connserver.config.shared import shared_text, with_shared
from connserver.errors import ClusterError
from connserver.storage.lock import LOCK_FILE, is_locked
from connserver.supervisor.interface.settings import read_settings, with_dsn
from connserver.util.text_file import decode_text, encode_like

PLACEMENT_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeEdit:
    """A validated change.

    * `content`, `file_config`: the new cluster.toml, and the configuration in it.
    * `unapplied`: how that file still differs from the new settings.
    * `has_pending_edits`: somebody has edited the file, so it is not merely stale.
    """

    change: SettingsChange
    content: bytes
    file_config: ClusterConfig
    unapplied: list[Difference]
    has_pending_edits: bool


class NodeList:
    """A snapshot of the running cluster and of cluster.toml. `local_nodes` run on this host.

    A change involves four configurations:

                            before the change   after it
        in the cluster      `active`            `proposed`
        in cluster.toml     `file_config`       `edited_file`
    """

    def __init__(self, admin: Admin, load_config: ConfigLoader) -> None:
        self._admin = admin
        self._load_config = load_config
        self.file_config = load_config(None)
        self._file_content = self.file_config.file.read_bytes()
        self._snapshot = self._snapshot_with_placement()
        self.status, settings = self._snapshot
        self.number = settings.number
        """The number of the snapshot's settings or, after `apply`, of the new ones."""
        self._running = read_settings(admin.locations.cluster_dir)
        self.local_nodes = list(self._running)
        first = next(iter(self._running.values()))
        if not settings.text and len({node.running for node in settings.nodes.values()}) > 1:
            raise ClusterError(
                "the nodes run with different settings; run `cs-cluster apply` on the machine with the "
                "correct cluster.toml first"
            )
        self.active = with_shared(first, settings.text or shared_text(first))

    def plan(self, nodes: Sequence[NodeConfig], *, added: str = "", removed: str = "") -> NodeEdit:
        """Validate a change to the node list `nodes`. Raises ClusterError or ConfigError.

        The tables of `added` and `removed` change in cluster.toml, and those that it lacks are added.
        """
        proposed = replace(self.active, nodes=tuple(nodes))
        text = self._edited_text(proposed, added, removed)
        edited_file = self._load_config(text)  # first, because it validates the new node's name and address
        change = plan_change(proposed, self._running, self._snapshot.settings)
        unapplied = differences(proposed, on_this_host(edited_file, self.active))
        self._refuse_new_problems(proposed)
        if added:
            self._refuse_other_ports(proposed)
        refuse_lost_groups(self.status, [node.name for node in nodes])
        # Narrow each configuration to its own node, so that only the ports of running nodes count as ours.
        running = [replace(old, local=replace(old.local, node=node)) for node, old in self._running.items()]
        refuse_taken_endpoints(proposed, running)
        content = encode_like(text, self._file_content)
        return NodeEdit(
            change=change,
            content=content,
            file_config=edited_file,
            unapplied=unapplied,
            has_pending_edits=self._has_pending_edits(),
        )

    def plan_address(self, host: str) -> NodeEdit:
        """Validate keeping only the first node, and moving it from the loopback address to `host`.

        This opens a cluster on one machine to others, once all groups are on that node. `plan` cannot do it,
        because it edits single tables and keeps this host's local settings. Here the file's whole node list
        is replaced, and the host gets a cluster secret and a node of its own. No node is added, so the checks
        for new nodes are left out.
        """
        node = self.active.nodes[0]
        nodes = (replace(node, host=host),)
        text = with_settings(
            decode_text(self._file_content),
            shared_text(self.file_config),
            shared_text(replace(self.file_config, nodes=nodes)),
        )
        text = with_groups(text, self.active.cluster.partition_groups)
        edited_file = self._load_config(text)
        secrets = replace(self.active.local.secrets, cluster_secret_file=edited_file.cluster_secret_file)
        # From now on, this host must not start the nodes that are added.
        proposed = replace(
            self.active, nodes=nodes, local=replace(self.active.local, node=node.name, secrets=secrets)
        )
        change = plan_change(proposed, self._running, self._snapshot.settings)
        refuse_lost_groups(self.status, [node.name])
        refuse_taken_endpoints(proposed, self._running.values())
        return NodeEdit(
            change=change,
            content=encode_like(text, self._file_content),
            file_config=edited_file,
            unapplied=[],
            has_pending_edits=self._has_pending_edits(),
        )

    def apply(self, edit: NodeEdit, say: Callable[[str], None]) -> None:
        """Write cluster.toml, change the settings, and wait until the nodes have restarted."""
        path = self.file_config.file
        if path.read_bytes() != self._file_content:
            read_snapshot(self._admin)  # waits for this host's nodes, if another node change has edited it
            self._admin.check_stamp()
            raise ClusterError(f"{path} was edited meanwhile. Nothing was changed; run the command again")
        # Reporting a file with pending edits as read would keep the next start from applying them.
        read_file = "" if edit.has_pending_edits else shared_text(edit.file_config)
        save(path, edit.content)
        try:
            self.number = propose_change(self._admin, edit.change, self._snapshot, read_file)
        except BaseException:
            save(path, self._file_content)
            raise
        with continuing(say):
            follow_change(self._admin, edit.change, self._snapshot, self.number, say)

    def _snapshot_with_placement(self) -> Snapshot:
        """Read a snapshot. A node may be restarting, and then does not know the placement at first."""

        def poll() -> Snapshot | None:
            try:
                snapshot = read_snapshot(self._admin)
            except ClusterError:
                if is_locked(self._admin.locations.cluster_dir / LOCK_FILE):  # the supervisor runs
                    return None
                raise
            return snapshot if all(group.replicas for group in snapshot.status.groups) else None

        snapshot = until(self._admin.clock, poll, PLACEMENT_TIMEOUT_S)
        if snapshot is None:
            read_snapshot(self._admin)  # raises the reason if no gossip process answers
            raise ClusterError("the cluster has not placed its groups yet; `cs-cluster status` says why")
        return snapshot

    def _has_pending_edits(self) -> bool:
        """Whether cluster.toml was edited since the active settings took effect, rather than left behind."""
        text = shared_text(self.file_config)
        stored = (stored_settings(self._admin.locations.node_dir(node)) for node in self._running)
        return any(settings.start(text).is_edited for settings in stored)

    def _edited_text(self, proposed: ClusterConfig, added: str, removed: str) -> str:
        """Return the new cluster.toml. Existing tables of nodes other than these two stay as they are."""
        text = decode_text(self._file_content)
        in_file = {node.name: node for node in self.file_config.nodes}
        for node in proposed.nodes:
            needs_table = node.name not in in_file  # it is new, or the file is stale
            if node.name == added and not needs_table and in_file[added] != node:
                # The file already lists the new node, but differently, for example with another address.
                text = without_node(text, added)
                needs_table = True
            if needs_table:
                # Another machine that gets this file must arrive at the same number of groups.
                text = with_groups(text, self.file_config.cluster.partition_groups)
                text = with_node(text, node)
            if node.name == removed or (needs_table and node.leaving):
                # A node stays listed while its groups move away, and `with_node` does not write that mark.
                text = with_leaving(text, node)
        stays_listed = any(node.name == removed for node in proposed.nodes)
        if removed in names_of(text) and not stays_listed:
            text = without_node(text, removed)  # the last step of a removal
        return text

    def _refuse_new_problems(self, proposed: ClusterConfig) -> None:
        """Validate the node list against the active settings, which may differ from the file."""
        old = with_dsn(self.active)
        new = with_dsn(proposed)
        known = {problem.message for problem in check_all(old, frozenset())}
        problems = [
            problem.message for problem in check_all(new, frozenset()) if problem.message not in known
        ]
        if len(new.nodes) > len(old.nodes):
            fault = storage_problem(new).fault  # more nodes need more database connections
            if fault:
                problems.append(fault)
        if problems:
            raise ClusterError("; ".join(problems))

    def _refuse_other_ports(self, proposed: ClusterConfig) -> None:
        """Refuse a new node that would change the ports of others, which firewalls may not allow."""
        groups = len(self.status.groups)
        for node in self.active.nodes:
            if any(other.name == node.name for other in proposed.nodes):
                before = worker_ports(self.active, node.name, groups)
                if before and before != worker_ports(proposed, node.name, groups):
                    raise ClusterError(f"this PORT would change the ports of {node.name}: choose another one")
