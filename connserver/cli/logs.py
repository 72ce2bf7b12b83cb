"""`cs-cluster logs`: shows the logs of all processes of this host in one stream, sorted by time."""

from __future__ import annotations

import click

from connserver.cli.find import admin
from connserver.cli.output import console, echo, json_option, on_one_line, print_json, table
from connserver.limits import ADMIN_ROWS
from connserver.runtime.log_files import TIME_PREFIX, LogFields, parse
lazy from connserver.admin.incidents import incident_lines, list_incidents
lazy from connserver.admin.logs import tail


@click.command("logs")
@click.option(
    "--process",
    "-p",
    multiple=True,
    metavar="NAME",
    help="Show only this process, such as w-n1-0. Repeatable.",
)
@click.option("--follow", "-f", is_flag=True, help="Print new lines as they arrive, until Ctrl-C.")
@click.option(
    "--lines",
    "-n",
    "count",
    type=click.IntRange(0),
    default=100,
    show_default=True,
    help="Number of lines to show.",
)
@click.option("--incident", metavar="N", help="Show one incident of any machine, with its traceback.")
@click.option(
    "--incidents", "lists_incidents", is_flag=True, help="List the plugin failures of all machines."
)
@json_option
@click.pass_context
def logs_command(
    context: click.Context,
    process: tuple[str, ...],
    follow: bool,
    count: int,
    incident: str | None,
    lists_incidents: bool,
    as_json: bool,
) -> None:
    """Show the latest log lines of all processes on this host, merged by time.

    \b
    Examples:
      cs-cluster logs --follow
      cs-cluster logs --process w-n1-0 -n 20
      cs-cluster logs --incidents
      cs-cluster logs --incident n1-7
    """
    if lists_incidents:
        _print_incidents(context, count, as_json=as_json)
        return
    cluster = admin(context, lazy=True)
    if incident is not None:
        with cluster:
            for fields in incident_lines(cluster, incident):
                _print_incident(fields, as_json=as_json)
        return
    for line in tail(cluster.locations.log_dir, process, count, follow=follow):
        if as_json:
            print_json({"process": line.process, **parse(line.text)}, pretty=False)
        else:
            echo(line.text if TIME_PREFIX.match(line.text) else f"[{line.process}] {line.text}")


def _print_incidents(context: click.Context, count: int, *, as_json: bool) -> None:
    if not 1 <= count <= ADMIN_ROWS:
        raise click.BadParameter(f"must be from 1 to {ADMIN_ROWS} with --incidents", param_hint="--lines")
    with admin(context, lazy=True) as cluster:
        listed = list_incidents(cluster, count)
    for reason in listed.missing:
        echo(f"warning: the list is incomplete: {reason}", err=True)
    if as_json:
        print_json(listed)
    elif listed.incidents:
        rows = [
            (each.time, each.incident, each.process, each.what, each.exception) for each in listed.incidents
        ]
        console().print(table(("time", "incident", "process", "error", "exception"), rows))
    else:
        echo("there are no incidents")


def _print_incident(fields: LogFields, *, as_json: bool) -> None:
    if as_json:
        print_json(fields, pretty=False)
        return
    traceback = fields.pop("traceback", "")
    echo("\n".join(f"{key}: {on_one_line(value)}" for key, value in fields.items()))
    echo(f"\n{traceback}" if traceback else f"({fields['process']} logged no traceback)")
