"""The boards of a `Ranking`: one for each season, from its first score until it is deleted.

A board finds rows by their key, which the player's standing supplies (see `ranking`). Its `epoch` counts how
often it was cleared; it rejects a score whose standing belongs to an earlier epoch.

The standings of earlier releases forgot a row when the next season began. On a board from such a release (one
that is not `tracked`), a row whose key is unknown is found by scanning the pages.

The timer "end" takes the board of a season through these stages (see `_end_season`):

1. *Open*: scores count. After the season, the board waits for `GRACE_S` or, if that is longer, for the
   *review*, in which cheaters can be removed. With prizes, it also waits for scores that have failed.
2. *Closed*: no further score counts, and the prizes are paid in batches.
3. *Expired*: the following season has ended too, so the pages and then the board are deleted.

A board that outlasts the following season, because its prizes still wait, is *overdue*.

A `season` is the Unix time at which it began. An argument named `place` is a row's key; only in `Award` is it
a rank. `order` defines keys, *cancelled* keys and *strays*, and `parts.ordering` defines `sent_at`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NotRequired, Protocol, TypedDict

from connserver import Context, Plugin, Ref, Refused, Result
from connserver.limits import LARGEST_INTEGER
from connserver.parts import part
from connserver.parts.board_rows import LeaderboardRow, window_around
from connserver.parts.lost_timers import TimerOwner
from connserver.parts.ordering import Retained, Stamps, is_late, is_overtaken, profile_of, retain
from connserver.parts.part import Part
from connserver.parts.ranking.order import Key, Page, PagedOrder, Root
from connserver.parts.ranking.seasons import Seasons

GRACE_S: Final = 60.0
"""How long after the end of a season the scores that are still in flight count."""
BATCH_SIZE: Final = 100
"""The number of prizes paid, or pages deleted, in one transaction."""
SCAN_PAGES: Final = 10
"""The number of pages that one transaction scans for a name."""
PAUSE_AFTER_PAGES: Final = 100
"""A scan continues from a timer after this many pages, because a chain of calls would block the worker."""
UNKNOWN_EPOCH: Final = -1
"""Marks a key of which only the name is known."""
REVIEW_POLL_INTERVAL_S: Final = 3600.0
"""How often a board under review checks whether a reload has shortened the review."""
CHECK_INTERVAL_S: Final = 10.0
"""The time between two searches for failed scores."""
CLEAN_CHECKS: Final = 2
"""Prizes wait until `CLEAN_CHECKS` searches in a row have found no failed score. A single search
would miss a score that is on its way from its standing to the board."""


class RankingRows(TypedDict):
    """The reply of `top` and `around`. For a player without a score, `around` has only `rows`."""

    rows: list[LeaderboardRow]
    players: NotRequired[int]
    ends: NotRequired[float]
    prizes_at: NotRequired[float]
    prizes_wait: NotRequired[bool]


class Award(Protocol):
    """Sends a winner their prize, from a handler on the board."""

    def __call__(self, ctx: Context, season: float, player: str, place: int, score: int) -> None: ...


class Boards(Part):
    """The handlers that run on a board: they change and read its rows, and end its season."""

    type_name = "Ranking"

    @part.kind("page", undo="skip")
    class _Page(Page):
        pass

    @part.kind("ranking", undo="skip", fixed=lambda self: {"lowest": self._lowest, "season": self._seasons})
    class Board(Root, TimerOwner, Retained):
        season: float = 0.0  # when it began; 0 without seasons
        epoch: int = 0
        paid: int = -1  # the number of rows whose prizes were sent; -1 until the first is
        prizes: int = -1  # the number of rows that get a prize; set when the first is sent
        unused: list[Ref[Page]] = []  # pages to delete
        tracked: bool = False  # whether every row is known to its player's standing
        cleared_at: float = 0.0  # when the last `clear` was sent
        is_restoring: bool = False  # whether `unused` may have rows that overtook that `clear`
        clean_checks: int = 0  # see `CLEAN_CHECKS`
        has_failed_scores: bool = False  # according to the last search

        def is_closed(self) -> bool:
            """Whether the payment of prizes has begun, so that no further score counts."""
            return self.paid >= 0

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        lowest: bool,
        seasons: Seasons | None,
        winners: int,
        review_s: float,
        award: Award,
        start_over: Callable[..., None],
        forget_scores: Callable[[Context, float, int], None],
        score_steps: Callable[[], Mapping[Callable[..., Any], str]],
        has_sums: bool,
    ) -> None:
        self._lowest = lowest
        self._seasons = seasons
        self._winners = winners
        self._review_s = review_s
        self._award = award
        self._start_over = start_over
        """Takes a board and a player, and has the standing submit a score again in the board's epoch."""
        self._forget_scores = forget_scores
        """Takes a season and its new epoch, and has all standings forget their scores of earlier epochs."""
        self._score_steps = score_steps
        """Returns the handlers that take a score to `move`, each with the argument that dates it."""
        self._has_sums = has_sums
        self.stamps = Stamps(plugin, name)
        super().__init__(plugin, name)

    def season(self, ctx: Context, *, previous: bool = False, at: float = 0.0) -> float:
        """Return when the current or the previous season began, as of now or `at`, or 0 without seasons."""
        if self._seasons is None:
            return 0.0
        at = min(at or ctx.now, ctx.now)
        return self._seasons.previous_start(at) if previous else self._seasons.start(at)

    def board(self, ctx: Context, season: float) -> Ref[Board]:
        """Return a reference to the board of the season that began at the time `season`."""
        return ctx.objects.named(self.Board, f"{self.name} {season:.0f}" if season else self.name)

    def _order(self, ctx: Context, board: Board) -> PagedOrder:
        return PagedOrder(ctx, board, self._Page, lowest=self._lowest)

    # --- rows ---

    @part.internal("move", create=True)
    def move(
        self,
        ctx: Context,
        me: Board,
        season: float,
        epoch: int,
        former: Key | None,
        place: Key,
        score: int,
        shown: str,
        picture: str,
        given: int = 0,
        sent_at: float = 0.0,
        has_then: bool = True,
    ) -> int:
        """Move a player's row from the key `former` to the key `place`, and return the board's epoch.

        The moves and removals of a row have the same result in any order. `score` is the player's total, and
        `given` the score that was submitted. `has_then` occurs only in stored calls.
        """
        player = place[2]
        was_just_created = not me.season
        if was_just_created and season < self.season(ctx, previous=True):
            ctx.objects.delete(me)  # the board has expired, and a new one would pay prizes again
            return epoch
        if epoch != me.epoch:  # the board was cleared, so the total may include scores that no longer count
            if not has_then:  # otherwise `Ranking._on_moved` starts over
                submitted = {"given": given, "shown": shown, "picture": picture, "sent_at": sent_at}
                self._start_over(ctx, me, player, season=season, epoch=epoch, **submitted)
            return me.epoch
        order = self._order(ctx, me)
        if me.is_closed():
            # The score is too late. Its former row goes only if a later move or a removal has overtaken it.
            if former is None:
                return epoch
            if order.is_cancelled(place) or order.strays([former]):
                self._remove_row(ctx, me, former)
            return epoch
        self.stamps.refresh_profile(ctx, sent_at, player)
        if self._is_blank(me):
            me.tracked = True  # it has no rows from an earlier release
            me.timer_level = int(ctx.level)
        if self._seasons is not None and not me.season:
            me.season = season
            self.set_timers(ctx, me)
        if former is not None:
            order.remove(former)
        order.insert(place, score, shown, picture)
        return epoch

    @part.internal("drop", create=True)
    def drop(
        self, ctx: Context, me: Board, epoch: int, place: Key, scan: int = 0, erase: bool = False
    ) -> None:
        """Remove a player's row. For the arguments, see `_resolve_key`."""
        order = self._order(ctx, me)
        key = self._resolve_key(ctx, me, self.drop, epoch, place, scan, erase=erase)
        player = place[2]
        if key is not None:
            was_found = self._remove_row(ctx, me, key)
            # A move that has not arrived leaves the player's former row behind. An erasure cannot wait for
            # that move, and a closed board ignores it, so both search for that row by name.
            has_missed_move = me.is_closed() and not was_found
            must_search = erase or has_missed_move
            if must_search and order.may_have_strays(player):
                ctx.call(
                    me,
                    self.drop,
                    missing_ok=True,
                    epoch=UNKNOWN_EPOCH,
                    place=key,
                    scan=LARGEST_INTEGER,
                    erase=True,
                )
        if not me.tracked:
            order.replace_stale_keys(player)
        self._delete_if_blank(ctx, me)

    @part.internal("erase-overdue")
    def erase_if_overdue(self, ctx: Context, me: Board, player: str, before: float) -> None:
        """Erase a player from a board that is older than the season `before`, because its prizes wait."""
        if 0 < me.season < before:
            self.drop(ctx, me, UNKNOWN_EPOCH, [0, 0.0, player], scan=LARGEST_INTEGER, erase=True)

    def _remove_row(self, ctx: Context, board: Board, key: Key) -> bool:
        """Remove or cancel a row, and return whether it was there."""
        order = self._order(ctx, board)
        index = order.index(key)
        order.remove(key)
        retain(ctx, board)
        if index is None:
            return False
        is_between_batches = board.paid < board.prizes
        if is_between_batches and index < board.paid:
            # The unpaid rows move up, and the next batch must not skip the first of them.
            board.paid -= 1
            board.prizes -= 1
        return True

    @part.internal("set-profile", create=True)
    def set_profile(
        self,
        ctx: Context,
        me: Board,
        epoch: int,
        place: Key,
        scan: int,
        shown: str,
        picture: str,
        sent_at: float = 0.0,
    ) -> None:
        """Replace the profile in a player's row. For the other arguments, see `_resolve_key`."""
        key = self._resolve_key(
            ctx, me, self.set_profile, epoch, place, scan, shown=shown, picture=picture, sent_at=sent_at
        )
        if key is not None:
            player = key[2]
            is_latest = self.stamps.accept(ctx, sent_at, profile_of(player))
            if is_latest:
                self._order(ctx, me).set_profile(key, shown, picture)
        self._delete_if_blank(ctx, me)

    def _resolve_key(
        self,
        ctx: Context,
        board: Board,
        handler: Callable[..., None],
        epoch: int,
        place: Key,
        scan: int,
        **arguments: Any,
    ) -> Key | None:
        """Return the key of a player's row: `place` if it is of this epoch, or else what a scan finds.

        `scan` is the number of pages, from the top, that may have the row. They are scanned from the last to
        the first, so that a page that is deleted meanwhile hides none. If pages remain, `handler` is called
        again for them, and this call returns None.
        """
        if epoch == board.epoch:
            return place
        player = place[2]
        order = self._order(ctx, board)
        is_overdue = 0 < board.season < self.season(ctx, previous=True)  # standings keep only two seasons
        are_keys_known = board.tracked and not is_overdue and not order.may_have_strays(player)
        if are_keys_known:
            return None  # the standing would have sent the key of any row
        stop = min(scan, len(board.pages))
        # A batch starts at a multiple of SCAN_PAGES, so the scan meets each multiple of PAUSE_AFTER_PAGES.
        start = max(0, stop - 1) // SCAN_PAGES * SCAN_PAGES
        key = order.search(player, range(start, stop))
        if key is not None or start == 0:
            return key
        arguments |= {"epoch": epoch, "place": place, "scan": start}
        if start % PAUSE_AFTER_PAGES == 0:
            ctx.timer(f"scan-{ctx.random.getrandbits(64):x}").set(handler, after_s=0, **arguments)
        else:
            ctx.call(board, handler, **arguments)
        return None

    @part.internal("read", create=True)
    def read(self, ctx: Context, me: Board, after: int, count: int, place: Key | None = None) -> RankingRows:
        """Return `count` rows after the first `after`, or on each side of the row with the key `place`."""
        order = self._order(ctx, me)
        reply: RankingRows = {"rows": [], "players": len(order)}
        if self._seasons is not None:
            reply["ends"] = self._seasons.end(ctx.now)
        if self._winners and me.season and not me.is_closed():
            reply["prizes_at"] = self._prize_time(me)
            if me.has_failed_scores:
                reply["prizes_wait"] = True
        if place is None:
            reply["rows"] = order.rows(after, count)
        elif (index := order.index(place)) is not None:
            reply["rows"] = order.rows(*window_around(index, count))
        self._delete_if_blank(ctx, me)
        return reply

    @part.internal("find-season", create=True)
    def _find_season(self, ctx: Context, me: Board, previous: bool) -> dict[str, Any]:
        """Tell the command line which board to read. It calls this on the board without a season."""
        self.check_season(previous=previous)
        self._delete_if_blank(ctx, me)
        return {"board": self.board(ctx, self.season(ctx, previous=previous)).named}

    def check_season(self, *, previous: bool) -> None:
        """Raise `Refused` unless players can be removed from this season."""
        if previous and self._seasons is None:
            raise Refused("no_seasons", f"the ranking {self.name} has no seasons")

    @staticmethod
    def _is_blank(board: Board) -> bool:
        return not (board.season or board.epoch or board.pages or board.unused)

    def _delete_if_blank(self, ctx: Context, board: Board) -> None:
        """Delete a board that holds nothing, such as one that exists only because it was called."""
        # A late move must still find its key cancelled. For `kept_until`, see `retain`.
        if self._is_blank(board) and not board.cancelled and ctx.now >= board.kept_until:
            ctx.objects.delete(board)

    # --- the end of a season ---

    def set_timers(self, ctx: Context, board: Board) -> None:
        """Schedule the end of a board's season, and the deletion of its unused pages."""
        # A board that has paid without storing `prizes` would pay again if `winners` was raised since.
        has_paid_in_earlier_release = board.is_closed() and board.prizes < 0
        if self._seasons is not None and board.season and not has_paid_in_earlier_release:
            due = self._seasons.end(board.season) + GRACE_S - self._search_lead_s(board)
            ctx.timer("end").set(self._end_season, at=due)
        if board.unused:
            ctx.timer("sweep").set(self._sweep, after_s=0)

    @property
    def awaits_scores(self) -> bool:
        """Whether a season stays open until its failed scores have run."""
        return self._winners > 0

    @part.internal("end")
    def _end_season(self, ctx: Context, me: Board) -> None:
        """Wait for the review and failed scores, pay the prizes, and delete the board a season later."""
        timer = ctx.timer("end")
        expires = self._expiry_time(me)
        if not me.is_closed():
            due = self._prize_time(me) - self._search_lead_s(me)
            if ctx.now < due:
                timer.set(self._end_season, at=min(due, ctx.now + REVIEW_POLL_INTERVAL_S))
                return
            if self.awaits_scores and me.clean_checks < CLEAN_CHECKS:
                self._search_failed_scores(ctx, me)
                timer.set(self._end_season, after_s=REVIEW_POLL_INTERVAL_S)  # a recovery can lose the search
                return
        if me.prizes < 0:
            # A stored board can lack `prizes`. If it has paid and the board expires, nothing is owed.
            if me.is_closed() and ctx.now >= expires:
                me.prizes = 0
            else:
                me.prizes = min(self._winners, len(self._order(ctx, me)))
            me.paid = max(0, me.paid)  # this closes the board
        if me.paid < me.prizes:
            self._pay_batch(ctx, me)
            timer.set(self._end_season, after_s=0)
        elif ctx.now < expires:
            timer.set(self._end_season, at=expires)
        else:
            self._discard_rows(ctx, me)

    def _search_failed_scores(self, ctx: Context, board: Board) -> None:
        """Search for the failed calls that carry a score of this season. `_on_checked` gets their number."""
        assert self._seasons is not None
        steps = {**self._score_steps(), self.move: "season"}
        end = self._seasons.end(board.season)
        ctx._find_failed_calls(
            steps, board.season, end, then=self._on_checked, clean_checks=board.clean_checks
        )

    def _search_lead_s(self, board: Board) -> float:
        """Return how long before the prizes the next search is due, so that they are paid on time."""
        if not self.awaits_scores:
            return 0.0
        return (CLEAN_CHECKS - board.clean_checks) * CHECK_INTERVAL_S

    @part.internal("scores-checked")
    def _on_checked(self, ctx: Context, me: Board, result: Result, clean_checks: int) -> None:
        """Count a search for failed scores. `clean_checks` is the board's count when the search began."""
        has_failed_scores = not result.ok or result["failed"] > 0
        if has_failed_scores and not me.has_failed_scores:
            text = "prizes wait for scores that have failed; see `cs-cluster parked list`"
            ctx.log.warning(text, ranking=self.name, season=me.season)
        had_failed_scores = me.has_failed_scores
        me.has_failed_scores = has_failed_scores
        me.clean_checks = 0 if has_failed_scores else clean_checks + 1
        # After a failure the prizes are behind schedule, so `_end_season` would search again without a pause.
        if has_failed_scores or had_failed_scores:
            ctx.timer("end").set(self._end_season, after_s=CHECK_INTERVAL_S)
        else:
            self._end_season(ctx, me)

    def _pay_batch(self, ctx: Context, board: Board) -> None:
        """Pay the next winners, or first remove the former rows that abandoned moves have left among them."""
        order = self._order(ctx, board)
        count = min(BATCH_SIZE, board.prizes - board.paid)
        if strays := order.strays(order.keys(board.paid, count)):
            for key in strays:
                order.remove(key)
            return
        for row in order.rows(board.paid, count):
            self._award(ctx, board.season, row["name"], row["place"], row["score"])
        board.paid += BATCH_SIZE  # after the last batch, it can exceed `prizes`

    def _prize_time(self, board: Board) -> float:
        """Return when the prizes are due, unless failed scores delay them."""
        assert self._seasons is not None
        review_end = self._seasons.end(board.season) + max(GRACE_S, self._review_s)
        return min(review_end, self._expiry_time(board))

    def _expiry_time(self, board: Board) -> float:
        """Return when the following season ends, and this board is no longer the previous one."""
        assert self._seasons is not None
        return self._seasons.end(self._seasons.end(board.season))

    @part.internal("clear", create=True)
    def clear(self, ctx: Context, me: Board, sent_at: float = 0.0) -> None:
        """Remove all rows, and start a new epoch."""
        has_missed_season = is_late(ctx, sent_at) and self.season(ctx, at=sent_at) < self.season(ctx)
        if me.is_closed() or has_missed_season:
            ctx.log.warning("a ranking was not cleared, because its season has ended", ranking=self.name)
            self._delete_if_blank(ctx, me)
            return
        if is_overtaken(ctx, sent_at, me.cleared_at):
            return
        me.epoch += 1
        me.cleared_at = sent_at
        if not self._has_sums:  # a sum changes with each score, and includes those from before the clear
            # If this call was parked, scores that were sent after it are on the board, and must survive.
            me.is_restoring = is_late(ctx, sent_at)
            self._forget_scores(ctx, me.season, me.epoch)
        self._discard_rows(ctx, me)

    def _discard_rows(self, ctx: Context, board: Board) -> None:
        """Empty the board at once, and leave the deletion of its pages to `_sweep`."""
        board.unused = [*board.unused, *board.pages]
        board.pages = []
        board.counts = []
        board.firsts = []
        board.cancelled = []
        self._sweep(ctx, board)

    @part.internal("sweep")
    def _sweep(self, ctx: Context, me: Board) -> None:
        """Delete unused pages in batches, and finally the board itself if its season is over."""
        pages_to_delete = BATCH_SIZE
        if me.is_restoring and me.unused and not me.is_closed():
            has_rows_left = self._restore_rows(ctx, me)
            pages_to_delete = 0 if has_rows_left else 1  # a page is deleted only after its rows are restored
        for page in me.unused[:pages_to_delete]:
            ctx.objects.delete(page)
        me.unused = me.unused[pages_to_delete:]
        if me.unused:
            ctx.timer("sweep").set(self._sweep, after_s=0)
        elif me.is_closed() and ctx.now >= self._expiry_time(me):  # the sweep of a `clear` can be late
            ctx.objects.delete(me)

    def _restore_rows(self, ctx: Context, board: Board) -> bool:
        """Submit the first unused page's newer rows again, in batches. Returns whether any remain."""
        page = ctx.objects.get(board.unused[0], self._Page)
        assert page is not None
        newer = [offset for offset, time in enumerate(page.times) if time > board.cleared_at]
        for offset in newer[:BATCH_SIZE]:
            self._start_over(
                ctx,
                board,
                page.players[offset],
                season=board.season,
                epoch=UNKNOWN_EPOCH,
                given=page.scores[offset],
                shown=page.shown[offset],
                picture=page.pictures[offset],
                sent_at=page.times[offset],
            )
            page.times[offset] = 0.0  # so that the next batch skips this row
        return len(newer) > BATCH_SIZE
