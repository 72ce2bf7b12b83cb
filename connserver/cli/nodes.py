"""`cs-cluster node`: invites machines, joins a cluster, and changes the nodes of a running cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import click

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.nodes.changes import (
    Callbacks,
    NodePlan,
    add_node,
    cancel_removal,
    remove_node,
    replace_node,
    wait_for_node,
)
from connserver.cli.confirmation import confirm
from connserver.cli.find import load
from connserver.cli.output import TerminalProgress, echo, json_option, print_json
from connserver.cli.vocabulary import yes_option
from connserver.config import Endpoint, Locations, Overrides
from connserver.config.checks import MAX_NODES
from connserver.errors import ClusterError
from connserver.util.quantities import counted

ADDRESS: Final = "HOST[:PORT]"

detach_option = click.option(
    "--detach",
    is_flag=True,
    help="Do not wait for the groups to move. The cluster completes the change automatically.",
)


@click.group("node")
def node_command() -> None:
    """Add, remove and replace nodes without downtime.

    To add a machine, run `invite` on an existing one, and the command that it prints on the new one.

    These commands change only the node list, in the cluster and in cluster.toml. Other differences between
    that file and the active settings are listed, but not applied.

    \b
    Examples:
      cs-cluster node invite
      cs-cluster node remove n4
      cs-cluster node replace n2 n5 10.77.0.15
    """


@node_command.command("invite")
@click.option("--count", type=click.IntRange(1, MAX_NODES), default=1, help="Invite this many machines.")
@click.option(
    "--minutes",
    type=click.IntRange(1, 7 * 24 * 60),
    default=60,
    show_default=True,
    help="The time until the tokens expire.",
)
@click.option(
    "--replace", "replaces", metavar="NODE", default="", help="The new node takes over from this one."
)
@click.option("--host", default="", help="This machine's address, if the cluster still runs on 127.0.0.1.")
@click.option(
    "--port",
    type=click.IntRange(1, 65_535),
    help="The port that new machines connect to. Default: the one before `gossip_port`.",
)
@click.option("--revoke", is_flag=True, help="Revoke all open invitations of this machine instead.")
@yes_option
@json_option
@click.pass_context
def invite(
    context: click.Context,
    count: int,
    minutes: int,
    replaces: str,
    host: str,
    port: int | None,
    revoke: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Print the command with which a new machine joins the cluster.

    Its token works once, and expires after --minutes or when this machine stops. Keep it private: whoever
    uses it receives the cluster's secrets.

    A cluster that runs on 127.0.0.1 is first opened to the network: it gets a secret, and this machine keeps
    one node, which restarts.

    \b
    Examples:
      cs-cluster node invite
      cs-cluster node invite --count 2
      cs-cluster node invite --replace n2
    """
    if reason := system.why_unsupported("joining"):
        raise ClusterError(reason)
    from connserver.admin.joining.invite import invite_machines, revoke_invitations

    if replaces and count > 1:
        raise click.UsageError("only one machine can replace a node; omit --count")
    with _lazy_admin(context) as cluster:
        if revoke:
            revoked = revoke_invitations(cluster)
            if as_json:
                print_json({"revoked": revoked})
            else:
                echo(f"Revoked {counted(revoked, 'invitation')}.")
            return
        # Only the commands go to standard output, so that scripts can pass them on.
        callbacks = _callbacks(context, yes=yes, say=partial(echo, err=True))
        with _if_interrupted("Run this command again to get the invitations."):
            invited = invite_machines(
                cluster, count, minutes, replaces, host, port, callbacks=callbacks, progress=_ErrorLines()
            )
    if as_json:
        print_json(invited)
        return
    which = "this on the new machine" if count == 1 else "one of these on each new machine"
    echo(f"Within {counted(minutes, 'minute')}, run {which}, in an empty directory:", err=True)
    echo("\n".join(invited.commands))
    echo(
        f"It must reach {invited.endpoint}, and all machines must reach each other on the TCP ports "
        f"{invited.node_ports}.",
        err=True,
    )


@node_command.command("join")
@click.argument("server", metavar="HOST:PORT")
@click.argument("token")
@click.option("--name", help="The name of the new node. Default: the next of n2, n3 and so on.")
@click.option(
    "--host",
    metavar=ADDRESS,
    default="",
    help="Where the other nodes reach this one. Default: the address from which it reaches the cluster.",
)
@click.option("--no-start", is_flag=True, help="Do not start the node, because a service manager will.")
@click.option("--detach", is_flag=True, help="Do not wait for the groups to move.")
@click.pass_context
def join(
    context: click.Context, server: str, token: str, name: str | None, host: str, no_start: bool, detach: bool
) -> int:
    """Make this machine a node of a cluster. `node invite` prints this command.

    It downloads the settings, secrets, plugins and web files into the current directory, checks that the node
    can run here, has the cluster add it, and starts it in the background. If it fails or is interrupted, run
    it again. A machine with the address of a dead node becomes that node.

    \b
    Example:
      cs-cluster node join 10.77.0.11:9399 cs1_…
    """
    if reason := system.why_unsupported("joining"):
        raise ClusterError(reason)
    from connserver.admin.host.database import is_running
    from connserver.admin.joining.join import join_cluster
    from connserver.admin.joining.token import Token
    from connserver.cli.host.up import up_command

    options = context.find_root().obj
    try:
        endpoint = Endpoint.parse(server)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="HOST:PORT") from None
    state_dir = Path(options["state_dir"]) if options["state_dir"] else None
    flags = Overrides(node=name or options["node"], state_dir=state_dir)
    with _if_interrupted("This machine has not finished joining. Run the same command again to continue."):
        with TerminalProgress() as progress:
            joined = join_cluster(
                Path(options["cluster"]),
                endpoint,
                Token.parse(token),
                address=host,
                flags=flags,
                progress=progress,
            )
        if no_start:
            echo(f"This machine is node {joined.name}. Start it with `cs-cluster up` or `service install`.")
            return 0
        if not is_running(load(context)):
            echo(f"This machine is node {joined.name}. Starting it, as `cs-cluster up --detach` does.")
            if status := context.invoke(up_command, node=joined.name, detach=True, yes=True):
                return int(status)
    if not detach:
        with _lazy_admin(context) as cluster:
            wait_for_node(
                cluster, joined.name, joined.address, joined.replaces, _callbacks(context, yes=True)
            )
        echo(f"{joined.name} has joined the cluster.")
    return 0


@node_command.command("add")
@click.argument("name")
@click.argument("address", metavar=ADDRESS)
@yes_option
@detach_option
@click.pass_context
def add(context: click.Context, name: str, address: str, yes: bool, detach: bool) -> None:
    """Add node NAME at HOST, for a machine that you set up yourself instead of with `node invite`.

    PORT is its `gossip_port`. The new node gets the same gateway setup as the first node, and takes over its
    share of the groups. The command updates cluster.toml and prints how to start the new machine.

    \b
    Example:
      cs-cluster node add n4 10.77.0.14
    """
    with _lazy_admin(context) as cluster:
        add_node(cluster, name, address, detach=detach, callbacks=_callbacks(context, yes=yes))


@node_command.command("remove")
@click.argument("name")
@click.option("--cancel", is_flag=True, help="Keep a node whose removal has not finished yet.")
@yes_option
@detach_option
@click.pass_context
def remove(context: click.Context, name: str, cancel: bool, yes: bool, detach: bool) -> None:
    """Drain node NAME and remove it from the cluster.

    All of its groups move to other nodes, and then the node stops. The removal finishes even if the command
    is interrupted; `cs-cluster status` shows its progress.

    \b
    Example:
      cs-cluster node remove n4
    """
    with _lazy_admin(context) as cluster:
        if cancel:
            cancel_removal(cluster, name, callbacks=_callbacks(context, yes=yes))
        else:
            remove_node(cluster, name, detach=detach, callbacks=_callbacks(context, yes=yes))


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
    with _lazy_admin(context) as cluster:
        replace_node(cluster, old, new, address, detach=detach, callbacks=_callbacks(context, yes=yes))


def _callbacks(context: click.Context, *, yes: bool, say: Callable[[str], None] = echo) -> Callbacks:
    def approve(plan: NodePlan) -> None:
        for effect in plan.effects:
            say(effect)
        for warning in plan.warnings:
            echo(warning, err=True)
        confirm("Change the nodes now?", yes=yes)

    return Callbacks(load_config=lambda text: load(context, text=text), approve=approve, say=say)


def _lazy_admin(context: click.Context) -> Admin:
    """Do not connect yet, because a change that an interrupted command began may be restarting this node."""
    config = load(context)
    return Admin(config, Locations(config), lazy=True)


@contextmanager
def _if_interrupted(advice: str) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        with suppress(OSError):  # the reader of a pipe gets the signal too
            echo(advice, err=True)
        raise


class _ErrorLines:
    """A `Progress` that prints its steps to standard error."""

    def say(self, line: str) -> None:
        echo(line, err=True)

    def show(self, text: str) -> None:
        pass
