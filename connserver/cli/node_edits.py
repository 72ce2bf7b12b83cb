"""Changes the node list of the running cluster, and makes the same change in this host's cluster.toml.

Invariants:

* The new settings are the active ones with another node list. Nothing else in cluster.toml is applied,
  because that file may be older than the active settings, or have edits that are not meant to apply yet.
* Everything that can refuse a change is checked before the operator is asked. If the cluster still refuses,
  cluster.toml is restored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import click

from connserver.admin.host.ports import refuse_taken_endpoints
from connserver.admin.host.prerequisites import storage_problem
from connserver.admin.host.settings import on_this_host
from connserver.admin.output_files import save
from connserver.admin.polling import until
from connserver.cli.find import load
from connserver.cli.host.settings import Change, RunningSettings
from connserver.cli.node_outlook import refuse_lost_groups
from connserver.cli.output import echo
from connserver.config import ClusterConfig, Locations, NodeConfig, worker_ports
from connserver.config.checks import check_all
from connserver.config.differences import Difference, differences
from connserver.config.in_force import stored_settings
from connserver.config.node_tables import names_of, with_groups, with_leaving, with_node, without_node
from connserver.config.shared import shared_text, with_shared
from connserver.errors import ClusterError
from connserver.supervisor.node_settings import read_settings, with_dsn
from connserver.util.text_file import decode_text, encode_like

PLACEMENT_WAIT_S: Final = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeEdit:
    """A checked change. `content`: the new cluster.toml, and `file`: its configuration. `unapplied`: how that
    still differs from the new settings."""

    change: Change
    content: bytes
    file: ClusterConfig
    unapplied: list[Difference]


class NodeList:
    """The cluster and cluster.toml as they are now.

    `file`: the configuration in cluster.toml. `active`: the one that the cluster uses. `local_nodes`: the
    nodes that run on this host.
    """

    def __init__(self, context: click.Context) -> None:
        self._context = context
        self.file = load(context)
        self._content = self.file.file.read_bytes()
        self._locations = Locations(self.file)
        self._settings = RunningSettings(self.file, self._locations, echo)
        self.status = self._placed_status()
        self._running = read_settings(self._locations.cluster_dir)
        self.local_nodes = list(self._running)
        first, settings = next(iter(self._running.values())), self.status["settings"]
        if not settings["text"] and len({use["running"] for use in settings["nodes"].values()}) > 1:
            raise ClusterError(
                "the nodes run with different settings; run `cs-cluster apply` on the machine with the "
                "correct cluster.toml first"
            )
        self.active = with_shared(first, settings["text"] or shared_text(first))

    def plan(self, nodes: Sequence[NodeConfig], *, added: str = "", removed: str = "") -> NodeEdit:
        """Check a change to this node list. ClusterError or ConfigError if it is impossible.

        The tables of `added` and `removed` change in cluster.toml, and those that it lacks are added.
        """
        config = replace(self.active, nodes=tuple(nodes))
        text = self._edited_text(config, added, removed)
        file = load(self._context, text=text)  # first, because it validates the new node's name and address
        change = Change.to(config, self._running, self.status["settings"])
        unapplied = differences(config, on_this_host(file, self.active))
        self._refuse_new_problems(config)
        if added:
            self._refuse_other_ports(config)
        refuse_lost_groups(self.status, [node.name for node in nodes])
        running = [replace(old, local=replace(old.local, node=node)) for node, old in self._running.items()]
        refuse_taken_endpoints(config, running)
        content = encode_like(text, self._content)
        return NodeEdit(change=change, content=content, file=file, unapplied=unapplied)

    def apply(self, edit: NodeEdit) -> None:
        """Write cluster.toml, change the settings, and wait until the nodes have restarted."""
        path = self.file.file
        if path.read_bytes() != self._content:
            raise ClusterError(f"{path} was edited meanwhile. Nothing was changed; run the command again")
        # Reporting a file with pending edits as read would keep the next start from applying them.
        read_file = "" if self._has_pending_edits() else shared_text(edit.file)
        save(path, edit.content)
        try:
            number = self._settings.propose(edit.change, self.status, read_file)
        except BaseException:
            save(path, self._content)
            raise
        self._settings.follow(edit.change, self.status, number)

    def _placed_status(self) -> Mapping[str, Any]:
        """The cluster's status. A node that has just started does not know yet where the groups are."""

        def poll() -> Mapping[str, Any] | None:
            status = self._settings.status()
            return status if all(group["replicas"] for group in status["groups"]) else None

        status = until(poll, PLACEMENT_WAIT_S)
        if status is None:
            raise ClusterError("the cluster has not placed its groups yet; `cs-cluster status` says why")
        return status

    def _has_pending_edits(self) -> bool:
        """Whether cluster.toml was edited since the active settings took effect, rather than left behind."""
        text = shared_text(self.file)
        stored = (stored_settings(self._locations.node_dir(node)) for node in self._running)
        return any(settings.start(text).is_edited for settings in stored)

    def _edited_text(self, config: ClusterConfig, added: str, removed: str) -> str:
        text = decode_text(self._content)
        written = {node.name: node for node in self.file.nodes}
        for node in config.nodes:
            if node.name == added and written.get(added, node) != node:
                text = without_node(text, added)
                del written[added]
            if node.name not in written:
                text = with_node(with_groups(text, self.file.cluster.partition_groups), node)
            if node.leaving and (node.name == removed or node.name not in written):
                text = with_leaving(text, node.name)
        if removed in names_of(text) and all(node.name != removed for node in config.nodes):
            text = without_node(text, removed)
        return text

    def _refuse_new_problems(self, config: ClusterConfig) -> None:
        """ClusterError if the node list does not fit the active settings, which the file may not show."""
        old, new = with_dsn(self.active), with_dsn(config)
        known = {problem.message for problem in check_all(old, frozenset())}
        problems = [
            problem.message for problem in check_all(new, frozenset()) if problem.message not in known
        ]
        if len(new.nodes) > len(old.nodes):
            problems += filter(None, storage_problem(new)[:1])
        if problems:
            raise ClusterError("; ".join(problems))

    def _refuse_other_ports(self, config: ClusterConfig) -> None:
        """ClusterError if a new node would change the ports of others, which firewalls may not allow."""
        groups = len(self.status["groups"])
        for node in self.active.nodes:
            if any(other.name == node.name for other in config.nodes):
                before = worker_ports(self.active, node.name, groups)
                if before and before != worker_ports(config, node.name, groups):
                    raise ClusterError(f"this PORT would change the ports of {node.name}: choose another one")
