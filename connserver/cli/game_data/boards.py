"""`cs-cluster board …`: shows a `Leaderboard` or `Ranking`, and removes cheaters from it."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from typing import Final

import click
from msgspec import UNSET

from connserver.admin.operations import ask_once
from connserver.admin.players.boards import PAGE_ROWS, Board, BoardPage, BoardRow, remove_from_board
from connserver.cli.confirmation import confirm
from connserver.cli.find import admin
from connserver.cli.game_data.user_argument import choose_user, login_option
from connserver.cli.output import (
    Column,
    TerminalProgress,
    console,
    echo,
    json_option,
    print_json,
    record_table,
)
from connserver.cli.vocabulary import yes_option
from connserver.util.quantities import counted

COLUMNS: Final[list[Column[BoardRow]]] = [
    ("place", lambda row: row.place),
    ("name", lambda row: row.name),
    ("shown as", lambda row: "" if row.shown is UNSET else row.shown),
    ("score", lambda row: row.score),
]

_previous_option = click.option("--previous", is_flag=True, help="The previous season of a Ranking.")


@click.group("board")
def board_command() -> None:
    """Show leaderboards, and remove cheaters from them.

    \b
    Example:
      cs-cluster board show week --previous
    """


@board_command.command("show")
@click.argument("name")
@_previous_option
@click.option(
    "--limit", type=click.IntRange(1, PAGE_ROWS), default=20, show_default=True, help="The number of rows."
)
@click.option("--after", type=click.IntRange(0), default=0, help="Skip this many rows.")
@json_option
@click.pass_context
def show_command(
    context: click.Context, name: str, previous: bool, limit: int, after: int, as_json: bool
) -> None:
    """Show the top of the Leaderboard or Ranking NAME.

    \b
    Example:
      cs-cluster board show week --previous
    """
    with admin(context) as cluster:
        page = Board(cluster, name, previous=previous).read(after, limit)
    if as_json:
        print_json(page)
        return
    if page.rows:
        console().print(record_table(COLUMNS, page.rows))
    else:
        echo("there are no rows")
    if page.prizes_at is not UNSET:
        echo(_describe_prizes(page))


@board_command.command("remove")
@click.argument("name")
@click.argument("player")
@_previous_option
@yes_option
@login_option
@json_option
@click.pass_context
def remove_command(
    context: click.Context, name: str, player: str, previous: bool, yes: bool, is_login: bool, as_json: bool
) -> None:
    """Remove PLAYER from the Leaderboard or Ranking NAME.

    The players below move up, and receive the season's prizes if these are not paid yet. The score cannot be
    restored.

    \b
    Example:
      cs-cluster board remove week mallory --previous
    """
    approve = ask_once(partial(confirm, yes=yes))

    def find_and_remove() -> tuple[BoardRow, str, BoardPage]:
        board = Board(cluster, name, previous=previous)
        with TerminalProgress() as progress:
            row = board.find(player, lambda rows: progress.show(f"searched {counted(rows, 'row')}"))
        removal = f"{row.name} (place {row.place}, score {row.score}) from {board}"
        approve(f"Remove {removal}? This cannot be undone.")
        return row, removal, remove_from_board(cluster, name, row.name, previous)

    with admin(context) as cluster:
        player = choose_user(cluster, player, is_login=is_login, harms=True, is_irreversible=True)
        row, removal, page = cluster.with_stamp(find_and_remove)
    if as_json:
        print_json({"removed": row, "prizes_at": None if page.prizes_at is UNSET else page.prizes_at})
        return
    echo(f"removed {removal}")
    if page.prizes_at is not UNSET:
        echo(_describe_prizes(page))
    elif previous:
        echo("this season has no prizes left to pay; those that were paid are not taken back")


def _describe_prizes(page: BoardPage) -> str:
    if page.prizes_wait is True:
        return (
            "prizes wait for scores that have failed; see `cs-cluster parked list`, and retry or remove them"
        )
    assert page.prizes_at is not UNSET
    return f"prizes will be paid at {datetime.fromtimestamp(page.prizes_at, UTC):%Y-%m-%d %H:%M} UTC"
