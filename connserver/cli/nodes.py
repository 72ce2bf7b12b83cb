"""`cs-cluster node add`, `remove` and `replace`: change the nodes of a running cluster.

Each command changes the node list and nothing else (`node_edits`). What follows happens by itself: the groups
move one after the other (`gossip.placement.moves`).
"""

from __future__ import annotations

import time
from dataclasses import replace as replace_fields
from typing import TYPE_CHECKING, Final

import click

from connserver.admin.client import Admin
from connserver.admin.host.prerequisites import few_nodes
from connserver.cli.node_outlook import LIVING, current_move, outlook_of
from connserver.cli.output import echo
from connserver.cli.waiting import confirm
from connserver.cluster.feature_levels import Level
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.cli.node_edits import NodeEdit
    from connserver.config import NodeConfig

POLL_INTERVAL_S: Final = 0.5
ADDRESS: Final = "HOST[:PORT]"
CONTINUES: Final = "This continues by itself if you end the command"

yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
detach_option = click.option(
    "--detach",
    is_flag=True,
    help="Do not wait for the groups to move. A node that is being removed stays in the cluster "
    "until you run `node remove` again.",
)


@click.group("node")
def node_command() -> None:
    """Add, remove and replace nodes without downtime.

    These commands change only the node list, in the cluster and in cluster.toml. Other differences between
    that file and the active settings are listed, but not applied.

    \b
    Examples:
      cs-cluster node add n4 10.77.0.14
      cs-cluster node remove n4
      cs-cluster node replace n2 n5 10.77.0.15
    """


@node_command.command("add")
@click.argument("name")
@click.argument("address", metavar=ADDRESS)
@yes_option
@detach_option
@click.pass_context
def add(context: click.Context, name: str, address: str, yes: bool, detach: bool) -> None:
    """Add node NAME, which the other nodes reach at HOST.

    PORT is its `gossip_port`. The new node gets the same gateway setup as the first node, and takes over its
    share of the groups. The command updates cluster.toml and prints how to start the new machine.

    \b
    Example:
      cs-cluster node add n4 10.77.0.14
    """
    change = NodeChange(context)
    change.add(name, address)
    change.carry_out(yes=yes)
    change.wait(detach=detach)


@node_command.command("remove")
@click.argument("name")
@yes_option
@detach_option
@click.pass_context
def remove(context: click.Context, name: str, yes: bool, detach: bool) -> None:
    """Drain node NAME and remove it from the cluster.

    All of its groups move to other nodes, and then the node stops. If the command is interrupted, the groups
    keep moving; run it again to complete the removal.

    \b
    Example:
      cs-cluster node remove n4
    """
    change = NodeChange(context)
    change.remove(name)
    change.carry_out(yes=yes)
    change.wait(detach=detach)


@node_command.command("replace")
@click.argument("old")
@click.argument("new")
@click.argument("address", metavar=ADDRESS)
@yes_option
@detach_option
@click.pass_context
def replace(context: click.Context, old: str, new: str, address: str, yes: bool, detach: bool) -> None:
    """Replace node OLD with a new node NEW at HOST.

    NEW takes over the groups of OLD. This also works if OLD is down.

    \b
    Example:
      cs-cluster node replace n2 n5 10.77.0.15
    """
    change = NodeChange(context)
    change.add(new, address)
    change.remove(old)
    change.carry_out(yes=yes)
    change.wait(detach=detach)


class NodeChange:
    """One change of the nodes: what it means, and its progress."""

    def __init__(self, context: click.Context) -> None:
        from connserver.cli.node_edits import NodeList
        from gossip.admin.upgrade import refuse_unfinished

        self._context = context
        self._list = NodeList(context)
        self._status = self._list.status
        self._groups = len(self._status["groups"])
        refuse_unfinished(self._status.get("level", Level.FIRST))
        self._active = {node.name: node for node in self._list.active.nodes}
        self._written = {node.name: node for node in self._list.file.nodes}
        self._nodes = dict(self._active)
        """The node list after the change."""
        self._added = self._removed = ""

    def add(self, name: str, address: str) -> None:
        """Add a node. If the cluster already has it at this address, at most the file changes."""
        from connserver.config.new_node import new_node

        host, port = parse_address(address)

        def has_address(node: NodeConfig) -> bool:
            return node.host == host and port in (None, node.gossip_port) and not node.leaving

        if name in self._active:
            if not has_address(node := self._active[name]):
                detail = "which is being removed" if node.leaving else "with another address"
                raise ClusterError(f"there is a node {name} already, {detail}: choose another name")
        elif name in self._written and has_address(self._written[name]):
            self._nodes[name] = self._written[name]
        else:
            self._nodes[name] = new_node(self._list.active, name, host, port, self._groups)
        self._added = name

    def remove(self, name: str) -> None:
        """A node does not belong to the cluster any more. If it was removed on another machine, only the file
        changes."""
        if name == self._added:
            raise ClusterError(f"{name} cannot replace itself: choose another name for the new node")
        is_repeated = self._added in self._active or self._has_groups(name)
        if name not in self._active and name not in self._written and not is_repeated:
            raise ClusterError(f"there is no node {name}; the nodes are {', '.join(self._active)}")
        if self._list.local_nodes == [name] and len(self._nodes) > 1:
            raise ClusterError(f"{name} runs on this machine: run this command on another one")
        self._removed = name
        if name in self._active and self._gives_away():
            self._nodes[name] = replace_fields(self._nodes[name], leaving=True)
        else:
            self._nodes.pop(name, None)

    def carry_out(self, *, yes: bool) -> None:
        """Say what will happen, ask, and let the cluster use the new list of nodes."""
        leaving = {name for name, node in self._active.items() if node.leaving}
        added = "" if self._added in self._active else self._added
        removed = self._removed if self._removed in self._active else ""
        lines = outlook_of(self._status, leaving).after(added=added, removed=removed)
        if self._has_begun():
            echo("The cluster already has this change.")
            for line in lines if removed else ():
                echo(line)
            return
        edit = self._list.plan([*self._nodes.values()], added=self._added, removed=self._removed)
        if self._nodes == self._active:
            lines = [f"The cluster already has this change, so only {edit.file.file.name} is updated."]
        for line in lines:
            echo(line)
        for note in filter(None, [few_nodes(edit.change.config)[1], unapplied_note(edit)]):
            echo(note, err=True)
        confirm("Change the nodes now?", yes=yes)
        self._list.apply(edit)

    def wait(self, *, detach: bool) -> None:
        """Say what is left to do, and show the progress until all groups have moved."""
        if self._added and not self._is_running(self._added):
            echo(self._start_it(self._nodes[self._added]))
        if detach:
            if self._removed in self._nodes or (self._removed in self._active and self._has_begun()):
                echo(
                    f"{self._removed} stays in the cluster until you run `cs-cluster node remove "
                    f"{self._removed}`, which waits until it has no groups."
                )
            return
        shown = ""
        while missing := self._missing():
            if missing != shown:
                echo(missing)
                shown = missing
            time.sleep(POLL_INTERVAL_S)
        if self._removed:
            self._finish_removal()
            echo(f"{self._removed} was removed. If it runs, it stops now.")

    def _has_begun(self) -> bool:
        """Whether an earlier command has made this change, so that this one only waits for it."""
        if self._added and not (self._added in self._active and self._added in self._written):
            return False
        if self._removed in self._active:
            return self._active[self._removed].leaving
        return self._removed not in self._written

    def _finish_removal(self) -> None:
        """Take the drained node out of the settings, which others may have changed while its groups moved."""
        from connserver.cli.node_edits import NodeList

        now = NodeList(self._context)
        if any(node.name == self._removed for node in (*now.active.nodes, *now.file.nodes)):
            remaining = [node for node in now.active.nodes if node.name != self._removed]
            now.apply(now.plan(remaining, removed=self._removed))

    def _gives_away(self) -> bool:
        """Whether the node that is removed runs and has groups, which it keeps until others have them."""
        return self._has_groups(self._removed) and self._is_running(self._removed)

    def _has_groups(self, name: str) -> bool:
        return any(name in row["replicas"] for row in self._status["groups"])

    def _is_running(self, name: str) -> bool:
        return any(row["name"] == name and row["state"] in LIVING for row in self._status["nodes"])

    def _start_it(self, node: NodeConfig) -> str:
        """What to do on the new machine."""
        from connserver.config import node_ports, ranges

        config = replace_fields(self._list.active, nodes=tuple(self._nodes.values()))
        if config.local.node is None:  # this host's supervisor runs all nodes
            return f"{node.name} starts on this machine."
        file, secret = self._list.file.file.name, config.cluster_secret_file
        return (
            f"Start {node.name}: copy {file}{f' and {secret.name}' if secret else ''} to a folder on "
            f"{node.host}, and run `cs-cluster up {file} --detach` there. The other machines must reach its "
            f"TCP ports {ranges(node_ports(config, node.name, self._groups))}."
        )

    def _missing(self) -> str:
        """What the change still waits for, or ""."""
        from connserver.config import Locations

        try:
            with Admin(self._list.file, Locations(self._list.file)) as cluster:
                status = cluster.ask("status", verbose=True)
        except ClusterError as error:  # the gossip process of this host restarts
            return str(error)
        states = {row["name"]: row["state"] for row in status["nodes"]}
        if self._added and states.get(self._added) not in LIVING:
            return f"Waiting for {self._added} to start. {CONTINUES}."
        if move := current_move(status):
            return move
        left = [row["id"] for row in status["groups"] if self._removed in row["replicas"]]
        return f"{self._removed} still has group {left[0]}" if left else ""


def unapplied_note(edit: NodeEdit) -> str:
    """What to say if cluster.toml has other settings than the cluster; otherwise ""."""
    if not edit.unapplied:
        return ""
    return "\n".join(
        [
            f"{edit.file.file.name} differs from the active settings. This command does not apply the rest:",
            *(f"  {difference}" for difference in edit.unapplied),
            "If the file is outdated, update it before you copy it or run `cs-cluster apply`.",
        ]
    )


def parse_address(text: str) -> tuple[str, int | None]:
    """Host and port of HOST[:PORT]; an IPv6 address with a port is in brackets."""
    from connserver.config import Endpoint
    from connserver.util.addresses import is_host

    if is_host(text):
        return text, None
    try:
        endpoint = Endpoint.parse(text)
    except ValueError as error:
        raise ClusterError(str(error)) from None
    return endpoint.host, endpoint.port
