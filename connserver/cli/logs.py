"""`cs-cluster logs`: shows the logs of all processes of this host in one stream, sorted by time."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from connserver.cli.find import load
from connserver.cli.output import echo, json_option, on_one_line, print_json
from connserver.runtime.log_files import TIME_PREFIX, Line, parse

if TYPE_CHECKING:
    from connserver.admin.logs import LogFields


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
@click.option("--incident", metavar="N", help="Show one incident with its traceback.")
@json_option
@click.pass_context
def logs_command(
    context: click.Context,
    process: tuple[str, ...],
    follow: bool,
    count: int,
    incident: str | None,
    as_json: bool,
) -> None:
    """Show the latest log lines of all processes on this host, merged by time.

    \b
    Examples:
      cs-cluster logs --follow
      cs-cluster logs --process w-n1-0 -n 20
      cs-cluster logs --incident n1-7
    """
    from connserver.admin.logs import incident_lines, tail
    from connserver.config import Locations

    folder = Locations(load(context)).log_dir
    if incident is not None:
        for line, fields in incident_lines(folder, incident):
            _print_incident(line, fields, as_json=as_json)
        return
    for line in tail(folder, process, count, follow=follow):
        if as_json:
            print_json({"process": line.process, **parse(line.text)}, pretty=False)
        else:
            echo(line.text if TIME_PREFIX.match(line.text) else f"[{line.process}] {line.text}")


def _print_incident(line: Line, fields: LogFields, *, as_json: bool) -> None:
    if as_json:
        print_json(fields, pretty=False)
        return
    traceback = fields.pop("traceback", "")
    echo("\n".join(f"{key}: {on_one_line(value)}" for key, value in fields.items()))
    echo(f"\n{traceback}" if traceback else f"({line.process} logged no traceback)")
