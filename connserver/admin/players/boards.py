"""Reads a `Leaderboard` or `Ranking`, and removes cheaters from it, through the parts' internal methods."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import UNSET, UnsetType

from connserver.admin.client import Admin
from connserver.admin.methods import call_named, find_parts, parse_reply, part_name
from connserver.admin.operations import Effect, Name, operation
from connserver.admin.players.users import login_name_of
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord, GameValue
from connserver.errors import ClusterError, NotFound

PAGE_ROWS: Final = 1000


class BoardRow(AdminRecord):
    """A player's row. `shown` and `picture` are set if the player has a profile."""

    place: int
    name: str
    score: int
    shown: str | UnsetType = UNSET
    picture: str | UnsetType = UNSET


class BoardPage(AdminRecord):
    """Rows of a board, as a client gets them from `NAME.top`. The other fields exist only for a `Ranking`."""

    rows: list[BoardRow]
    players: int | UnsetType = UNSET
    ends: int | float | UnsetType = UNSET
    prizes_at: int | float | UnsetType = UNSET
    """The Unix time at which the season's prizes will be paid, unless they have been."""
    prizes_wait: bool | UnsetType = UNSET
    """Set while the prizes wait for scores that have failed."""


class Board:
    """The board of the part `name`. For a `Ranking`, that of its current or its `previous` season."""

    def __init__(self, admin: Admin, name: str, *, previous: bool = False) -> None:
        self._admin = admin
        self._name = name
        self._previous = previous
        if ranking := self._find_part("ranking", "find-season"):
            self._part = ranking
            self._kind = "ranking"
            self._object = self._query("ranking", name, "find-season", previous=previous)["board"]
        elif leaderboard := self._find_part("board", "list-checksums"):
            if previous:
                raise ClusterError(f"{name} is a Leaderboard, which has no seasons; omit --previous")
            self._part = leaderboard
            self._kind = "board"
            self._object = name
        else:
            raise NotFound(
                f"no attached plugin has a Leaderboard or Ranking named {name}; give the name with which its "
                "methods begin, such as week for week.top"
            )

    def read(self, after: int, count: int) -> BoardPage:
        """Return up to `count` rows that follow the place `after`."""
        reply = self._query(self._kind, self._object, "read", player=None, after=after, count=count)
        return parse_reply(reply, BoardPage)

    def find(self, player: str, on_page: Callable[[int], None]) -> BoardRow:
        """Find a player by login name or account name. `on_page` gets the number of rows searched so far."""
        names = {player, login_name_of(self._admin, player)}
        after = 0
        while rows := self.read(after, PAGE_ROWS).rows:
            for row in rows:
                if row.name in names:
                    return row
            after += len(rows)
            on_page(after)
        command = f"cs-cluster board show {self._name}{' --previous' if self._previous else ''}"
        raise NotFound(f"{player} is not on {self}; `{command}` lists the names")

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
        parts = find_parts(self._admin, self._admin.group_of(f"{self._name}-{kind}", self._name), method)
        return next((part for part in parts if part_name(part) == self._name), "")

    def _query(self, kind: str, name: str, method: str, /, **fields: object) -> GameValue:
        return self._admin.read(lambda: self._call(kind, name, method, **fields))

    def _call(self, kind: str, name: str, method: str, /, **fields: object) -> GameValue:
        return call_named(self._admin, f"{self._name}-{kind}", name, f"{self._part}.{method}", fields)


@operation("board.remove", OPERATOR, Effect.DISRUPTS, in_console=False)
def remove_from_board(admin: Admin, name: Name, player: Name, previous: bool = False) -> BoardPage:
    """Remove the row with the name `player`. Returns the state of the board afterwards, without rows."""
    board = Board(admin, name, previous=previous)
    board.remove(player)
    admin.release_stamp()
    return board.read(0, 0)
