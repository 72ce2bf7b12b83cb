"""`Leaderboard`: the best players of all partitions, with their exact places.

One object has all places, so a place is exact. A score that cannot reach a place does not get that far: it
first goes to one of 16 *doors*, objects that are spread over the partition groups. A door passes a score on
if it is better than that of the last place, as the door last saw it. That one only improves, unless a player
is removed; then all doors forget it.
"""

# Without `from __future__ import annotations`: the server reads the annotations of the functions inside
# `__init__`, and they name classes that exist only there.

from bisect import bisect_right
from collections.abc import Mapping
from typing import Any, Final
from zlib import crc32

from connserver import Context, Object, Plugin, Ref, Reply, Result
from connserver.limits import KEY_CHARS
from connserver.parts.naming import called

DOORS: Final = 16
MOST_PLACES: Final = 3000
NAMES_CHARS: Final = 64 * MOST_PLACES
"""Length of all names together. With these limits the board always fits into an object (1 MiB)."""
SHOWN: Final = 100
"""Most rows in the reply of `top`, and on each side in that of `around`."""


class Leaderboard:
    """A global leaderboard of the top players, with exact ranks.

    Example:

        best = Leaderboard(plugin, "best")

        @plugin.method("game.over")
        def over(ctx: Context, me: Object, score: int) -> None:
            best.submit(ctx, ctx.user_name, score)

    Clients call `best.top` (`count`, `after`) and `best.around` (`count` rows on each side of the caller).
    Both return `rows`, a list of `{place, name, score}`; `around` returns no rows if the caller is not on the
    board. If `submit` was given a profile, the row also contains `shown` (the display name) and `picture`.

    * `places`: the size of the board, at most 3,000.
    * `lowest`: whether lower scores rank higher.

    The stored kinds are `NAME-board` and `NAME-door`.
    """

    def __init__(self, plugin: Plugin, name: str, *, places: int = 1000, lowest: bool = False) -> None:
        if not 1 <= places <= MOST_PLACES:
            raise ValueError(f"leaderboard {name}: `places` must be from 1 to {MOST_PLACES}, not {places}")

        def rank(score: int) -> int:
            return score if lowest else -score

        # Two lists of plain values cost a tenth of one list of maps. Equal scores: the first to reach it.
        @plugin.kind(f"{name}-board")
        class Board(Object):
            players: list[str] = []  # noqa: RUF012  # copied for each object
            scores: list[int] = []  # noqa: RUF012
            shown: list[str] = []  # noqa: RUF012  # display names; boards of earlier releases have none
            pictures: list[str] = []  # noqa: RUF012

        @plugin.kind(f"{name}-door")
        class Door(Object):
            last: int | None = None  # the score of the last place, if none is free

        def board(ctx: Context) -> Ref[Board]:
            return ctx.objects.named(Board, name)

        def door(ctx: Context, number: int) -> Ref[Door]:
            return ctx.objects.named(Door, f"{name}-{number % DOORS}")

        @plugin.internal(create=True)
        @called(f"{name}.submit")
        def submit(
            ctx: Context, me: Door, player: str, score: int, shown: str = "", picture: str = ""
        ) -> None:
            if me.last is None or rank(score) < rank(me.last):
                ctx.call(
                    board(ctx), enter, player=player, score=score, shown=shown, picture=picture, then=learn
                )

        def columns(me: Board) -> tuple[list[Any], ...]:
            """The lists of a board, which have an item for each player."""
            for added in (me.shown, me.pictures):
                added.extend([""] * (len(me.players) - len(added)))
            return me.players, me.scores, me.shown, me.pictures

        @plugin.internal(create=True)
        @called(f"{name}.enter")
        def enter(
            ctx: Context, me: Board, player: str, score: int, shown: str = "", picture: str = ""
        ) -> int | None:
            players, scores = me.players, me.scores
            before = players.index(player) if player in players else None
            if before is None or rank(score) < rank(scores[before]):
                lists = columns(me)
                if before is not None:
                    for one in lists:
                        del one[before]
                place = bisect_right(scores, rank(score), key=rank)
                for one, value in zip(lists, (player, score, shown, picture), strict=True):
                    one.insert(place, value)
                    del one[places:]
                while sum(map(len, (*players, *me.shown, *me.pictures))) > NAMES_CHARS:
                    for one in lists:
                        del one[-1]
            return scores[-1] if len(scores) == places else None

        @plugin.internal
        @called(f"{name}.learn")
        def learn(ctx: Context, me: Door, result: Result) -> None:
            if isinstance(result.value, dict):
                me.last = result.value["result"]  # type: ignore[assignment]

        @plugin.internal(create=True)
        @called(f"{name}.remove")
        def remove(ctx: Context, me: Board, player: str | None) -> None:
            if player is None:
                me.players, me.scores, me.shown, me.pictures = [], [], [], []
            elif player in me.players:
                place = me.players.index(player)
                for one in columns(me):
                    del one[place]
            for number in range(DOORS):
                ctx.call(door(ctx, number), forget)

        @plugin.internal(create=True)
        @called(f"{name}.forget")
        def forget(ctx: Context, me: Door) -> None:
            me.last = None

        @plugin.internal(create=True)
        @called(f"{name}.read")
        def read(ctx: Context, me: Board, player: str | None, after: int, count: int) -> dict[str, Any]:
            if player is not None:
                if player not in me.players:
                    return {"rows": []}
                place = me.players.index(player)
                after, count = max(0, place - count), count + 1 + min(place, count)
            rows = []
            for at in range(after, min(after + count, len(me.players))):
                row: dict[str, Any] = {"place": at + 1, "name": me.players[at], "score": me.scores[at]}
                if at < len(me.shown) and me.shown[at]:
                    row |= {"shown": me.shown[at], "picture": me.pictures[at]}
                rows.append(row)
            return {"rows": rows}

        @plugin.method(f"{name}.top")
        def top(ctx: Context, me: Object, count: int = 10, after: int = 0) -> Reply:
            return ctx.call(board(ctx), read, player=None, after=max(0, after), count=_bounded(count))

        @plugin.method(f"{name}.around")
        def around(ctx: Context, me: Object, count: int = 3) -> Reply:
            return ctx.call(board(ctx), read, player=ctx.user_name, after=0, count=_bounded(count))

        def send(ctx: Context, player: str, score: int, profile: Mapping[str, Any]) -> None:
            shown, picture = (str(profile.get(field, "")) for field in ("name", "picture"))
            shown, picture = shown[:KEY_CHARS], picture if len(picture) <= KEY_CHARS else ""
            target = door(ctx, crc32(player.encode()))
            ctx.call(target, submit, player=player, score=score, shown=shown, picture=picture)

        def take_out(ctx: Context, player: str | None) -> None:
            ctx.call(board(ctx), remove, player=player)

        self._send, self._take_out = send, take_out

    def submit(
        self, ctx: Context, player: str, score: int, *, profile: Mapping[str, Any] | None = None
    ) -> None:
        """Submit a score. Only each player's best score is kept.

        * `player`: a name of up to 256 characters, such as `member.name` or the name of a team.
        * `profile`: the display name and picture, such as `member.profile`.

        If the names and picture of an entry average more than 64 characters, a board of 3,000 places holds
        fewer entries.
        """
        if not 0 < len(player) <= KEY_CHARS:
            raise ValueError(f"a name on a leaderboard has 1 to {KEY_CHARS} characters, not {player!r}")
        self._send(ctx, player, score, profile or {})

    def remove(self, ctx: Context, player: str) -> None:
        """Remove a player from the board, for example for cheating."""
        self._take_out(ctx, player)

    def clear(self, ctx: Context) -> None:
        """Remove all players, for example to start a new season."""
        self._take_out(ctx, None)


def _bounded(count: int) -> int:
    return min(max(0, count), SHOWN)
