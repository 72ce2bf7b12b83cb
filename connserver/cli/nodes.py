"""`cs-cluster node add`, `remove` and `replace`: change the nodes of a running cluster."""

from __future__ import annotations

from typing import Final

import click

from connserver.admin.client import Admin
from connserver.admin.nodes.changes import (
    Callbacks,
    NodePlan,
    add_node,
    cancel_removal,
    remove_node,
    replace_node,
)
from connserver.cli.confirmation import confirm
from connserver.cli.find import admin, load
from connserver.cli.output import echo
from connserver.config import Locations

ADDRESS: Final = "HOST[:PORT]"

yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
detach_option = click.option(
    "--detach",
    is_flag=True,
    help="Do not wait for the groups to move. The cluster completes the change by itself.",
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
    with admin(context) as cluster:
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
    config = load(context)
    # Lazy, because a removal that is finishing may be restarting this node.
    with Admin(config, Locations(config), lazy=True) as cluster:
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
    with admin(context) as cluster:
        replace_node(cluster, old, new, address, detach=detach, callbacks=_callbacks(context, yes=yes))


def _callbacks(context: click.Context, *, yes: bool) -> Callbacks:
    def approve(plan: NodePlan) -> None:
        for effect in plan.effects:
            echo(effect)
        for warning in plan.warnings:
            echo(warning, err=True)
        confirm("Change the nodes now?", yes=yes)

    return Callbacks(load_config=lambda text: load(context, text=text), approve=approve, say=echo)
