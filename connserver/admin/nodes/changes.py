"""Operations that add, remove and replace nodes.

Each changes the node list and nothing else. The cluster then moves the groups by itself, one at a time
(`gossip.placement.moves`), and drops a node that it has drained (`gossip.operations.nodes`). Repeating an
interrupted operation waits for the change that it has begun.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from connserver.admin.client import Admin
from connserver.admin.following import follow_operations, with_stamp_after_restart
from connserver.admin.host.checks.prerequisites import few_nodes
from connserver.admin.host.settings_file import ConfigLoader, FileState
from connserver.admin.nodes.forecast import forecast_from
from connserver.admin.nodes.node_list import NodeEdit, NodeList
from connserver.admin.operations import Effect, ask_once, operation
from connserver.admin.roles import OPERATOR
from connserver.admin.status import history_warning, live_nodes
from connserver.cluster.admin_api.status import OperationStatus, Status
from connserver.cluster.outage import refuse_needed_node
from connserver.cluster.release import release
from connserver.config import Endpoint, NodeConfig, node_ports, ranges
from connserver.config.new_node import new_node
from connserver.config.shared import shared_text
from connserver.errors import ClusterError
from connserver.util.addresses import is_host
lazy from gossip.interface import REPLICAS


@dataclass(frozen=True, slots=True)
class NodePlan:
    """What a change of the nodes will do, and warnings about it."""

    effects: list[str]
    warnings: list[str]


@dataclass(frozen=True, slots=True)
class Callbacks:
    """What the operations need from their caller. Nothing changes before `approve` has returned."""

    load_config: ConfigLoader
    approve: Callable[[NodePlan], None]
    say: Callable[[str], None]


@operation("node.add", OPERATOR, Effect.CHANGES, in_console=False)
def add_node(admin: Admin, name: str, address: str, *, detach: bool, callbacks: Callbacks) -> None:
    """Add a node at `HOST[:PORT]` and, unless `detach`, wait until it has its share of the groups."""
    _change_nodes(admin, callbacks, added=(name, address)).wait(detach=detach)


@operation("node.remove", OPERATOR, Effect.DISRUPTS, in_console=False)
def remove_node(admin: Admin, name: str, *, detach: bool, callbacks: Callbacks) -> None:
    """Drain a node and remove it. Unless `detach`, wait until it is removed."""
    _change_nodes(admin, callbacks, removed=name).wait(detach=detach)


@operation("node.remove.cancel", OPERATOR, Effect.CHANGES, in_console=False)
def cancel_removal(admin: Admin, name: str, *, callbacks: Callbacks) -> None:
    """Keep a node that is being drained. Groups then move back to it."""
    approve = ask_once(callbacks.approve)

    def plan_and_apply() -> None:
        nodes = NodeList(admin, callbacks.load_config)
        if not any(node.name == name and node.leaving for node in nodes.active.nodes):
            raise ClusterError(
                f"no node {name} is being removed. To bring back a removed node, use `cs-cluster node invite`"
            )
        kept = [
            replace(node, leaving=False, removing=False) if node.name == name else node
            for node in nodes.active.nodes
        ]
        edit = nodes.plan(kept, removed=name)
        approve(NodePlan([f"{name} stays in the cluster, and gets its share of the groups again."], []))
        nodes.apply(edit, callbacks.say)

    with_stamp_after_restart(admin, plan_and_apply)


@operation("node.replace", OPERATOR, Effect.DISRUPTS, in_console=False)
def replace_node(
    admin: Admin, old: str, new: str, address: str, *, detach: bool, callbacks: Callbacks
) -> None:
    """Add the node `new` and remove `old` in a single change."""
    _change_nodes(admin, callbacks, added=(new, address), removed=old).wait(detach=detach)


def propose_node(admin: Admin, name: str, address: str, level: int, load_config: ConfigLoader) -> NodeConfig:
    """Return the node that a joining machine would run. `level` is the highest that its release supports.

    `name` defaults to the node that has this address already, and otherwise to the next free one.
    """
    nodes = NodeList(admin, load_config)
    host, port = _parse_address(address)
    active = nodes.active
    status = nodes.status
    if level < status.level:
        raise ClusterError(f"the cluster runs version {release()} of ConnServer; install that version")
    same = next(
        (node for node in active.nodes if node.host == host and port in (None, node.gossip_port)), None
    )
    if same is not None and same.name in live_nodes(status):
        raise ClusterError(f"node {same.name} runs at {address}; give another address or port with --host")
    if same is not None and name in ("", same.name):
        return same
    if any(node.name == name for node in active.nodes):
        raise ClusterError(f"node {name} already exists, with a different address: choose another name")
    numbers = [int(node.name[1:]) for node in active.nodes if re.fullmatch(r"n[0-9]+", node.name)]
    name = name or f"n{max([len(active.nodes), *numbers]) + 1}"
    return new_node(active, name, host, port, len(status.groups))


@operation("node.join", OPERATOR, Effect.CHANGES, in_console=False)
def admit_node(admin: Admin, name: str, address: str, replaces: str = "", *, callbacks: Callbacks) -> None:
    """Add the node of a machine that has presented an invitation, in place of `replaces` if that is given."""
    _change_nodes(admin, callbacks, added=(name, address), removed=replaces or None)


def wait_for_node(admin: Admin, name: str, address: str, replaces: str, callbacks: Callbacks) -> None:
    """Wait until a node that has joined has its share of the groups, and the one that it replaces is gone."""
    change = _NodeChange(admin, callbacks)
    change.add(name, address)
    if replaces:
        change.remove(replaces)
    change.wait(detach=False)


def _change_nodes(
    admin: Admin, callbacks: Callbacks, *, added: tuple[str, str] | None = None, removed: str | None = None
) -> _NodeChange:
    """Plan a change, ask for approval, and activate it. `added` is a name and an address."""
    callbacks = replace(callbacks, approve=ask_once(callbacks.approve))

    def plan_and_apply() -> _NodeChange:
        change = _NodeChange(admin, callbacks)
        if added is not None:
            change.add(*added)
        if removed is not None:
            change.remove(removed)
        change.apply()
        return change

    return with_stamp_after_restart(admin, plan_and_apply)


class _NodeChange:
    """One change of the node list, from its validation until the groups have moved."""

    def __init__(self, admin: Admin, callbacks: Callbacks) -> None:
        self._admin = admin
        self._callbacks = callbacks
        self._say = callbacks.say
        self._list = NodeList(admin, callbacks.load_config)
        self._status = self._list.status
        self._groups = len(self._status.groups)
        self._active = {node.name: node for node in self._list.active.nodes}
        """The nodes in the running cluster's settings."""
        self._written = {node.name: node for node in self._list.file_config.nodes}
        """The nodes in this machine's cluster.toml."""
        self._nodes = dict(self._active)
        """The node list after the change."""
        self._added = self._removed = ""
        """The names that `add` and `remove` were given; "" if the change has no such node."""
        self._history_since = 0.0
        """When the change history begins. The final status may not say, because the nodes have restarted."""

    def add(self, name: str, address: str) -> None:
        """Add a node. If the cluster already has it at this address, at most the file changes."""
        host, port = _parse_address(address)

        def has_address(node: NodeConfig) -> bool:
            return node.host == host and port in (None, node.gossip_port) and not node.leaving

        if name in self._active:
            node = self._active[name]
            if not has_address(node):
                detail = "which is being removed" if node.leaving else "with a different address"
                raise ClusterError(f"node {name} already exists, {detail}: choose another name")
        elif name in self._written and has_address(self._written[name]):
            self._nodes[name] = self._written[name]
        else:
            self._nodes[name] = new_node(self._list.active, name, host, port, self._groups)
        self._added = name

    def remove(self, name: str) -> None:
        """Remove a node. If it was already removed on another machine, only the file changes."""
        if name == self._added:
            raise ClusterError(f"{name} cannot replace itself: choose another name for the new node")
        # A repeated command can name a node that has left both lists: its replacement is already active, or
        # its groups are still moving.
        is_repeated = self._added in self._active or self._has_groups(name)
        if name not in self._active and name not in self._written and not is_repeated:
            raise ClusterError(f"there is no node {name}; the nodes are {', '.join(self._active)}")
        if self._list.local_nodes == [name] and len(self._nodes) > 1:
            raise ClusterError(f"{name} runs on this machine: run this command on another one")
        if name in self._active:
            refuse_needed_node(self._status, name)
        self._removed = name
        if name in self._active and self._needs_draining():
            self._nodes[name] = replace(self._nodes[name], leaving=True, removing=True)
        else:
            self._nodes.pop(name, None)

    def apply(self) -> None:
        """Ask for approval, and activate the new node list."""
        leaving = {name for name, node in self._active.items() if node.leaving}
        # The forecast covers only the parts of the change that the cluster does not have yet.
        added = "" if self._added in self._active else self._added
        removed = self._removed if self._removed in self._active else ""
        lines = forecast_from(self._status, leaving).after(added=added, removed=removed)
        if self._has_begun():
            self._say("The cluster already has this change.")
            if removed:
                for line in lines:
                    self._say(line)
            return
        edit = self._list.plan([*self._nodes.values()], added=self._added, removed=self._removed)
        if self._nodes == self._active:
            self._say(
                f"The cluster already has this change, so only {edit.file_config.file.name} is updated."
            )
        else:
            notes = (
                few_nodes(edit.change.config).note,
                _unapplied_note(edit),
                history_warning(self._status, removed),
            )
            warnings = [note for note in notes if note]
            self._callbacks.approve(NodePlan([*lines, self._describe_restarts()], warnings))
        self._list.apply(edit, self._say)

    def _describe_restarts(self) -> str:
        staying = [name for name in self._active if name != self._removed]
        which = f"{staying[0]} restarts" if len(staying) == 1 else "The nodes restart one at a time"
        after = self._nodes.keys() - {self._removed}
        is_replicated = min(len(self._active), len(after)) >= REPLICAS
        players = "stay logged in" if is_replicated else "wait for a few seconds, and stay logged in"
        return f"{which} with the new node list. Players {players}."

    def wait(self, *, detach: bool) -> None:
        """Report what the operator must still do, and the progress until all groups have moved."""
        if self._added and not self._is_running(self._added):
            self._say(self._start_instructions(self._nodes[self._added]))
        if detach:
            if self._removed in self._nodes:
                self._say(
                    f"{self._removed} leaves the cluster once it has no groups; see `cs-cluster status`."
                )
            return
        started_at = time.time()
        self._follow()
        if self._removed:
            self._finish_removal()
            was_running = self._is_running(self._removed)
            fate = "It shuts down automatically" if was_running else "If it starts again, it serves nothing"
            self._say(f"{self._removed} was removed. {fate}.")
            if self._history_since > started_at:
                self._say(
                    f"The earlier change history has stayed on {self._removed}, out of reach of `undo`. Keep "
                    "its disk if you want to read it."
                )
            if self._list.active.local.node is not None:  # otherwise it ran on this machine
                self._say(
                    "Its machine keeps the cluster's secrets and data until you delete the game's directory "
                    "and the state directory there. `cs-cluster service remove` deletes its service."
                )

    def _follow(self) -> None:
        follow_operations(self._admin, self._is_part_of_change, self._say, is_done=self._observe)

    def _is_part_of_change(self, operation: OperationStatus) -> bool:
        return operation.kind in ("apply", "move") or operation.subject in (self._added, self._removed)

    def _observe(self, status: Status) -> bool:
        """Note where the history begins, and return whether any added node is running."""
        if status.storage.node and status.database:
            self._history_since = status.database.history_since or 0.0
        return not self._added or self._added in live_nodes(status)

    def _has_begun(self) -> bool:
        """Whether an earlier command has made this change, so that this one only waits for it."""
        if self._added and not (self._added in self._active and self._added in self._written):
            return False
        if self._removed in self._active:
            return self._active[self._removed] == self._nodes.get(self._removed)
        return self._removed not in self._written

    def _finish_removal(self) -> None:
        """Take the removed node out of cluster.toml. The settings may have changed while its groups moved."""
        latest = NodeList(self._admin, self._callbacks.load_config)
        # With several nodes on this host, the one that answered may not have known of the removal yet.
        while latest.number < self._list.number or any(
            node.name == self._removed and node.leaving and node.removing for node in latest.active.nodes
        ):
            self._follow()
            latest = NodeList(self._admin, self._callbacks.load_config)
        if any(node.name == self._removed for node in latest.active.nodes):
            raise ClusterError(
                f"{self._removed} stays in the cluster: its removal was cancelled, or other settings have "
                "replaced it. To remove it, run this command again"
            )
        if any(node.name == self._removed for node in latest.file_config.nodes):
            latest.apply(latest.plan(latest.active.nodes, removed=self._removed), self._say)

    def _needs_draining(self) -> bool:
        """Whether the removed node runs and has groups, which it keeps until other nodes have them.

        A node that is drained already is left to the cluster, whose own change would race with this one.
        """
        is_begun = self._active[self._removed].removing
        return (is_begun or self._has_groups(self._removed)) and self._is_running(self._removed)

    def _has_groups(self, name: str) -> bool:
        return any(name in group.replicas for group in self._status.groups)

    def _is_running(self, name: str) -> bool:
        return name in live_nodes(self._status)

    def _start_instructions(self, node: NodeConfig) -> str:
        """Return what the operator must do on the new machine."""
        config = replace(self._list.active, nodes=tuple(self._nodes.values()))
        if config.local.node is None:  # this host's supervisor runs all nodes
            return f"{node.name} starts on this machine."
        file = self._list.file_config.file.name
        secret = config.cluster_secret_file
        return (
            f"Start {node.name} on {node.host}: run `cs-cluster node invite` here, and its command there. Or "
            f"copy {file}{f', {secret.name}' if secret else ''} and the game's files there, and run "
            f"`cs-cluster up {file} --detach`. The other machines must reach its TCP ports "
            f"{ranges(node_ports(config, node.name, self._groups))}."
        )


def _unapplied_note(edit: NodeEdit) -> str | None:
    """Return a warning if cluster.toml differs from the cluster in other settings than the nodes."""
    if not edit.unapplied:
        return None
    file_name = edit.file_config.file.name
    state = FileState(shared_text(edit.file_config), edit.change.text, edit.change.text)
    if not edit.has_pending_edits and len(state.missing) == len(edit.unapplied):
        return state.stale_note(file_name)
    return "\n".join(
        [
            f"{file_name} differs from the active settings. This command does not apply the rest:",
            *(f"  {difference}" for difference in edit.unapplied),
            "`cs-cluster apply` applies the file's edits, and `cs-cluster config pull` adds what it lacks.",
        ]
    )


def _parse_address(text: str) -> tuple[str, int | None]:
    """Parse HOST[:PORT]. An IPv6 address with a port is written in brackets."""
    if is_host(text):
        return text, None
    try:
        endpoint = Endpoint.parse(text)
    except ValueError as error:
        raise ClusterError(str(error)) from None
    return endpoint.host, endpoint.port
