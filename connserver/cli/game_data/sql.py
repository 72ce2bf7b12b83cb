"""`cs-cluster sql`: queries the SQL views of the game data."""

from __future__ import annotations

import json
import sys
from typing import Final

import click

from connserver.admin.sql.operations import QueryResult, Snapshot, ViewList, export_csv, list_views, run_query
from connserver.admin.sql.restricted_query import MAX_RESULT_BYTES
from connserver.cli.find import admin
from connserver.cli.output import console, echo, escaped, json_option, on_one_line, print_json, table
from connserver.errors import ClusterError
from connserver.limits import SQL_DEFAULT_ROWS, SQL_MAX_ROWS, SQL_TIMEOUT_S
from connserver.util.quantities import counted
from connserver.util.text_file import decode_text

MAX_PADDING: Final = 60
"""One long value must not widen its column in every row."""


@click.command("sql")
@click.argument("query", required=False)
@click.option("--csv", "as_csv", is_flag=True, help="Print all rows as CSV for a spreadsheet.")
@click.option(
    "--limit",
    type=click.IntRange(1, SQL_MAX_ROWS),
    help=f"The maximum number of rows to print. Default: {SQL_DEFAULT_ROWS}.",
)
@click.option(
    "--timeout",
    type=click.IntRange(1, 3_600),
    default=SQL_TIMEOUT_S,
    show_default=True,
    metavar="SECONDS",
    help="Stop the query after this time.",
)
@json_option
@click.pass_context
def sql_command(
    context: click.Context, query: str | None, as_csv: bool, limit: int | None, timeout: int, as_json: bool
) -> None:
    """Run a read-only SQL query over the game data. It needs `sql_views = true` in [storage].

    Each kind of object has a view. Without QUERY, the views and their columns are listed. With `-`, the query
    is read from standard input.

    \b
    Examples:
      cs-cluster sql
      cs-cluster sql 'select sum(gold) from player'
      cs-cluster sql --csv 'select named, gold from player' > players.csv
    """
    if as_csv and (as_json or limit or query is None):
        raise click.UsageError("--csv needs a query, and cannot be combined with --json or --limit")
    if query == "-":
        query = _read_query()
    with admin(context, lazy=True) as cluster:
        if query is None:
            _print_views(list_views(cluster), as_json=as_json)
        elif as_csv:
            _print_csv("".join(export_csv(cluster, query, timeout_s=timeout, needs_role=False).lines))
        else:
            limit = limit or SQL_DEFAULT_ROWS
            result = run_query(cluster, query, limit, timeout_s=timeout, needs_role=False)
            _print_result(result, limit, as_json=as_json)


def _read_query() -> str:
    try:
        return decode_text(sys.stdin.buffer.read())
    except UnicodeDecodeError:
        raise ClusterError(
            "the query on standard input is neither UTF-8 nor UTF-16; save it as UTF-8"
        ) from None


def _print_csv(text: str) -> None:
    """Write UTF-8 whatever the locale, in which players' names may not exist."""
    try:
        click.echo(escaped(text).encode(), nl=False)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise ClusterError(f"the CSV is incomplete, because it cannot be written: {error.strerror}") from None


def _print_views(views: ViewList, *, as_json: bool) -> None:
    if as_json:
        print_json(views)
        return
    rows = [
        (view.name, ", ".join(f"{each.name} {each.type}" for each in view.columns)) for view in views.views
    ]
    console().print(table(("view", "columns"), rows))
    echo(f"schema {views.schema}, readable by the role {views.role}, {_describe(views.snapshot)}", err=True)


def _print_result(result: QueryResult, limit: int, *, as_json: bool) -> None:
    if as_json:
        print_json(result)
        return
    # Not a rich table, which takes minutes for many rows and reads markup in the titles.
    lines = [[on_one_line(name) for name in result.columns], *([*map(_cell, row)] for row in result.rows)]
    widths = [min(max(map(len, column)), MAX_PADDING) for column in zip(*lines, strict=True)]
    echo("\n".join("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines))
    more = "; there are more: use --limit or --csv" if result.truncated else ""
    if result.truncated and len(result.rows) < limit:
        more = f"; the rest would exceed {MAX_RESULT_BYTES >> 20} MiB: select fewer or smaller columns"
    echo(f"{counted(len(result.rows), 'row')}, {_describe(result.snapshot)}{more}", err=True)


def _cell(value: object) -> str:
    if value is None:
        return "NULL"
    return on_one_line(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))


def _describe(snapshot: Snapshot) -> str:
    text = f"as of {snapshot.as_of}"
    if snapshot.calls_in_flight:
        text += f", with {counted(snapshot.calls_in_flight, 'call')} in flight (see the view cs_in_flight)"
    if snapshot.unreadable_objects:
        unreadable = counted(snapshot.unreadable_objects, "unreadable object")
        text += f", with {unreadable} (see `cs-cluster logs --process sql`)"
    return text
