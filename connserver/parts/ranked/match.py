"""`RankedMatch`: the room in which a rated match is played.

Each player takes their seat once, and the match starts when all have. A late join can create an ended room
again, but never fills it.

* A *record* is the object that holds a player's rating and current search (see `record`).
* A *seat* is *settled* with one of three outcomes: "finished" and "forfeit" are rated, and "aborted" is not.
* A disconnected player is *away*, and forfeits after `MatchRules.away_s`.
* After a long outage, players are *excused* until they return. If an excused player misses the deadline, the
  match is aborted instead.

`places` is empty unless the match has started. A team's place is 0 while it plays, so `places.count(0)` is
both the number of teams that still play and the last free place.

Invariant: a seat is settled once, in the transaction that sends its outcome to the player's record.
"""

from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf, isfinite, remainder
from typing import Any, ClassVar, Final, Literal, TypedDict

from connserver import Context, Member, Object, Ref, Refused, Result, RoomObject, shared
from connserver.parts.board_rows import name_and_picture
from connserver.parts.ranked.ratings import RatingModel, Skill, places_of
from connserver.parts.ranked.record import digest

START_TIMEOUT_S: Final = 15.0
CLOSE_DELAY_S: Final = 10.0
PROBE_INTERVAL_S: Final = 60.0
"""How often a record checks its room, which an operator or a recovery can delete."""
LONG_OUTAGE_S: Final = 120.0
"""The downtime from which players are excused."""
RETURN_S: Final = 20.0
"""After an outage, a player who still appears to be connected after this long has returned."""
FORMER_DOWNTIME_ORIGIN: Final = 1e11
"""A stored match can count its downtime from this value."""
MAX_SEPARATE_FORFEITS: Final = 16
"""More teams that forfeit at the same instant are rated together, to stay within a handler's time limit."""


class Seat(TypedDict):
    """A player of a match, with their skill at its start."""

    record: Ref[Object]
    search: str
    team: int
    mu: float
    sigma: float


class Rated(TypedDict):
    """What a match changes for one player. `profile` is for the leaderboard."""

    place: int
    change: float
    sigma: float
    profile: dict[str, str]


@dataclass(frozen=True, slots=True)
class MatchRules:
    """What a room needs from its `Ranked`. `begin` and `settle` are internal methods of a player's record."""

    teams: int
    away_s: float
    model: RatingModel
    begin: Callable[..., None]
    settle: Callable[..., None]
    offer_rematch: Callable[[Context, str, list[tuple[Member, Seat]]], None]


class RankedMatch(RoomObject):
    """The base class of the room in which the matches of a `Ranked` are played.

    Example:

        ranked = Ranked(plugin, "ranked", teams=4)

        @ranked.room("race")
        class Race(RankedMatch):
            laps: list[int] = shared([0, 0, 0, 0])

            def on_start(self, ctx: Context) -> None:
                ctx.timer("flag").set(self.wave_flag, after_s=5)

            def wave_flag(self, ctx: Context) -> None:
                self.finish(ctx, scores=self.laps)

    Set the game up in `on_start`, when `teams` is complete. Lifecycle handlers need not call `super()`.
    """

    RULES: ClassVar[MatchRules]
    DOWNTIME_FIELD = "ranked_downtime"

    phase: Literal["starting", "playing", "over"] = shared("starting")
    """How far the match is."""
    queue: str = shared("")
    """The queue in which the players were matched."""
    teams: dict[str, int] = shared({})
    """Each player's team, counted from 0, by member key. The numbers are drawn at random. From `on_start` on,
    the keys are ordered by team, and at random within one."""
    away: dict[str, float] = shared({}, deadline=True)
    """When each disconnected player forfeits, in Unix seconds, by member key."""
    places: list[int] = shared([])
    """Each team's place, counted from 1. It is 0 while the team is playing."""
    ranked_seats: dict[str, Seat] = {}  # by member key
    ranked_unsettled: dict[str, dict[str, str]] = {}  # member key → profile, until their outcome is sent
    ranked_leavers: dict[str, str] = {}  # member key → user, if they left before the start
    ranked_owes_end: bool = False  # whether `end_match` has yet to succeed
    ranked_forfeits: list[str] = []  # member keys
    ranked_excused: list[str] = []  # the players who have not returned from a long outage
    ranked_downtime: float = 0.0  # seconds, since the last check that found nobody away, or excused them

    # --- for the game ---

    def finish(
        self, ctx: Context, *, winner: int | None = None, scores: Sequence[float] | None = None
    ) -> None:
        """End the match and rate its players. The room closes ten seconds later.

        Pass the number of the team that is the `winner`, or `scores` with one number per team, of which the
        highest wins. With neither, the match is a draw. Eliminated teams keep their places. Does nothing if
        the match is over, and raises `Refused` with the code `not_started` before its start.
        """
        self._require_start(ctx)
        if self.phase == "over":
            return
        teams = range(len(self.places))
        if winner is not None and (winner not in teams or scores is not None):
            raise ValueError(f"finish: pass `scores` or a `winner` from 0 to {teams[-1]}, not {winner!r}")
        if scores is None:
            scores = [team == winner for team in teams]
        if not isinstance(scores, Sequence) or len(scores) != len(teams) or not all(map(isfinite, scores)):
            raise ValueError(
                f"finish: `scores` must list a number for each of {len(teams)} teams: {scores!r}"
            )
        self._forfeit_absent(ctx)
        self._rate_remaining(ctx, scores)

    def eliminate(self, ctx: Context, team: int, *tied: int) -> None:
        """Give a team the last free place, and rate its players, who can then stay or leave.

        Pass several teams if they share the place. The match ends when at most one team remains. Teams that
        already have a place are ignored.
        """
        self._require_start(ctx)
        if not all(number in range(len(self.places)) for number in (team, *tied)):
            raise ValueError(
                f"eliminate: teams are numbered from 0 to {len(self.places) - 1}, not {[team, *tied]}"
            )
        losers = {number for number in (team, *tied) if not self.places[number]}
        if self.phase == "playing" and losers:
            teams_ahead = self.places.count(0) - len(losers)
            self.places = self._places_with(losers, teams_ahead + 1)
            if self.places.count(0) < 2:
                self.finish(ctx)
            self._check_attendance_soon(ctx)  # rates them, once for all eliminations of this handler

    def end_match(self, ctx: Context) -> None:
        """Called once after the match has got its `places`, also by forfeit. Override it to pay rewards."""

    # --- the start ---

    def _await_players(self, ctx: Context) -> None:
        # All phases share this timer, so each deadline replaces the last: start, forfeits and closing.
        ctx.timer("ranked").set(self._close_match, after_s=START_TIMEOUT_S, requeue=True)

    def _require_start(self, ctx: Context, member: Member | None = None) -> None:
        """Raise `Refused` before the start.

        This also runs before each method that a client calls, with the caller as `member`. Such a call proves
        that an excused player has returned.
        """
        if self.phase == "starting":
            raise Refused("not_started", "the match has not started yet")
        if member is None:
            return
        if self.phase == "playing" and self.away and ctx._is_paused(self):
            # Staff, or the first player to return, must not beat an opponent who cannot come.
            raise Refused("paused", "the match waits for its players to return from maintenance")
        if member.key in self.ranked_excused:
            self.ranked_excused.remove(member.key)

    def _take_seat(self, ctx: Context, user: Ref[Object], seat: Seat, players: int, queue: str) -> bool:
        """Seat a player, and start the match once it has `players` seats. Return whether they got one.

        `Ranked._call_room` calls this method and `_check_attendance` by their names.
        """
        member = ctx.room().member(user)
        if member is not None:
            key: str | None = member.key
        else:  # a player who has already left still gets the seat, so that the forfeit is rated
            keys_of_leavers = {leaver: key for key, leaver in self.ranked_leavers.items()}
            key = keys_of_leavers.get(user)
        if key is None or self.phase != "starting":
            return False
        self.queue = queue
        self.teams[key] = seat["team"]
        self.ranked_seats[key] = seat
        if member is not None:
            self.ranked_unsettled[key] = _board_profile(member)
        self._rate_early_leavers(ctx)
        is_complete = len(self.ranked_seats) == players
        if is_complete and self.ranked_leavers:
            self._close_match(ctx, requeue=True)
        elif is_complete:
            # Players arrive in an order that depends on their partitions, and games take turns in this one.
            self.teams = dict(
                sorted(self.teams.items(), key=lambda item: (item[1], digest(self.named, item[0])))
            )
            # No requeueing from here on, or an `on_start` that fails would match the same players forever.
            ctx.timer("ranked").set(self._close_match, after_s=START_TIMEOUT_S)
            with suppress(Refused):  # nobody is connected, or a drain has begun, so the start times out
                ctx.room().start()
        return True

    def _rate_early_leavers(self, ctx: Context) -> None:
        """Rate the seated players who have left before the start, and give them the last place.

        Each counts as the loser of a duel with an equal, because the other seats may never be taken.
        """
        for key in self.ranked_leavers:
            seat = self.ranked_seats.get(key)
            if seat is None or key not in self.ranked_unsettled:
                continue
            team = [(seat["mu"], seat["sigma"])]
            _, losers = self.RULES.model.rate([team, team], [1, 2])
            change, sigma = losers[0]
            self._settle_seat(ctx, key, "forfeit", self.RULES.teams, change, sigma)

    def _begin_match(self, ctx: Context) -> bool:
        """Start playing, and tell the players' records.

        Returns whether to skip the game's `on_start`, because it is late and the match was aborted.
        """
        if self.phase == "starting":
            self.phase = "playing"
            self.places = [0] * len(self._lineup())
            for key in self.ranked_seats:
                self._call_record(ctx, key, self.RULES.begin)
            ctx.timer("ranked").cancel()
            online = {member.key for member in ctx.room().members() if member.online}
            if self.ranked_seats.keys() - online:
                self._check_attendance_soon(ctx)
        return not self.places  # it is empty unless the match has started

    # --- forfeits ---

    def _note_leave(self, ctx: Context, member: Member) -> bool:
        """Have a player who leaves rated.

        Returns whether to skip the game's `on_leave`. Before the start, that handler could close the room
        without a rating.
        """
        if self.phase == "starting" and member.online and member.key not in self.ranked_leavers:
            self.ranked_leavers[member.key] = member.user
            self.ranked_unsettled[member.key] = _board_profile(member)
            ctx.call(self, self._rate_early_leavers, missing_ok=True)
        self._check_attendance_soon(ctx)
        return not self.places

    def _note_return(self, ctx: Context, member: Member) -> None:
        if self.phase == "playing":
            self._excuse_outage(ctx)
            self.ranked_excused = [key for key in self.ranked_excused if key != member.key]
            self._check_attendance_soon(ctx)

    def _excuse_outage(self, ctx: Context) -> None:
        """After a long outage, excuse the players: their absence aborts the match, without a forfeit.

        The server adds each outage to `ranked_downtime`, because that is the `DOWNTIME_FIELD`.
        """
        # The remainder removes the origin from a value that has it, and leaves any other value as it is.
        downtime_s = remainder(self.ranked_downtime, FORMER_DOWNTIME_ORIGIN)
        if downtime_s >= LONG_OUTAGE_S:
            self.ranked_excused = list(self.ranked_unsettled)
            ctx.timer("ranked-return").set(self._end_excuses, after_s=RETURN_S)
        elif self.away:
            return  # maintenance arrives in pieces, which must add up
        self.ranked_downtime = 0.0

    def _end_excuses(self, ctx: Context) -> None:
        """Stop excusing the players who are connected `RETURN_S` after an outage."""
        self.ranked_excused = [key for key in self.ranked_excused if key in self.away]

    def _check_attendance_soon(self, ctx: Context, member: Member | None = None) -> None:
        # Closing a room also runs `on_leave`, which is no forfeit. That room is gone before this call runs.
        if self.phase == "playing":
            ctx.call(self, self._check_attendance, missing_ok=True)

    def _check_attendance(self, ctx: Context, search: str = "") -> bool:
        """Rate eliminations and due forfeits, and return whether `search` has a seat here."""
        if self.phase == "playing":
            self._forfeit_absent(ctx)
            next_deadline = min(self.away.values(), default=inf)
            if self.places.count(0) < 2:
                self._rate_remaining(ctx, [0] * len(self.places))
            elif next_deadline <= ctx.now:
                # A player has missed the deadline without forfeiting, and so is excused. Abort the match.
                self._close_match(ctx)
            elif self.away:
                ctx.timer("ranked").set(self._check_attendance, at=next_deadline)
            else:
                ctx.timer("ranked").cancel()
        elif search:  # a record's probe, which also replaces a timer that an earlier release has lost
            delay_s = CLOSE_DELAY_S if self.places else START_TIMEOUT_S
            ctx.timer("ranked").set(self._close_match, after_s=delay_s, requeue=True)
        return any(seat["search"] == search for seat in self.ranked_seats.values())

    def _forfeit_absent(self, ctx: Context) -> None:
        """Update `away`, and rate and remove the players who have left or have missed their deadline."""
        self._rate_placed(ctx)  # first, because an eliminated player may leave
        self._excuse_outage(ctx)
        members = {member.key: member for member in ctx.room().members()}
        absent: dict[int, list[str]] = {}  # the member keys of those who forfeit now, by team
        for key in list(self.ranked_unsettled):
            member = members.get(key)
            if member is not None and member.online:
                self.away.pop(key, None)
                self.ranked_unsettled[key] = _board_profile(member)
                continue
            if member is not None and key not in self.away:
                self.away[key] = ctx.now + self.RULES.away_s
                continue
            # A disconnected player keeps the deadline when the session expires, as it can in an outage.
            has_left = key not in self.away
            is_overdue = ctx.now >= self.away.get(key, inf) and key not in self.ranked_excused
            if has_left or is_overdue:
                absent.setdefault(self.ranked_seats[key]["team"], []).append(key)
            else:  # the clock may have been set back during an upgrade, when empty rooms do not pause
                self.away[key] = min(self.away[key], ctx.now + self.RULES.away_s)
        # A player who forfeits is rated as if their team had come last, even if their teammates play on.
        last_free_place = self.places.count(0)
        rated_together = [[team] for team in absent]
        if len(absent) > MAX_SEPARATE_FORFEITS:
            rated_together = [list(absent)]
        for teams in rated_together:
            keys = [key for team in teams for key in absent[team]]
            self._rate_players(ctx, keys, self._places_with(teams, last_free_place), "forfeit")
            self.ranked_forfeits += keys
        emptied_teams = absent.keys() - self._remaining_teams()
        self.places = self._places_with(emptied_teams, last_free_place)
        for key in self.ranked_forfeits:
            if key in members:
                ctx.room().leave(members[key].user)

    # --- the result ---

    def _places_with(self, teams: Container[int], place: int) -> list[int]:
        """Return a copy of `places` in which these teams have this place."""
        return [place if team in teams else former for team, former in enumerate(self.places)]

    def _rate_remaining(self, ctx: Context, scores: Sequence[float]) -> None:
        """End the match: place the teams that still play by `scores`, rate them, and offer a rematch."""
        # Eliminated teams rank below the others whatever their scores, and keep the places that they have.
        places = places_of([-inf if self.places[team] else score for team, score in enumerate(scores)])
        self.phase = "over"
        self.places = [self.places[team] or place for team, place in enumerate(places)]
        self._rate_placed(ctx)
        overrides_end_match = type(self).end_match is not RankedMatch.end_match
        if overrides_end_match:
            self._request_end(ctx)
        seats = self.ranked_seats
        present = [(member, seats[member.key]) for member in ctx.room().members() if member.key in seats]
        room_kind = self.named.partition(":")[0]
        is_draining = ctx._drain_refusal(room_kind) is not None
        if len(present) == len(seats) and not self.ranked_forfeits and not is_draining:
            self.RULES.offer_rematch(ctx, self.queue, present)
        ctx.timer("ranked").set(self._close_match, after_s=CLOSE_DELAY_S)

    def _request_end(self, ctx: Context) -> None:
        """Run the game's `end_match` in its own transaction, whose failure cannot roll back the ratings."""
        self.ranked_owes_end = True
        ctx.call(self, self._run_end_match, then=self._note_end)

    def _run_end_match(self, ctx: Context) -> None:
        """Call the game's `end_match` if it is still owed.

        If it fails, closing the room repeats it. The call has a `then` so that it is not parked, because a
        parked call would find no members.
        """
        if self.ranked_owes_end:
            self.ranked_owes_end = False
            self.end_match(ctx)

    def _note_end(self, ctx: Context, result: Result) -> None:
        """Treat a refusal by `end_match` as final. Any other failure leaves it owed."""
        if result.error == "refused":
            self.ranked_owes_end = False

    def _rate_placed(self, ctx: Context) -> None:
        """Rate the unsettled players whose teams have a place."""
        if keys := [key for key in self.ranked_unsettled if self.places[self.ranked_seats[key]["team"]]]:
            self._rate_players(ctx, keys, self.places, "finished")

    def _rate_players(self, ctx: Context, keys: list[str], places: list[int], outcome: str) -> None:
        """Rate these members as if the match had ended with `places`, in which 0 (still playing) is best."""
        lineup = self._lineup()
        changes = self.RULES.model.rate(self._skills(), places)
        for key in keys:
            team = self.ranked_seats[key]["team"]
            change, sigma = changes[team][lineup[team].index(key)]
            self._settle_seat(ctx, key, outcome, places[team], change, sigma)

    def _settle_seat(
        self, ctx: Context, key: str, outcome: str, place: int, change: float, sigma: float
    ) -> None:
        profile = self.ranked_unsettled.pop(key)
        rated = Rated(place=place, change=change, sigma=sigma, profile=profile)
        self.away.pop(key, None)
        self._call_record(ctx, key, self.RULES.settle, outcome=outcome, rated=rated)

    def _close_match(self, ctx: Context, requeue: bool = False) -> None:
        self._release_unrated(ctx, requeue)
        ctx.room().close()

    def _release_unrated(self, ctx: Context, requeue: bool = False) -> None:
        """Settle the remaining seats as aborted. `requeue` asks their records to search again."""
        self._run_end_match(ctx)
        for key in self.ranked_seats:
            if key in self.ranked_unsettled:
                self._call_record(ctx, key, self.RULES.settle, outcome="aborted", requeue=requeue)
        self.phase = "over"
        self.ranked_unsettled = {}

    def _call_record(self, ctx: Context, key: str, handler: Callable[..., None], **arguments: Any) -> None:
        seat = self.ranked_seats[key]
        ctx.call(seat["record"], handler, missing_ok=True, search=seat["search"], **arguments)

    def _ignore_result(self, ctx: Context, result: Result) -> None:
        """Only stored calls name this as their `then`."""

    def _remaining_teams(self) -> set[int]:
        return {self.ranked_seats[key]["team"] for key in self.ranked_unsettled}

    def _lineup(self) -> list[list[str]]:
        """Return the member keys of each team."""
        teams: dict[int, list[str]] = {}
        for key, seat in self.ranked_seats.items():
            teams.setdefault(seat["team"], []).append(key)
        return [teams[team] for team in sorted(teams)]

    def _skills(self) -> list[list[Skill]]:
        seats = self.ranked_seats
        return [[(seats[key]["mu"], seats[key]["sigma"]) for key in team] for team in self._lineup()]


MATCH_HOOKS: Final[dict[str, Callable[..., bool | None]]] = {
    "on_create": RankedMatch._await_players,
    "on_start": RankedMatch._begin_match,
    "on_join": RankedMatch._note_return,
    "on_back": RankedMatch._note_return,
    "on_lost": RankedMatch._check_attendance_soon,
    "on_leave": RankedMatch._note_leave,
    "on_end": RankedMatch._release_unrated,
}
"""What runs before each of the game's lifecycle handlers. Returning True skips the game's handler.

Each must be idempotent; see `run_before`.
"""


def _board_profile(member: Member) -> dict[str, str]:
    name, picture = name_and_picture(member.profile)
    return {"name": name, "picture": picture}
