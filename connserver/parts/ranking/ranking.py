"""The `Ranking` part, and the handlers that keep each player's scores and prizes.

Each player has a *standing*, an object in any partition that holds their scores of two seasons. The standing
knows the keys of the player's rows, so a board (see `boards`) needs no index of names, and only a score
that changes the standing reaches it. Everything else that concerns one player also passes through the
standing.

A late score replaces no newer score or profile, and undoes no later removal. After its season's end, a late
`remove` still applies to that season, and a late `clear` only logs a warning.

Invariant: a prize stays in the winner's standing until its handler has succeeded or refused it, or
it is listed as discarded.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from math import inf, nextafter
from typing import Any, Final, Literal, TypedDict

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.limits import LARGEST_INTEGER
from connserver.parts import part
from connserver.parts.board_rows import check_player, clamp_count, clamp_score, name_and_picture
from connserver.parts.lost_timers import restart_lost_timers
from connserver.parts.ordering import Retained, is_late, is_overtaken, profile_of, removal_of, retain
from connserver.parts.part import Part
from connserver.parts.ranking.boards import SCAN_PAGES, UNKNOWN_EPOCH, Boards, RankingRows
from connserver.parts.ranking.order import Key, sort_key
from connserver.parts.ranking.seasons import Seasons
from connserver.parts.schedules import Schedule, period_s
from connserver.plugin.source_lines import source_of
from connserver.protocol.introspection import parameters_of
from connserver.protocol.names import TEMPORARY_GUEST_PREFIX

ALL_PRIZES: Final = "all"
"""In place of a prize's ID, this restarts the timers of all unpaid prizes."""
MIN_RETRY_DELAY_S: Final = 60.0
MAX_RETRY_DELAY_S: Final = 3600.0
"""The delay before a failed prize is sent again doubles from the first to the longest."""


class Entry(TypedDict):
    """A player's score in one season."""

    season: float
    epoch: int
    score: int
    time: float


class Prize(TypedDict):
    """A prize that is not paid yet."""

    place: int
    score: int
    in_flight: bool


def _check_prize(ranking: str, prize: Callable[..., Any]) -> None:
    """Report a parameter for which `Ranking._send_prize` has no argument."""
    for parameter in list(parameters_of(prize).values())[2:]:
        is_required = parameter.default is parameter.empty and parameter.kind is not parameter.VAR_KEYWORD
        if is_required and parameter.name not in ("place", "score", "player", "prize_id", "failures"):
            source_of(prize).report(
                f"ranking {ranking}: a prize has no `{parameter.name}`; write (ctx, me, place, score)"
            )


class Ranking(Part):
    """A leaderboard that ranks every player, with optional seasons and prizes.

    Example:

        @plugin.internal
        def win(ctx: Context, me: Object, place: int, score: int) -> None:
            ctx.tell(me, "week.won", place=place)

        monday = Schedule("monday 00:00", "Europe/Berlin")
        week = Ranking(plugin, "week", keep="sum", season=monday, prize=win, winners=10)

        @plugin.method("fish.catch", rate_hz=0.1)
        def catch(ctx: Context, me: Object) -> None:
            week.submit(ctx, me.named, ctx.random.randint(1, 500))  # never a number from the client

    Clients call `week.top` (`count`, `after`, and `previous` for the previous season) and `week.around`
    (`count` rows on each side of the caller). Both return `rows`, a list of `{place, name, score}`, and
    `players`, the number of ranked players. With seasons, they also return `ends` in Unix seconds, and
    `prizes_at` while the season has prizes to pay, with `prizes_wait` while failed scores delay them. If
    `submit` was given a profile, the row also contains `shown` (the display name) and `picture`.

    * `keep`: whether a player's best score, latest score or sum is ranked.
    * `lowest`: whether lower scores rank higher. It cannot change while scores are stored.
    * `season`: the schedule on which a new season starts with an empty board.
    * `prize`: an internal method that runs for each of the top `winners` players after the season has ended.
      It takes `place` and `score`.
    * `review_s`: how long prizes wait after the end of a season, so that cheaters can be removed first. They
      always wait for at least a minute.
    * `former_season`, `switch_on`: these [change the schedule](seasons.md#the-schedule-of-a-ranking).

    A row under a login name [follows that user](seasons.md#deleted-and-renamed-players).

    The stored kinds are `NAME-ranking`, `NAME-page`, `NAME-standing` and `NAME-stamp`.
    """

    @part.kind("standing", undo="skip")
    class _Standing(Retained):
        season: float = 0.0  # the last season in which the player has scored
        epoch: int = 0  # that of the season's board, as far as this standing knows
        score: int | None = None  # None while the player has no row in `season`
        time: float = 0.0  # when `score` was reached; part of the row's key
        sent_at: float = 0.0  # when `score` was submitted
        previous: Entry | None = None  # of the season before `season`
        previous_sent_at: float = 0.0
        prizes: dict[str, Prize] = {}  # by season
        awarded: str = ""  # the season of the last prize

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
        review_s: float = 0.0,
        former_season: Schedule | None = None,
        switch_on: str = "",
    ) -> None:
        if keep not in ("best", "latest", "sum"):
            raise ValueError(f"ranking {name}: `keep` must be 'best', 'latest' or 'sum', not {keep!r}")
        if prize is not None and season is None:
            raise ValueError(f"ranking {name}: a `prize` is paid at the end of a season: add `season`")
        if season is None and (review_s or former_season or switch_on):
            raise ValueError(f"ranking {name}: `review_s`, `former_season` and `switch_on` need a `season`")
        if season is not None and not 0 <= review_s < period_s(season):
            raise ValueError(
                f"ranking {name}: `review_s` must be at least 0 and less than a season "
                f"({period_s(season):.0f} s), not {review_s}"
            )
        if prize is not None:
            _check_prize(name, prize)
            plugin.user_callbacks.append(prize)
        self._keep = keep
        self._lowest = lowest
        self._prize = prize
        seasons = None if season is None else Seasons(name, season, former_season, switch_on)
        winners = 0 if prize is None else max(0, winners)
        self._boards = Boards(
            plugin,
            name,
            lowest=lowest,
            seasons=seasons,
            winners=winners,
            review_s=review_s,
            award=self._award,
            start_over=self._request_start_over,
            forget_scores=self._forget_scores,
            score_steps=lambda: {self._add_score: "sent_at", self._start_over: "season"},
            has_sums=keep == "sum",
        )
        self._stamps = self._boards.stamps
        super().__init__(plugin, name)
        restart_lost_timers(plugin, name, self._boards.Board, self._restart_timers)

    def _restart_timers(self, ctx: Context, board: Boards.Board) -> None:
        self._boards.set_timers(ctx, board)
        if self._prize is not None:
            ctx.each(self._Standing, self._send_prize, prize_id=ALL_PRIZES, failures=0)

    # --- for the game ---

    def submit(
        self, ctx: Context, player: str, score: int, *, profile: Mapping[str, Any] | None = None
    ) -> None:
        """Submit a score.

        * `player`: a name of up to 256 characters, such as `member.name` or the name of a team. A `prize`
          needs the login name.
        * `profile`: the display name and picture, such as `member.profile`.
        """
        check_player(player)
        if self._prize is not None and isinstance(player, Ref):
            raise TypeError(
                f"ranking {self.name}: a prize needs the login name; submit `me.named`, not a Ref"
            )
        shown, picture = name_and_picture(profile)
        standing = self._standing(ctx, player)
        score = clamp_score(score)
        ctx.call(standing, self._add_score, score=score, shown=shown, picture=picture, sent_at=ctx.now)

    def top(
        self,
        ctx: Context,
        *,
        then: Callable[..., Any] | None = None,
        count: int = 10,
        after: int = 0,
        previous: bool = False,
    ) -> Reply:
        """Read the board from a handler. The `result` of `then` is what clients get from `NAME.top`."""
        board = self._boards.board(ctx, self._boards.season(ctx, previous=previous))
        return ctx.call(board, self._boards.read, then=then, after=after, count=count)

    def remove(self, ctx: Context, player: str, *, previous: bool = False) -> None:
        """Remove a player from the current or the `previous` season.

        If its prizes are not paid yet (see `review_s`), the players below move up and receive them.
        """
        self._boards.check_season(previous=previous)
        ctx.call(self._standing(ctx, player), self._remove_player, previous=previous, sent_at=ctx.now)

    def clear(self, ctx: Context) -> None:
        """Remove all players from the current season."""
        ctx.call(self._boards.board(ctx, self._boards.season(ctx)), self._boards.clear, sent_at=ctx.now)

    # --- on the user object ---

    @part.method("top")
    def _top(
        self, ctx: Context, me: Object, count: int = 10, after: int = 0, previous: bool = False
    ) -> Reply[RankingRows]:
        return self.top(ctx, count=clamp_count(count), after=max(0, after), previous=previous)

    @part.method("around")
    def _around(self, ctx: Context, me: Object, count: int = 3) -> Reply[RankingRows]:
        standing = self._standing(ctx, ctx.user_name)
        season = self._boards.season(ctx)
        return ctx.call(
            standing, self._locate, season=season, then=self._on_located, count=clamp_count(count)
        )

    @part.internal("located")
    def _on_located(
        self, ctx: Context, me: Object, result: Result, season: float, count: int
    ) -> Reply[RankingRows] | Result | RankingRows:
        if not result.ok:
            return result
        if result.value is None:
            return {"rows": []}
        return ctx.call(
            self._boards.board(ctx, season), self._boards.read, after=0, count=count, place=result["result"]
        )

    @part.hook("erase", "on_delete")
    def _erase(self, ctx: Context, user: str, temporary: bool) -> None:
        if not temporary:
            ctx.call(self._standing(ctx, user), self._remove_player, erase=True, sent_at=ctx.now)

    @part.hook("export", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, Any]:
        return {"standing": ctx.call(self._standing(ctx, me.named), self._describe)}

    @part.hook("profile-changed", "on_profile")
    def _on_profile_changed(self, ctx: Context, me: Object, profile: dict[str, Any]) -> None:
        shown, picture = name_and_picture(profile)
        if shown:
            ctx.call(
                self._standing(ctx, me.named),
                self._update_profile,
                shown=shown,
                picture=picture,
                sent_at=ctx.now,
            )

    # --- scores, on a standing ---

    @part.internal("reach", create=True)
    def _add_score(
        self, ctx: Context, me: _Standing, score: int, shown: str, picture: str, sent_at: float = 0.0
    ) -> None:
        with self._season_of_score(ctx, me, sent_at) as season:
            if self._stamps.admits_score(ctx, sent_at, me.named, season):
                self._count_score(ctx, me, season, score, shown, picture, sent_at)
            else:
                self._delete_if_unused(ctx, me)

    @contextmanager
    def _season_of_score(self, ctx: Context, me: _Standing, sent_at: float) -> Iterator[float]:
        """Yield the season for which a score counts. A standing that has left it is rewound meanwhile."""
        # Only a season with prizes waits for late scores. Otherwise they count when they arrive.
        counts_at = sent_at if self._boards.awaits_scores else ctx.now
        season = self._boards.season(ctx, at=counts_at)
        if season >= me.season:
            yield season
        elif season == self._boards.season(ctx, previous=True, at=me.season):
            # For example, Sunday's score was parked, and the player has scored again on Monday.
            with self._rewound(me, season):
                yield season
        else:  # the standing has forgotten that season, or the clock was set back
            yield self._boards.season(ctx)

    @contextmanager
    def _rewound(self, me: _Standing, season: float) -> Iterator[None]:
        """Make a standing's previous season its current one, and store the result as `previous` again."""
        current = me.season, me.epoch, me.score, me.time, me.sent_at
        entry = self._entry(me, season)
        self._begin_season(me, season)
        if entry is not None:
            me.epoch = entry["epoch"]
            me.score = entry["score"]
            me.time = entry["time"]
        me.sent_at = me.previous_sent_at
        me.previous = None
        yield
        me.previous = self._entry(me, season)
        me.previous_sent_at = me.sent_at
        me.season, me.epoch, me.score, me.time, me.sent_at = current

    @staticmethod
    def _begin_season(standing: _Standing, season: float) -> None:
        standing.season = season
        standing.epoch = 0
        standing.score = None
        standing.time = 0.0

    def _count_score(
        self, ctx: Context, me: _Standing, season: float, score: int, shown: str, picture: str, sent_at: float
    ) -> None:
        if self._keep == "latest" and is_overtaken(ctx, sent_at, me.sent_at):
            return
        if me.season != season:
            me.previous = self._entry(me, self._boards.season(ctx, previous=True, at=season))
            me.previous_sent_at = me.sent_at
            self._begin_season(me, season)
        if self._keep == "latest":
            me.sent_at = sent_at
        former = self._key(me, season)
        total = self._combine(me.score, score)
        if total == me.score:
            return
        me.score = total
        if season:
            # The times of a player's keys ascend within a season, by which its board recognizes a former row.
            me.time = max(ctx.now, nextafter(me.time, inf))
        else:
            me.time = ctx.now
        me.sent_at = sent_at
        ctx.call(
            self._boards.board(ctx, season),
            self._boards.move,
            has_then=False,  # without a `then`, a move that fails is parked
            sent_at=sent_at,
            season=season,
            epoch=me.epoch,
            former=former,
            place=self._key(me, season),
            score=total,
            given=score,
            shown=shown,
            picture=picture,
        )

    def _combine(self, old: int | None, new: int) -> int:
        if old is None or self._keep == "latest":
            return new
        if self._keep == "sum":
            return clamp_score(old + new)
        return min(old, new) if self._lowest else max(old, new)

    @part.internal("moved")
    def _on_moved(
        self,
        ctx: Context,
        me: _Standing,
        result: Result,
        season: float,
        epoch: int,
        given: int,
        shown: str,
        picture: str,
        former: Key | None,
        place: Key,
        score: int,
        sent_at: float = 0.0,
    ) -> None:
        """Stored moves can name this as their `then`."""
        if not result.ok:
            board = self._boards.board(ctx, season)
            row: dict[str, Any] = {"place": place, "score": score, "shown": shown, "picture": picture}
            ctx.call(board, self._boards.move, season=season, epoch=epoch, former=former, **row)
        elif result["result"] != epoch:
            self._start_over(
                ctx=ctx,
                me=me,
                season=season,
                epoch=epoch,
                new_epoch=result["result"],
                given=given,
                shown=shown,
                picture=picture,
                sent_at=sent_at,
            )

    def _request_start_over(self, ctx: Context, board: Boards.Board, player: str, **arguments: Any) -> None:
        arguments |= {"new_epoch": board.epoch, "cleared_at": board.cleared_at}
        ctx.call(self._standing(ctx, player), self._start_over, missing_ok=True, **arguments)

    @part.internal("start-over")
    def _start_over(
        self,
        ctx: Context,
        me: _Standing,
        season: float,
        epoch: int,
        new_epoch: int,
        given: int,
        shown: str,
        picture: str,
        sent_at: float,
        cleared_at: float = 0.0,
    ) -> None:
        """Submit a score again that a `clear` has kept off the board, unless it is the older of the two."""
        self._stamps.accept(ctx, cleared_at, removal_of(None))
        with self._season_of_score(ctx, me, season):
            if season != me.season:
                return
            predates_clear = me.epoch == epoch or me.epoch < new_epoch
            if predates_clear:  # otherwise another score has already started over
                if epoch == UNKNOWN_EPOCH:  # a restored row knows only when its score has arrived
                    sent_at = min(sent_at, me.sent_at)
                retain(ctx, me)
                me.epoch = new_epoch
                me.score = None
                me.sent_at = 0.0
            self._add_score(ctx, me, given, shown, picture, sent_at)

    def _forget_scores(self, ctx: Context, season: float, epoch: int) -> None:
        ctx.each(self._Standing, self._forget_score, season=season, epoch=epoch)

    @part.internal("forget-score")
    def _forget_score(self, ctx: Context, me: _Standing, season: float, epoch: int) -> None:
        """Forget a cleared score, which would keep the scores that do not beat it from reaching the board."""
        if me.season == season and me.epoch < epoch and me.score is not None:
            me.score = None
            retain(ctx, me)

    @part.internal("locate", create=True)
    def _locate(self, ctx: Context, me: _Standing, season: float) -> Key | None:
        """Return the key of the player's row in this season, if there is one."""
        self._delete_if_unused(ctx, me)
        return self._key(me, season)

    @part.internal("describe")
    def _describe(self, ctx: Context, me: _Standing) -> dict[str, Any]:
        return {
            "scores": [
                {"season": entry["season"], "score": entry["score"], "reached_at": entry["time"]}
                for entry in self._entries(me)
            ],
            "unpaid_prizes": [
                {"season": float(season), "place": prize["place"], "score": prize["score"]}
                for season, prize in me.prizes.items()
            ],
        }

    @part.internal("update-profile", create=True)
    def _update_profile(
        self, ctx: Context, me: _Standing, shown: str, picture: str, sent_at: float = 0.0
    ) -> None:
        is_latest = self._stamps.accept(ctx, sent_at, profile_of(me.named))
        if not is_latest:
            self._delete_if_unused(ctx, me)
            return
        for season in self._stored_seasons(ctx):
            may_have_forgotten_row = me.season > season
            if self._entry(me, season) is not None or may_have_forgotten_row:
                row = self._row_address(ctx, me, season)
                ctx.call(
                    self._boards.board(ctx, season),
                    self._boards.set_profile,
                    shown=shown,
                    picture=picture,
                    sent_at=sent_at,
                    **row,
                )
        self._delete_if_unused(ctx, me)

    @part.internal("leave", create=True)
    def _remove_player(
        self, ctx: Context, me: _Standing, previous: bool = False, erase: bool = False, sent_at: float = 0.0
    ) -> None:
        """Remove the player from one season or, with `erase`, delete everything about them."""
        intended = self._boards.season(ctx, previous=previous, at=sent_at)
        removal = removal_of(me.named, intended if previous else 0.0)
        self._stamps.accept(ctx, sent_at or ctx.now, removal)  # an operator sends no time
        if is_late(ctx, sent_at):
            retain(ctx, me)
        if erase:
            self._erase_standing(ctx, me)
            return
        has_newer_score = me.season == intended and is_overtaken(ctx, sent_at, me.sent_at)
        keeps_row = has_newer_score and self._keep != "sum"  # a sum includes the scores that must go
        if intended in self._stored_seasons(ctx) and not keeps_row:
            self._drop_row(ctx, me, intended, erase=False)
        self._delete_if_unused(ctx, me)

    def _erase_standing(self, ctx: Context, standing: _Standing) -> None:
        for season in self._stored_seasons(ctx):
            self._drop_row(ctx, standing, season, erase=True)
        if standing.season and self._boards.awaits_scores:
            oldest = self._boards.season(ctx, previous=True)
            ctx.each(self._boards.Board, self._boards.erase_if_overdue, player=standing.named, before=oldest)
        for prize_id in standing.prizes:
            ctx.timer(f"prize-{prize_id}").cancel()
        ctx.objects.delete(standing)

    def _drop_row(self, ctx: Context, standing: _Standing, season: float, *, erase: bool) -> None:
        row = self._row_address(ctx, standing, season)
        if erase and not standing.season:
            # Most deleted users are guests who never scored, so the scan must be short. It is for those
            # whose standing an earlier release deleted when they were removed from the next season.
            row["scan"] = min(row["scan"], SCAN_PAGES)
        ctx.call(self._boards.board(ctx, season), self._boards.drop, erase=erase, **row)
        if standing.season == season:
            standing.score = None
        elif standing.previous is not None and standing.previous["season"] == season:
            standing.previous = None

    def _row_address(self, ctx: Context, standing: _Standing, season: float) -> dict[str, Any]:
        """Return the arguments with which a season's board finds the player's row (see `Boards.drop`)."""
        entry = self._entry(standing, season)
        if entry is not None:
            return {"epoch": entry["epoch"], "place": self._key(standing, season), "scan": 0}
        # Earlier releases forgot a row when the player scored in the next season, or was removed from it.
        is_past = season < self._boards.season(ctx)
        would_know_row = 0 < standing.season <= season
        may_have_forgotten = is_past and not would_know_row
        scan = LARGEST_INTEGER if may_have_forgotten else 0
        return {"epoch": UNKNOWN_EPOCH, "place": [0, 0.0, standing.named], "scan": scan}

    # --- prizes ---

    def _award(self, ctx: Context, season: float, player: str, place: int, score: int) -> None:
        standing = self._standing(ctx, player)
        ctx.call(standing, self._owe_prize, prize_id=f"{season:.0f}", place=place, score=score)

    @part.internal("given")
    def _on_paid_by_board(
        self, ctx: Context, me: Object, result: Result, player: str, place: int, score: int
    ) -> None:
        """The `then` of a stored prize that a board has sent directly to its winner."""
        if self._must_retry(ctx, result, player, place):
            timer = ctx.timer(f"prize-{place}")
            timer.set(self._award_again, after_s=MAX_RETRY_DELAY_S, player=player, place=place, score=score)

    @part.internal("award-again")
    def _award_again(self, ctx: Context, me: Object, player: str, place: int, score: int) -> None:
        assert isinstance(me, self._boards.Board)
        self._award(ctx, me.season, player, place, score)

    @part.internal("owe-prize", create=True)
    def _owe_prize(self, ctx: Context, me: _Standing, prize_id: str, place: int, score: int) -> None:
        if me.awarded == prize_id:
            return  # the player has a second row, whose removal is parked
        me.awarded = prize_id
        me.prizes[prize_id] = Prize(place=place, score=score, in_flight=False)
        # Sending is a separate transaction, because it fails if the handler's parameters do not fit.
        ctx.call(me, self._send_prize, missing_ok=True, prize_id=prize_id, failures=0)

    @part.internal("try-prize")
    def _try_prize(self, ctx: Context, me: _Standing, prize_id: str, failures: int) -> None:
        """The handler of retry timers. Stored timers have this name."""
        self._send_prize(ctx, me, prize_id, failures)

    @part.internal("send-prize")
    def _send_prize(self, ctx: Context, me: _Standing, prize_id: str, failures: int) -> None:
        if prize_id == ALL_PRIZES:
            for unpaid in me.prizes:
                self._retry_later(ctx, unpaid, failures)
            return
        ctx.timer(f"prize-{prize_id}").cancel()
        prize = me.prizes.get(prize_id)
        if prize is None or prize["in_flight"]:
            return  # a timer and a call can both ask for it
        if self._prize is None:  # a reload has removed the option
            del me.prizes[prize_id]
            return
        prize["in_flight"] = True
        ctx.call(
            ctx.objects.user(me.named),
            self._prize,
            then=self._settle_prize,
            player=me.named,
            place=prize["place"],
            score=prize["score"],
            prize_id=prize_id,
            failures=failures,
        )

    @part.internal("settle-prize")
    def _settle_prize(
        self,
        ctx: Context,
        me: _Standing,
        result: Result,
        player: str,
        place: int,
        score: int,
        prize_id: str,
        failures: int,
    ) -> None:
        """Receive the outcome of a prize. It declares all arguments, so the game's handler need not."""
        is_owed = False
        if prize_id in me.prizes:  # unless the winner was erased meanwhile
            is_owed = self._must_retry(ctx, result, player, place)
            if result.error == "not_found" and not player.startswith(TEMPORARY_GUEST_PREFIX):
                ctx.call(me, self._list_unpaid, missing_ok=True, place=place, score=score)
        if is_owed:
            me.prizes[prize_id]["in_flight"] = False
            self._retry_later(ctx, prize_id, failures, (result.retry_after_ms or 0) / 1000)
        else:
            me.prizes.pop(prize_id, None)
            self._delete_if_unused(ctx, me)

    @part.internal("unpaid-prize")
    def _list_unpaid(self, ctx: Context, me: _Standing, place: int, score: int) -> None:
        """List a prize as discarded, by a refusal that nothing awaits."""
        raise Refused("no_user", "no user has this winner's name; submit scores under the login name")

    def _retry_later(self, ctx: Context, prize_id: str, failures: int, at_least_s: float = 0.0) -> None:
        backoff_s = min(MIN_RETRY_DELAY_S * 2 ** min(failures, 10), MAX_RETRY_DELAY_S)
        delay_s = max(at_least_s, backoff_s)
        timer = ctx.timer(f"prize-{prize_id}")
        timer.set(self._try_prize, after_s=delay_s, prize_id=prize_id, failures=failures + 1)

    @staticmethod
    def _must_retry(ctx: Context, result: Result, player: str, place: int) -> bool:
        """Return whether a prize is still owed, and log why it was not paid."""
        if result.error in ("", "not_found"):  # the name can be that of a team or a deleted user
            return False
        is_owed = result.error != "refused" or result.retry_after_ms is not None
        ctx.log.error("a prize was not paid", player=player, place=place, reason=result.reason, retry=is_owed)
        return is_owed

    # --- standings ---

    def _stored_seasons(self, ctx: Context) -> list[float]:
        return sorted({self._boards.season(ctx), self._boards.season(ctx, previous=True)})

    @staticmethod
    def _entries(standing: _Standing) -> list[Entry]:
        entries = [] if standing.previous is None else [standing.previous]
        if standing.score is not None:
            current = Entry(
                season=standing.season, epoch=standing.epoch, score=standing.score, time=standing.time
            )
            entries.append(current)
        return entries

    def _entry(self, standing: _Standing, season: float) -> Entry | None:
        return next((entry for entry in self._entries(standing) if entry["season"] == season), None)

    def _key(self, standing: _Standing, season: float) -> Key | None:
        entry = self._entry(standing, season)
        if entry is None:
            return None
        return sort_key(entry["score"], entry["time"], standing.named, lowest=self._lowest)

    @staticmethod
    def _delete_if_unused(ctx: Context, standing: _Standing) -> None:
        """Delete an empty standing, unless it has a `season`, which shows that a scan may be needed."""
        if standing.score is not None or standing.season or standing.prizes:
            return
        if ctx.now >= standing.kept_until:
            ctx.objects.delete(standing)

    def _standing(self, ctx: Context, player: str) -> Ref[_Standing]:
        return ctx.objects.named(self._Standing, player)
