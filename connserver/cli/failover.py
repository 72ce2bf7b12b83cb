"""`cs-cluster failover` and `balance`: move primaries to other nodes, without loss."""

from __future__ import annotations

import click

from connserver.admin.nodes.failover import Handoff, PartlyBalanced, WrongPrimary, balance, fail_over
from connserver.cli.find import admin
from connserver.cli.output import TerminalProgress, echo, json_option, print_json


@click.command("failover")
@click.argument("group", type=click.IntRange(min=0))
@click.option("--to", "target", metavar="NODE", help="The new primary. Default: any up-to-date backup.")
@json_option
@click.pass_context
def failover_command(context: click.Context, group: int, target: str | None, as_json: bool) -> None:
    """Move the primary of partition group GROUP to one of its backups, and wait until it is serving.

    No request is lost or has to be retried: the old primary completes the requests in flight, and the new
    primary receives all later ones.

    \b
    Examples:
      cs-cluster failover 0
      cs-cluster failover 2 --to n3
    """
    try:
        with admin(context) as cluster, TerminalProgress(quiet=as_json) as progress:
            handoff = fail_over(cluster, group, target, show=progress.show)
    except WrongPrimary as error:
        _print_handoff(error.handoff, as_json)
        raise
    _print_handoff(handoff, as_json)


def _print_handoff(handoff: Handoff, as_json: bool) -> None:
    if as_json:
        print_json(handoff)
    else:
        echo(str(handoff))


@click.command("balance")
@json_option
@click.pass_context
def balance_command(context: click.Context, as_json: bool) -> None:
    """Spread the groups and their primaries evenly across the nodes.

    When a node fails, other nodes take over its groups and keep them after it returns, and `group split`
    leaves both halves on one node. This command moves them one at a time, each with the short pause of a
    `failover`. During an unfinished upgrade, replicas stay where they are and only primaries move.

    \b
    Example:
      cs-cluster balance
    """
    with admin(context) as cluster, TerminalProgress(quiet=as_json) as progress:
        try:
            result = balance(cluster, progress=progress)
        except PartlyBalanced as error:
            if as_json:
                print_json(error.result)
            raise
    if as_json:
        print_json(result)
