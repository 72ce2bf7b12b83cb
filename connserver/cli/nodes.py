"""`cs-cluster node add`, `remove` and `replace`: change the nodes of a running cluster.

Each command changes the tables of nodes in cluster.toml, and lets the cluster use them like `apply`. What
follows happens by itself: the groups move one after the other (`gossip.membership.moves`).
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.cli.find import Admin, load
from connserver.cli.node_outlook import LIVING, current_move, outlook_of
from connserver.cli.output import echo
from connserver.cli.waiting import confirm
from connserver.config.node_tables import names_of, with_groups, with_leaving, with_node, without_node
from connserver.errors import ClusterError, ConnServerError
from connserver.levels import Level
from connserver.text_file import decode_text

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, NodeConfig

LOOK_S: Final = 0.5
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
    """One change of the nodes: what it means, the new cluster.toml, and its progress."""

    def __init__(self, context: click.Context) -> None:
        from connserver.config import Locations
        from gossip.admin.upgrade import refuse_unfinished

        self._context = context
        self._config = load(context)
        self._locations = Locations(self._config)
        self._file = self._config.file
        self._status = self._ask()
        self._groups = len(self._status["groups"])
        refuse_unfinished(self._status.get("level", Level.FIRST))
        self._added: NodeConfig | None = None
        self._removed = ""

    def add(self, name: str, address: str) -> None:
        """Another node belongs to the cluster."""
        from connserver.config.new_node import new_node

        if name in [node.name for node in self._config.nodes]:
            raise ClusterError(f"there is a node {name} already: choose another name")
        host, port = parse_address(address)
        self._added = new_node(self._config, name, host, port, self._groups)

    def remove(self, name: str) -> None:
        """A node does not belong to the cluster any more."""
        names = [node.name for node in self._config.nodes]
        if name not in names:
            raise ClusterError(f"there is no node {name}; the nodes are {', '.join(names)}")
        if [node.name for node in self._config.host_nodes] == [name]:
            raise ClusterError(f"{name} runs on this machine: run this command on another one")
        self._removed = name

    def carry_out(self, *, yes: bool) -> None:
        """Say what will happen, ask, and let the cluster use the new list of nodes."""
        leaving = {node.name for node in self._config.nodes if node.leaving}
        added = self._added.name if self._added else ""
        for line in outlook_of(self._status, leaving).after(added=added, removed=self._removed):
            echo(line)
        if self._removed in leaving and not added:
            return  # an earlier command has begun it
        confirm("Change the nodes now?", yes=yes)
        text = self._read()
        if self._added:
            text = with_node(with_groups(text, self._config.cluster.partition_groups), self._added)
        if self._removed:
            change = with_leaving if self._gives_away() else without_node
            text = change(text, self._removed)
        self._apply(text)

    def wait(self, *, detach: bool) -> None:
        """Say what is left to do, and show the progress until all groups have moved."""
        if self._added:
            echo(self._start_it(self._added))
        if detach:
            if self._removed in names_of(self._read()):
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
            time.sleep(LOOK_S)
        if self._removed:
            text = self._read()
            if self._removed in names_of(text):
                self._apply(without_node(text, self._removed))
            echo(f"{self._removed} was removed. If it runs, it stops now.")

    def _read(self) -> str:
        return decode_text(self._file.read_bytes())

    def _ask(self) -> Mapping[str, Any]:
        with Admin(self._config, self._locations) as cluster:
            found: Mapping[str, Any] = cluster.ask("status", verbose=True)
            return found

    def _gives_away(self) -> bool:
        """Whether the node that is removed runs and has groups, which it keeps until others have them."""
        has_groups = any(self._removed in row["replicas"] for row in self._status["groups"])
        states = {row["name"]: row["state"] for row in self._status["nodes"]}
        return has_groups and states[self._removed] in LIVING

    def _apply(self, text: str) -> None:
        """Write cluster.toml, and let the cluster use it."""
        from connserver.cli.host.apply import apply_command

        before = self._file.read_bytes()
        self._file.write_text(text, encoding="utf-8")
        try:
            self._refuse_other_ports(load(self._context))
        except ConnServerError:
            self._file.write_bytes(before)
            raise
        self._context.invoke(apply_command, yes=True)

    def _refuse_other_ports(self, config: ClusterConfig) -> None:
        """ClusterError if a new node would change the ports of others, which firewalls may not allow."""
        from connserver.config import worker_ports

        before = {
            node.name: worker_ports(self._config, node.name, self._groups) for node in self._config.nodes
        }
        for node in config.nodes if self._added else ():
            if before.get(node.name, ()) not in ((), worker_ports(config, node.name, self._groups)):
                raise ClusterError(f"this PORT would change the ports of {node.name}: choose another one")

    def _start_it(self, node: NodeConfig) -> str:
        """What to do on the new machine."""
        from connserver.config import node_ports, ranges

        config = load(self._context)
        if node in config.host_nodes:
            return f"{node.name} starts on this machine."
        secret = config.cluster_secret_file
        files = f"{self._file.name}{f' and {secret.name}' if secret else ''}"
        return (
            f"Start {node.name}: copy {files} to a folder on {node.host}, and run `cs-cluster up "
            f"{self._file.name} --detach` there. The other machines must reach its TCP ports "
            f"{ranges(node_ports(config, node.name, self._groups))}."
        )

    def _missing(self) -> str:
        """What the change still waits for, or ""."""
        try:
            status = self._ask()
        except ClusterError as error:  # the gossip process of this host restarts
            return str(error)
        states = {row["name"]: row["state"] for row in status["nodes"]}
        if self._added and states.get(self._added.name) not in LIVING:
            return f"Waiting for {self._added.name} to start. {CONTINUES}."
        if move := current_move(status):
            return move
        left = [row["id"] for row in status["groups"] if self._removed in row["replicas"]]
        return f"{self._removed} still has group {left[0]}" if left else ""


def parse_address(text: str) -> tuple[str, int | None]:
    """Host and port of HOST[:PORT]; an IPv6 address with a port is in brackets."""
    from connserver.addresses import is_host
    from connserver.config import Endpoint

    if is_host(text):
        return text, None
    try:
        endpoint = Endpoint.parse(text)
    except ValueError as error:
        raise ClusterError(str(error)) from None
    return endpoint.host, endpoint.port
