"""`cs-cluster drill`: kills processes under load, and counts lost and duplicated operations."""

from __future__ import annotations

from typing import get_args

import click

from connserver.admin.drill.judge import DrillReport
from connserver.admin.drill.load import Plan
from connserver.admin.drill.run import drill
from connserver.admin.drill.targets import KillTarget, Victim
from connserver.cli.confirmation import confirm
from connserver.cli.find import admin
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.vocabulary import yes_option


@click.command("drill")
@click.option(
    "--kill",
    type=click.Choice(get_args(KillTarget)),
    default="node",
    show_default=True,
    help="What to kill with SIGKILL.",
)
@click.option(
    "--group",
    type=click.IntRange(min=0),
    help="Target the node that is primary for this partition group. Default: the first group.",
)
@click.option(
    "--load",
    "per_s",
    type=click.FloatRange(1, 5000),
    default=200.0,
    show_default=True,
    metavar="N",
    help="Operations per second.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(3, 600),
    default=9.0,
    show_default=True,
    metavar="S",
    help="Duration of the drill.",
)
@yes_option
@json_option
@click.pass_context
def drill_command(
    context: click.Context,
    kill: KillTarget,
    group: int | None,
    per_s: float,
    seconds: float,
    yes: bool,
    as_json: bool,
) -> int:
    """Test failover: kill processes on this host under load, and count lost and duplicated operations.

    The drill opens its own sessions, which send messages to their own rooms. Every acknowledged message must
    reach every member exactly once and in the same order. The command reports the pause (the longest time a
    session waited for an acknowledgement) and exits with status 1 if anything was lost or duplicated.

    The supervisor restarts the killed processes. The drill's rooms are deleted after ten minutes.

    The sessions can log in with `hmac`, with `anonymous` if there is no login handler, and with `plugin` if
    the game uses `Accounts`. Otherwise, run drills on a second cluster.

    \b
    Examples:
      cs-cluster drill
      cs-cluster drill --kill worker --load 500 --yes
      cs-cluster drill --kill gateway --json --yes
    """

    def say(text: str) -> None:
        echo(text, err=True)

    def approve(plan: Plan, victim: Victim) -> None:
        names = ", ".join(victim.names)
        confirm(f"This kills {names} of the running cluster {cluster.config.cluster.name!r}.", yes=yes)
        rooms = len({session.room_name for session in plan.sessions})
        say(f"{len(plan.sessions)} sessions in {rooms} rooms, {per_s:g} operations per second, {seconds:g} s")

    with admin(context) as cluster:
        result = drill(cluster, kill, group, per_s, seconds, approve=approve, say=say)
    if as_json:
        print_json(result.report.summary())
    else:
        echo(format_report(result.report, ", ".join(result.victim.names)))
    for example in result.report.examples:
        say(example)
    if not result.course.drained:
        say("at the end, some operations had no reply, or had not reached all members")
    return int(not result.report.good)


def format_report(report: DrillReport, names: str) -> str:
    """Format the result of a drill that killed the processes `names`."""
    p50, p99, longest = report.pause_ms
    lines = [
        f"killed      {names}",
        f"acked       {report.acked}",
        f"lost        {report.lost}",
        f"duplicated  {report.duplicated}",
        f"pause       p50 {p50} ms, p99 {p99} ms, max {longest} ms",
    ]
    if report.doubted:
        lines.append(f"in doubt    {report.doubted} (no reply, because their session expired)")
    if report.refused:
        lines.append(f"refused     {report.refused} (the last with {report.last_refusal})")
    return "\n".join(lines)
