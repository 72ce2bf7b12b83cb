"""`Leaderboard`: the best players of all partitions, with their exact places.

One object, the board, holds all places. A score first goes to one of 16 *filters* (stored as `NAME-door`),
which are spread over the partition groups and shield the board: a filter forwards a score only if it beats
its *cutoff*, the score of the last place as the filter last saw it. The last place only improves unless a
player is removed, and then all filters clear their cutoff.

Filters also drop removals and profile changes of players who are not on the board, which they recognize by
the checksums of names.

Invariant: unless a filter's `checksums` is None or being fetched, it includes all of the filter's players who
are on the board.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping
from typing import Any, Final, TypedDict
from zlib import crc32

from connserver import Context, Object, Plugin, Ref, Reply, Result
from connserver.parts import part
from connserver.parts.board_rows import (
    LeaderboardRow,
    check_player,
    clamp_count,
    clamp_score,
    client_row,
    name_and_picture,
    window_around,
)
from connserver.parts.ordering import (
    Retained,
    Stamps,
    is_late,
    is_overtaken,
    profile_of,
    removal_of,
    resend_later,
    retain,
)
from connserver.parts.part import Part
from connserver.plugin.retention import Retention

FILTERS: Final = 16
MAX_PLACES: Final = 3000
MAX_NAMES_CHARS: Final = 64 * MAX_PLACES
"""The total length of all names and pictures. With these limits, the board fits into an object (1 MiB)."""
MAX_STALE_CHECKSUMS: Final = 100
"""A filter discards its checksums when it has this many more than the board has places."""


class LeaderboardRows(TypedDict):
    """The reply of `top` and `around`."""

    rows: list[LeaderboardRow]


class Leaderboard(Part):
    """A global leaderboard of the top players, with exact ranks.

    Example:

        best = Leaderboard(plugin, "best")

        @plugin.method("fish.catch")
        def catch(ctx: Context, me: Object) -> None:
            best.submit(ctx, ctx.user_name, ctx.random.randint(1, 500))  # never a number from the client

    New games use `Ranking`. Clients call `best.top` and `best.around` as on a `Ranking`, but get only `rows`.
    `around` returns none if the caller is not on the board.

    * `places`: the size of the board, at most 3,000.
    * `lowest`: whether lower scores rank higher. To change it, `clear` the board first.

    The stored kinds are `NAME-board`, `NAME-door` and `NAME-stamp`.
    """

    @part.kind("board", undo="skip", fixed=lambda self: {"lowest": self._lowest})
    class _Board(Retained):
        """The rows as parallel lists, which cost a tenth of a list of dicts. Ties go to the earlier score."""

        players: list[str] = []
        scores: list[int] = []
        shown: list[str] = []  # display names; a stored board can lack them
        pictures: list[str] = []
        times: list[float] = []  # each score's `sent_at`; a stored board can lack them

    @part.kind("door", undo="skip")
    class _Filter(Object):
        IS_BOOKKEEPING = True

        last: int | None = None  # the score of the last place, if the board is full
        places: int = 0  # the size of the board when `last` was learned
        checksums: list[int] | None = None
        is_fetching: bool = False
        cleared_at: float = 0.0  # when `last` was cleared

    def __init__(self, plugin: Plugin, name: str, *, places: int = 1000, lowest: bool = False) -> None:
        if not 1 <= places <= MAX_PLACES:
            raise ValueError(f"leaderboard {name}: `places` must be from 1 to {MAX_PLACES}, not {places}")
        self._places = places
        self._lowest = lowest
        super().__init__(plugin, name)
        self._stamps = Stamps(plugin, name)
        option = f"places of the leaderboard {name}"
        rows = f"{name}-board.players"
        plugin.retentions.append(Retention(option, places, "entries", rows, "score", "deletes {}"))

    # --- for the game ---

    def submit(
        self, ctx: Context, player: str, score: int, *, profile: Mapping[str, Any] | None = None
    ) -> None:
        """Submit a score, like `Ranking.submit`. Only each player's best score is kept.

        If the names and picture of an entry average more than 64 characters, a board of 3,000 places holds
        fewer entries.
        """
        check_player(player)
        shown, picture = name_and_picture(profile)
        score_filter = self._filter(ctx, _checksum(player))
        score = clamp_score(score)
        ctx.call(
            score_filter,
            self._filter_score,
            player=player,
            score=score,
            shown=shown,
            picture=picture,
            sent_at=ctx.now,
        )

    def remove(self, ctx: Context, player: str) -> None:
        """Remove a player from the board."""
        # Going through the filter keeps the removal from overtaking a score that was just submitted.
        ctx.call(self._filter(ctx, _checksum(player)), self._filter_removal, player=player, sent_at=ctx.now)

    def clear(self, ctx: Context) -> None:
        """Remove all players from the board."""
        ctx.call(self._board(ctx), self._remove_rows, player=None, sent_at=ctx.now)

    # --- on the user object ---

    @part.method("top")
    def _top(self, ctx: Context, me: Object, count: int = 10, after: int = 0) -> Reply[LeaderboardRows]:
        board = self._board(ctx)
        return ctx.call(board, self._read, player=None, after=max(0, after), count=clamp_count(count))

    @part.method("around")
    def _around(self, ctx: Context, me: Object, count: int = 3) -> Reply[LeaderboardRows]:
        return ctx.call(self._board(ctx), self._read, player=ctx.user_name, after=0, count=clamp_count(count))

    @part.hook("erase", "on_delete")
    def _erase(self, ctx: Context, user: str, temporary: bool) -> None:
        if not temporary:
            self.remove(ctx, user)

    @part.hook("export", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, Any]:
        return {"board": ctx.call(self._board(ctx), self._read, player=me.named, after=0, count=0)}

    @part.hook("profile-changed", "on_profile")
    def _on_profile_changed(self, ctx: Context, me: Object, profile: dict[str, Any]) -> None:
        shown, picture = name_and_picture(profile)
        if shown:
            score_filter = self._filter(ctx, _checksum(me.named))
            ctx.call(
                score_filter,
                self._filter_profile,
                player=me.named,
                shown=shown,
                picture=picture,
                sent_at=ctx.now,
            )

    # --- on a filter ---

    @part.internal("submit", create=True)
    def _filter_score(
        self,
        ctx: Context,
        me: _Filter,
        player: str,
        score: int,
        shown: str = "",
        picture: str = "",
        sent_at: float = 0.0,
    ) -> None:
        last = me.last if me.places == self._places else None
        if last is not None and self._sort_key(score) >= self._sort_key(last):
            return
        if not self._stamps.admits_score(ctx, sent_at, player):
            return
        self._ensure_checksums(ctx, me, player)  # a later fetch would miss this score while it is parked
        row: dict[str, Any] = {"player": player, "score": score, "shown": shown, "picture": picture}
        ctx.call(self._board(ctx), self._insert_score, then=self._store_cutoff, sent_at=sent_at, **row)
        if me.checksums is not None and _checksum(player) not in me.checksums:
            me.checksums.append(_checksum(player))
            if len(me.checksums) > self._places + MAX_STALE_CHECKSUMS and not me.is_fetching:
                me.checksums = None

    @part.internal("learn")
    def _store_cutoff(
        self,
        ctx: Context,
        me: _Filter,
        result: Result,
        player: str,
        score: int,
        shown: str = "",
        picture: str = "",
        sent_at: float = 0.0,
    ) -> None:
        if not result.ok:  # without a `then`, the score is parked if it fails again
            row: dict[str, Any] = {"player": player, "score": score, "shown": shown, "picture": picture}
            ctx.call(self._board(ctx), self._insert_score, sent_at=sent_at, **row)
            return
        if is_overtaken(ctx, sent_at, me.cleared_at):
            return  # the cutoff may be from before a removal
        # During a reload, the board's size can differ from the filter's. A stored call can lack `places`.
        answer: Any = result.value or {}
        me.last = answer.get("result")
        me.places = answer.get("places", self._places)

    @part.internal("forget", create=True)
    def _clear_cutoff(self, ctx: Context, me: _Filter) -> None:
        me.last = None
        me.cleared_at = ctx.now

    @part.internal("filter-removal", create=True)
    def _filter_removal(self, ctx: Context, me: _Filter, player: str, sent_at: float = 0.0) -> None:
        if not self._stamps.accept(ctx, sent_at, removal_of(player)):
            return
        if self._may_be_on_board(ctx, me, player):
            ctx.call(self._board(ctx), self._remove_rows, player=player, sent_at=sent_at)

    @part.internal("filter-profile", create=True)
    def _filter_profile(
        self, ctx: Context, me: _Filter, player: str, shown: str, picture: str, sent_at: float = 0.0
    ) -> None:
        if not self._stamps.accept(ctx, sent_at, profile_of(player)):
            return
        if self._may_be_on_board(ctx, me, player):
            ctx.call(
                self._board(ctx),
                self._set_profile,
                player=player,
                shown=shown,
                picture=picture,
                sent_at=sent_at,
            )

    def _may_be_on_board(self, ctx: Context, score_filter: _Filter, player: str) -> bool:
        """Look a player up in the filter's checksums, and start fetching them if it has none."""
        checksums = self._ensure_checksums(ctx, score_filter, player)
        return score_filter.is_fetching or _checksum(player) in checksums

    def _ensure_checksums(self, ctx: Context, score_filter: _Filter, player: str) -> list[int]:
        """Return the checksums of this player's filter, which are incomplete while it `is_fetching`."""
        if score_filter.checksums is None:
            score_filter.checksums = []
            score_filter.is_fetching = True
            self._fetch_checksums(ctx, score_filter, _checksum(player) % FILTERS)
        return score_filter.checksums

    @part.internal("fetch-checksums")
    def _fetch_checksums(self, ctx: Context, me: _Filter, door: int) -> None:
        ctx.call(self._board(ctx), self._list_checksums, then=self._store_checksums, door=door)

    @part.internal("learn-checksums")
    def _store_checksums(self, ctx: Context, me: _Filter, result: Result, door: int) -> None:
        if not result.ok:
            resend_later(ctx, self._fetch_checksums, door=door)
            return
        # Merge, because the answer lacks the players whose scores the filter has forwarded since it asked.
        me.checksums = sorted({*(me.checksums or ()), *result["result"]})
        me.is_fetching = False

    # --- on the board ---

    @part.internal("enter", create=True)
    def _insert_score(
        self,
        ctx: Context,
        me: _Board,
        player: str,
        score: int,
        shown: str = "",
        picture: str = "",
        sent_at: float = 0.0,
    ) -> dict[str, int | None]:
        """Insert a score. Returns the new cutoff as `result`, which is None unless the board is full."""
        players = me.players
        scores = me.scores
        old_index = players.index(player) if player in players else None
        is_better = old_index is None or self._sort_key(score) < self._sort_key(scores[old_index])
        if is_better and self._stamps.admits_score(ctx, sent_at, player):
            columns = self._columns(me)
            if old_index is not None:
                for column in columns:
                    del column[old_index]
            index = bisect_right(scores, self._sort_key(score), key=self._sort_key)
            for column, value in zip(columns, (player, score, shown, picture, sent_at), strict=True):
                column.insert(index, value)
            self._trim(me)
        last = scores[self._places - 1] if len(scores) >= self._places else None
        self._delete_if_empty(ctx, me)
        return {"result": last, "places": self._places}

    @part.internal("remove", create=True)
    def _remove_rows(self, ctx: Context, me: _Board, player: str | None, sent_at: float = 0.0) -> None:
        """Remove a player's row, or all rows, except those that were submitted later."""
        sent_at = sent_at or ctx.now  # an operator sends no time
        is_latest = self._stamps.accept(ctx, sent_at, removal_of(player))
        affects_board = player is None or player in me.players
        if is_latest and affects_board:
            columns = self._columns(me)
            newer = [index for index, time in enumerate(me.times) if is_overtaken(ctx, sent_at, time)]
            if player is None:
                for column in columns:
                    column[:] = [column[index] for index in newer]
            elif (index := me.players.index(player)) not in newer:
                for column in columns:
                    del column[index]
            if player is not None or is_late(ctx, sent_at):
                retain(ctx, me)
            elif me.kept_until:
                me.kept_until = 0.0  # any parked score is from before this `clear`
            for number in range(FILTERS):
                ctx.call(self._filter(ctx, number), self._clear_cutoff)
        self._delete_if_empty(ctx, me)

    @part.internal("set-profile", create=True)
    def _set_profile(
        self, ctx: Context, me: _Board, player: str, shown: str, picture: str, sent_at: float = 0.0
    ) -> None:
        """Replace the profile in a player's row, if the row has one."""
        is_latest = self._stamps.accept(ctx, sent_at, profile_of(player))
        if is_latest and player in me.players:
            index = me.players.index(player)
            has_profile = index < len(me.shown) and bool(me.shown[index])
            if has_profile:
                me.shown[index] = shown
                me.pictures[index] = picture
                self._trim(me)
        self._delete_if_empty(ctx, me)

    @part.internal("list-checksums", create=True)
    def _list_checksums(self, ctx: Context, me: _Board, door: int) -> list[int]:
        """Return the checksums of the board's players who belong to the filter with the number `door`."""
        checksums = [checksum for checksum in map(_checksum, me.players) if checksum % FILTERS == door]
        self._delete_if_empty(ctx, me)
        return checksums

    @part.internal("read", create=True)
    def _read(self, ctx: Context, me: _Board, player: str | None, after: int, count: int) -> LeaderboardRows:
        """Return `count` rows after a place, or on each side of a player."""
        players = me.players[: self._places]  # the board may have had more places
        if player is not None:
            if player in players:
                after, count = window_around(players.index(player), count)
            else:
                count = 0
        rows = [self._row(me, index) for index in range(after, min(after + count, len(players)))]
        self._delete_if_empty(ctx, me)
        return {"rows": rows}

    @staticmethod
    def _delete_if_empty(ctx: Context, board: _Board) -> None:
        """Delete an empty board, so that it does not prevent a change of `lowest`."""
        if not board.players and ctx.now >= board.kept_until:
            ctx.objects.delete(board)

    def _trim(self, board: _Board) -> None:
        """Drop the last rows until the board is within its limits."""
        columns = self._columns(board)
        for column in columns:
            del column[self._places :]
        while sum(map(len, (*board.players, *board.shown, *board.pictures))) > MAX_NAMES_CHARS:
            for column in columns:
                del column[-1]

    @staticmethod
    def _columns(board: _Board) -> tuple[list[Any], ...]:
        """Return the board's lists, padded to one item per player."""
        for column in (board.shown, board.pictures):
            column.extend([""] * (len(board.players) - len(column)))
        board.times.extend([0.0] * (len(board.players) - len(board.times)))
        return board.players, board.scores, board.shown, board.pictures, board.times

    @staticmethod
    def _row(board: _Board, index: int) -> LeaderboardRow:
        profile = (board.shown[index], board.pictures[index]) if index < len(board.shown) else ("", "")
        return client_row(index, board.players[index], board.scores[index], *profile)

    def _sort_key(self, score: int) -> int:
        return score if self._lowest else -score

    def _board(self, ctx: Context) -> Ref[_Board]:
        return ctx.objects.named(self._Board, self.name)

    def _filter(self, ctx: Context, number: int) -> Ref[_Filter]:
        return ctx.objects.named(self._Filter, f"{self.name}-{number % FILTERS}")


def _checksum(player: str) -> int:
    return crc32(player.encode())
