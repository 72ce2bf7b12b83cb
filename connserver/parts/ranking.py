"""`Ranking`: a leaderboard on which everyone has a place, with seasons and prizes.

A board is one object, with *pages* beside it of up to PAGE players each, in order. So one callback finds a
place by bisection, and counts the players of the pages before. Each season has a board of its own.

What a player has reached is in its *standing*, an object in any partition. It knows the player's place in
the order, so the board needs no list of names, and only changes of the standing reach it. `epoch` counts how
often a board was emptied: a standing of an earlier one begins again.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Mapping
from typing import Any, Final, Literal

from connserver import Context, Object, Plugin, Ref, Reply, Result
from connserver.limits import KEY_CHARS
from connserver.parts.naming import called
from connserver.parts.schedules import Schedule

PAGE: Final = 1000
GRACE_S: Final = 60.0
"""After the end of a season, scores that are on their way still count for so long. Then prizes are paid."""
PORTION: Final = 100
"""Prizes paid, or pages deleted, in one transaction."""
SHOWN: Final = 100
"""Most rows in the reply of `top`, and on each side in that of `around`."""

COLUMNS: Final = ("players", "scores", "times", "shown", "pictures")


class Ranking:
    """A leaderboard that ranks every player, with optional seasons and prizes.

    Example:

        @plugin.internal
        def win(ctx: Context, me: Object, place: int, score: int) -> None:
            ctx.tell(me, "week.won", place=place)

        monday = Schedule("monday 00:00", "Europe/Berlin")
        week = Ranking(plugin, "week", keep="sum", season=monday, prize=win, winners=10)

        @plugin.method("quest.done")
        def done(ctx: Context, me: Object, points: int) -> None:
            week.submit(ctx, me.named, points)

    Clients call `week.top` (`count`, `after`, and `previous` for the previous season) and `week.around`
    (`count` rows on each side of the caller). Both return `rows`, a list of `{place, name, score}`, and
    `players`, the number of ranked players. With seasons, they also return `ends` in Unix seconds. If
    `submit` was given a profile, the row also contains `shown` (the display name) and `picture`.

    * `keep`: which score is ranked: a player's `"best"` or `"latest"` score, or the `"sum"` of all of them.
    * `lowest`: whether lower scores rank higher.
    * `season`: the schedule on which a new season starts with an empty board.
    * `prize`: an internal method that runs once for each of the top `winners` players, one minute after the
      season ends.

    `Leaderboard` is cheaper if there are many players and only the top ones need a rank. The stored kinds are
    `NAME-ranking`, `NAME-page` and `NAME-standing`.
    """

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        keep: Literal["best", "latest", "sum"] = "best",
        lowest: bool = False,
        season: Schedule | None = None,
        prize: Callable[..., Any] | None = None,
        winners: int = 100,
    ) -> None:
        if keep not in ("best", "latest", "sum"):
            raise ValueError(f"ranking {name}: `keep` must be 'best', 'latest' or 'sum', not {keep!r}")
        if prize is not None and season is None:
            raise ValueError(f"ranking {name}: a `prize` is paid at the end of a season: add `season`")
        seasons = season

        def rank(score: int) -> int:
            return score if lowest else -score

        @plugin.kind(f"{name}-page")
        class Page(Object):
            players: list[str] = []  # noqa: RUF012  # copied for each object
            scores: list[int] = []  # noqa: RUF012
            times: list[float] = []  # noqa: RUF012  # when they were reached: of equal scores the first is better
            shown: list[str] = []  # noqa: RUF012
            pictures: list[str] = []  # noqa: RUF012

        @plugin.kind(f"{name}-ranking")
        class Board(Object):
            season: float = 0.0  # its beginning; 0 without seasons
            epoch: int = 0
            pages: list[Ref[Page]] = []  # noqa: RUF012
            counts: list[int] = []  # noqa: RUF012  # players on each page
            firsts: list[list[Any]] = []  # noqa: RUF012  # nobody on a page is before this place in the order
            paid: int = -1  # prizes; -1 while the season goes on
            unused: list[Ref[Page]] = []  # noqa: RUF012  # pages to delete

        @plugin.kind(f"{name}-standing")
        class Standing(Object):
            season: float = 0.0
            epoch: int = 0
            score: int | None = None
            time: float = 0.0

        def began(ctx: Context, *, before: bool = False) -> float:
            """When the present season has begun, or the one before; 0 without seasons."""
            if seasons is None:
                return 0.0
            at = seasons.last(ctx.now)
            return seasons.last(at - 1) if before else at

        def board_of(ctx: Context, season: float) -> Ref[Board]:
            return ctx.objects.named(Board, f"{name} {season:.0f}" if season else name)

        def standing(ctx: Context, player: str) -> Ref[Standing]:
            return ctx.objects.named(Standing, player)

        # --- a score comes in: first to the player's standing ---

        @plugin.internal(create=True)
        @called(f"{name}.reach")
        def reach(ctx: Context, me: Standing, score: int, shown: str, picture: str) -> None:
            now = began(ctx)
            if me.season != now:
                me.season, me.epoch, me.score = now, 0, None
            former = None if me.score is None else [rank(me.score), me.time, me.named]
            if me.score is None or keep == "latest":
                reached = score
            elif keep == "sum":
                reached = me.score + score
            else:
                reached = min(me.score, score, key=rank)
            if reached == me.score:
                return
            me.score, me.time = reached, ctx.now
            ctx.call(
                board_of(ctx, now),
                move,
                then=moved,
                season=now,
                epoch=me.epoch,
                former=former,
                place=[rank(reached), me.time, me.named],
                score=reached,
                given=score,
                shown=shown,
                picture=picture,
            )

        @plugin.internal(create=True)
        @called(f"{name}.move")
        def move(
            ctx: Context,
            me: Board,
            season: float,
            epoch: int,
            former: list[Any] | None,
            place: list[Any],
            score: int,
            shown: str,
            picture: str,
        ) -> int:
            """Move a player from its former place in the order to another. Returns the epoch that counts."""
            if epoch != me.epoch or me.paid >= 0:
                return me.epoch
            if seasons is not None and not me.season:
                me.season = season
                ctx.timer("end").set(end, at=seasons.next(season) + GRACE_S)
            if former is not None:
                take_out(ctx, me, former)
            put_in(ctx, me, place, (place[2], score, place[1], shown, picture))
            return epoch

        @plugin.internal
        @called(f"{name}.moved")
        def moved(
            ctx: Context,
            me: Standing,
            result: Result,
            season: float,
            epoch: int,
            given: int,
            shown: str,
            picture: str,
        ) -> None:
            """The answer to a score of this epoch. If the board was emptied before, the score counts anew."""
            if result.ok and result["result"] != epoch and season == me.season:
                if me.epoch != result["result"]:
                    me.epoch, me.score = result["result"], None
                reach(ctx, me, given, shown, picture)

        # --- the order ---

        def page_at(ctx: Context, me: Board, number: int) -> Page:
            found = ctx.objects.get(me.pages[number], Page)
            assert found is not None
            return found

        def page_of(me: Board, place: list[Any]) -> int:
            """The number of the page to which a place in the order belongs."""
            return max(0, bisect_right(me.firsts, place) - 1)

        def on_page(page: Page, place: list[Any]) -> int:
            """How many players of a page are before a place in the order."""
            scores, times, players = page.scores, page.times, page.players
            return bisect_left(
                range(len(players)), place, key=lambda at: [rank(scores[at]), times[at], players[at]]
            )

        def put_in(ctx: Context, me: Board, place: list[Any], row: tuple[Any, ...]) -> None:
            if not me.pages:
                me.pages.append(ctx.objects.create(Page, near=me).ref)
                me.counts.append(0)
                me.firsts.append(place)
            number = page_of(me, place)
            page = page_at(ctx, me, number)
            at = on_page(page, place)
            for column, value in zip(COLUMNS, row, strict=True):
                getattr(page, column).insert(at, value)
            me.counts[number] += 1
            if me.counts[number] > PAGE:
                split(ctx, me, number, page)

        def split(ctx: Context, me: Board, number: int, page: Page) -> None:
            half = PAGE // 2
            upper = ctx.objects.create(Page, near=me)
            for column in COLUMNS:
                values = getattr(page, column)
                setattr(upper, column, values[half:])
                del values[half:]
            me.pages.insert(number + 1, upper.ref)
            me.firsts.insert(number + 1, [rank(upper.scores[0]), upper.times[0], upper.players[0]])
            me.counts[number : number + 1] = [half, len(upper.players)]

        def take_out(ctx: Context, me: Board, place: list[Any]) -> None:
            """Take out the player with this place in the order; it may be gone already."""
            if me.pages:
                number = page_of(me, place)
                page = page_at(ctx, me, number)
                at = on_page(page, place)
                if page.players[at : at + 1] == [place[2]]:
                    cut(ctx, me, number, at)

        def cut(ctx: Context, me: Board, number: int, at: int) -> None:
            """Delete a row of a page, and the page with its last one."""
            page = page_at(ctx, me, number)
            for column in COLUMNS:
                del getattr(page, column)[at]
            me.counts[number] -= 1
            if not me.counts[number]:
                ctx.objects.delete(page)
                del me.pages[number], me.counts[number], me.firsts[number]

        def rows(ctx: Context, me: Board, after: int, count: int) -> list[dict[str, Any]]:
            found: list[dict[str, Any]] = []
            first = 0
            for number, size in enumerate(me.counts):
                if first + size > after and len(found) < count:
                    page = page_at(ctx, me, number)
                    start = max(0, after - first)
                    for at in range(start, min(size, start + count - len(found))):
                        row = {"place": first + at + 1, "name": page.players[at], "score": page.scores[at]}
                        if page.shown[at]:
                            row |= {"shown": page.shown[at], "picture": page.pictures[at]}
                        found.append(row)
                first += size
            return found

        # --- reading; objects that are only created by this are deleted at once ---

        @plugin.internal(create=True)
        @called(f"{name}.read")
        def read(
            ctx: Context, me: Board, after: int, count: int, place: list[Any] | None = None
        ) -> dict[str, Any]:
            """Rows of the board; with `place`, `count` of them on both sides of it."""
            found: dict[str, Any] = {"rows": [], "players": sum(me.counts)}
            if seasons is not None:
                found["ends"] = seasons.next(ctx.now)
            if not me.pages:
                if not me.season and not me.epoch and not me.unused:
                    ctx.objects.delete(me)
                return found
            if place is not None:
                number = page_of(me, place)
                page = page_at(ctx, me, number)
                at = on_page(page, place)
                if page.players[at : at + 1] != [place[2]]:
                    return found
                at += sum(me.counts[:number])
                after, count = max(0, at - count), count + 1 + min(at, count)
            found["rows"] = rows(ctx, me, after, count)
            return found

        @plugin.internal(create=True)
        @called(f"{name}.locate")
        def locate(ctx: Context, me: Standing, season: float) -> list[Any] | None:
            """The player's place in the order of this season; None if it has none."""
            if me.score is None:
                ctx.objects.delete(me)
            return None if me.score is None or me.season != season else [rank(me.score), me.time, me.named]

        @plugin.method(f"{name}.top")
        def top(ctx: Context, me: Object, count: int = 10, after: int = 0, previous: bool = False) -> Reply:
            board = board_of(ctx, began(ctx, before=previous))
            return ctx.call(board, read, after=max(0, after), count=_bounded(count))

        @plugin.method(f"{name}.around")
        def around(ctx: Context, me: Object, count: int = 3) -> Reply:
            season = began(ctx)
            target = standing(ctx, ctx.user_name)
            return ctx.call(target, locate, season=season, then=located, count=_bounded(count))

        @plugin.internal
        @called(f"{name}.located")
        def located(
            ctx: Context, me: Object, result: Result, season: float, count: int
        ) -> Reply | dict[str, Any]:
            if result.value is None:
                return {"rows": []}
            return ctx.call(board_of(ctx, season), read, after=0, count=count, place=result["result"])

        # --- the end of a season, or of a player ---

        @plugin.internal
        @called(f"{name}.end")
        def end(ctx: Context, me: Board) -> None:
            """Pay the prizes in portions, keep the board for another season, and delete it in portions."""
            assert seasons is not None
            last = min(winners if prize is not None else 0, sum(me.counts))
            me.paid = max(0, me.paid)
            if me.paid < last:
                for row in rows(ctx, me, me.paid, min(PORTION, last - me.paid)):
                    player, place, score = ctx.objects.user(row["name"]), row["place"], row["score"]
                    ctx.call(player, prize or "", then=given, place=place, score=score, player=row["name"])
                me.paid += PORTION
                ctx.timer("end").set(end, after_s=0)
            elif ctx.now < (gone := seasons.next(seasons.next(me.season)) + GRACE_S):
                ctx.timer("end").set(end, at=gone)
            else:
                empty(me)
                sweep(ctx, me)

        @plugin.internal
        @called(f"{name}.given")
        def given(ctx: Context, me: Board, result: Result, player: str, place: int) -> None:
            if result.error not in ("", "not_found"):  # a name can also be that of a team
                ctx.log.error("a prize was not paid", player=player, place=place, reason=result.reason)

        def empty(me: Board) -> None:
            me.unused = [*me.unused, *me.pages]
            me.pages, me.counts, me.firsts = [], [], []

        @plugin.internal
        @called(f"{name}.sweep")
        def sweep(ctx: Context, me: Board) -> None:
            """Delete pages that are not used any more, and at last the board of a season that is over."""
            for page in me.unused[:PORTION]:
                ctx.objects.delete(page)
            me.unused = me.unused[PORTION:]
            if me.unused:
                ctx.timer("sweep").set(sweep, after_s=0)
            elif me.paid >= 0:
                ctx.objects.delete(me)

        @plugin.internal(create=True)
        @called(f"{name}.clear")
        def clear(ctx: Context, me: Board) -> None:
            me.epoch += 1
            empty(me)
            sweep(ctx, me)

        @plugin.internal(create=True)
        @called(f"{name}.leave")
        def leave(ctx: Context, me: Standing) -> None:
            if me.score is not None:
                place = [rank(me.score), me.time, me.named]
                ctx.call(board_of(ctx, me.season), drop, epoch=me.epoch, place=place)
            ctx.objects.delete(me)

        @plugin.internal(create=True)
        @called(f"{name}.drop")
        def drop(ctx: Context, me: Board, epoch: int, place: list[Any]) -> None:
            if epoch == me.epoch:
                take_out(ctx, me, place)

        def send(ctx: Context, player: str, score: int, shown: str, picture: str) -> None:
            ctx.call(standing(ctx, player), reach, score=score, shown=shown, picture=picture)

        def take(ctx: Context, player: str) -> None:
            ctx.call(standing(ctx, player), leave)

        def take_all(ctx: Context) -> None:
            ctx.call(board_of(ctx, began(ctx)), clear)

        def look(ctx: Context, previous: bool, then: Any, arguments: dict[str, Any]) -> Reply:
            return ctx.call(board_of(ctx, began(ctx, before=previous)), read, then=then, **arguments)

        self._send, self._take, self._take_all, self._look = send, take, take_all, look

    def submit(
        self, ctx: Context, player: str, score: int, *, profile: Mapping[str, Any] | None = None
    ) -> None:
        """Submit a score.

        * `player`: a name of up to 256 characters, such as `member.name` or the name of a team.
        * `profile`: the display name and picture, such as `member.profile`.
        """
        if not 0 < len(player) <= KEY_CHARS:
            raise ValueError(f"a name on a leaderboard has 1 to {KEY_CHARS} characters, not {player!r}")
        shown, picture = (str((profile or {}).get(field, "")) for field in ("name", "picture"))
        self._send(ctx, player, score, shown[:KEY_CHARS], picture if len(picture) <= KEY_CHARS else "")

    def top(
        self,
        ctx: Context,
        *,
        then: Callable[..., Any] | None = None,
        count: int = 10,
        after: int = 0,
        previous: bool = False,
    ) -> Reply:
        """Read the board from a handler.

        The internal method `then` receives, as `result`, the data that clients get from `week.top`.
        """
        return self._look(ctx, previous, then, {"after": after, "count": count})

    def remove(self, ctx: Context, player: str) -> None:
        """Remove a player from the current season, for example for cheating."""
        self._take(ctx, player)

    def clear(self, ctx: Context) -> None:
        """Remove all players from the current season."""
        self._take_all(ctx)


def _bounded(count: int) -> int:
    """So many rows as a client may ask for."""
    return min(max(0, count), SHOWN)
