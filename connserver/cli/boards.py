"""`cs-cluster board show` and `remove`: reads a `Leaderboard` or `Ranking`, and removes cheaters from it.

The commands call the parts' internal methods in the running cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

import click

from connserver.cli.output import ChangingText, console, counted, echo, json_option, print_json, table
from connserver.cli.waiting import confirm
from connserver.cli.world import World, open_world
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id

PAGE_ROWS: Final = 1000


class Board:
    """The board of a part, for one season if the part is a `Ranking`."""

    def __init__(self, world: World, name: str, *, previous: bool = False) -> None:
        self._world = world
        self._name = name
        self._previous = previous
        if ranking := self._find_part("ranking", "find-season"):
            self._part, self._kind = ranking, "ranking"
            self._object = self._call("ranking", name, "find-season", previous=previous)["board"]
        elif leaderboard := self._find_part("board", "list-checksums"):
            if previous:
                raise ClusterError(f"{name} is a Leaderboard, which has no seasons; leave out --previous")
            self._part, self._kind, self._object = leaderboard, "board", name
        else:
            raise ClusterError(
                f"no attached plugin has a Leaderboard or Ranking named {name}; give the name with which its "
                "methods begin, such as week for week.top"
            )

    def read(self, after: int, count: int) -> dict[str, Any]:
        """Return what a client would get from `NAME.top`."""
        answer: dict[str, Any] = self._call(
            self._kind, self._object, "read", player=None, after=after, count=count
        )
        return answer

    def find(self, player: str, progress: Callable[[str], None] = lambda text: None) -> dict[str, Any]:
        """Return the row of a player, given by the name on the board or by their account name."""
        names, after = {player, self._world.stored_name(player)}, 0
        while rows := self.read(after, PAGE_ROWS)["rows"]:
            if matches := [row for row in rows if row["name"] in names]:
                return dict(matches[0])
            after += len(rows)
            progress(f"searched {counted(after, 'row')}")
        command = f"cs-cluster board show {self._name}{' --previous' if self._previous else ''}"
        raise ClusterError(f"{player} is not on {self}; `{command}` lists the names")

    def remove(self, player: str) -> None:
        """Remove the row with this name."""
        if self._kind == "ranking":
            self._call("standing", player, "leave", previous=self._previous)
        else:
            self._call("board", self._object, "remove", player=player)

    def __str__(self) -> str:
        return f"the previous season of {self._name}" if self._previous else f"the board {self._name}"

    def _find_part(self, kind: str, method: str) -> str:
        """Return `PLUGIN.NAME` if a plugin has this internal method under the board's name, or else ""."""
        group = self._world.cluster.groups.of(named_id(f"{self._name}-{kind}", self._name))
        methods = self._world.cluster.ask("worker.internals", group=group, ending=f".{method}")["methods"]
        parts = (str(full_name).removesuffix(f".{method}") for full_name in methods)
        return next((part for part in parts if part.partition(".")[2] == self._name), "")

    def _call(self, kind: str, name: str, method: str, /, **arguments: Any) -> Any:
        oid = named_id(f"{self._name}-{kind}", name)
        return self._world.call(oid, name, f"{self._part}.{method}", arguments)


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
    with open_world(context) as world:
        answer = Board(world, name, previous=previous).read(after, limit)
    if as_json:
        print_json(answer)
        return
    rows = [(row["place"], row["name"], row.get("shown", ""), row["score"]) for row in answer["rows"]]
    if rows:
        console().print(table(("place", "name", "shown as", "score"), rows))
    else:
        echo("there are no rows")
    if "prizes_at" in answer:
        echo(_describe_prizes(answer["prizes_at"]))


@board_command.command("remove")
@click.argument("name")
@click.argument("player")
@_previous_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@click.pass_context
def remove_command(
    context: click.Context, name: str, player: str, previous: bool, yes: bool, as_json: bool
) -> None:
    """Remove PLAYER from the Leaderboard or Ranking NAME.

    The players below move up, and receive the season's prizes if these are not paid yet. The score cannot be
    restored.

    \b
    Example:
      cs-cluster board remove week mallory --previous
    """
    with open_world(context) as world:
        board, progress = Board(world, name, previous=previous), ChangingText()
        try:
            row = board.find(player, progress.show)
        finally:
            progress.clear()
        what = f"{row['name']} (place {row['place']}, score {row['score']}) from {board}"
        confirm(f"Remove {what}? This cannot be undone.", yes=yes)
        board.remove(row["name"])
        prizes_at = board.read(0, 0).get("prizes_at")
    if as_json:
        print_json({"removed": row, "prizes_at": prizes_at})
        return
    echo(f"removed {what}")
    if prizes_at is not None:
        echo(_describe_prizes(prizes_at))
    elif previous:
        echo("this season has no prizes left to pay; those that were paid are not taken back")


def _describe_prizes(at: float) -> str:
    return f"prizes will be paid at {datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M} UTC"
