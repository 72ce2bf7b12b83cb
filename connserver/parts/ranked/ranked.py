"""The `Ranked` part, whose handlers take a player's record through a search.

Invariant: a record has at most one search, from the request until the match is rated. Every message about it
carries its ID, so one that arrives late or twice changes nothing. Only a late rating still counts, once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Annotated, Any, Final, TypeVar

from connserver import Bounds, Context, Member, Object, Plugin, Ref, Refused, Reply, Result, RoomObject
from connserver.limits import ROOM_NAME_CHARS
from connserver.parts import part
from connserver.parts.blocks import Blocks
from connserver.parts.lost_timers import restart_lost_timers
from connserver.parts.part import Part
from connserver.parts.ranked.avoidance import MAX_AVOIDED
from connserver.parts.ranked.match import MATCH_HOOKS, PROBE_INTERVAL_S, MatchRules, RankedMatch, Rated, Seat
from connserver.parts.ranked.queues import QueueOptions, Queues
from connserver.parts.ranked.ratings import RatingModel
from connserver.parts.ranked.record import (
    Entrant,
    Pairing,
    RankedStatus,
    Record,
    begin_search,
    digest,
    player_id,
    status_of,
)
from connserver.parts.ranked.rematches import Rematches, RematchRules
from connserver.parts.ranked.room_hooks import client_methods, run_before
from connserver.parts.ranking import Ranking
from connserver.plugin.declarations import as_names

M = TypeVar("M", bound=type[RankedMatch])
R = TypeVar("R", bound=type[RoomObject])
RoomName = Annotated[str, Bounds(max_length=ROOM_NAME_CHARS)]

MAX_TEAM_SIZE: Final = 16
MAX_PLAYERS: Final = 100
MAX_ABANDONED: Final = 32
MAX_MATCH_VALUE: Final = 1e300
"""The sum of a team's values must not overflow."""


class Ranked(Part):
    """Skill ratings, a leaderboard, and matchmaking by rating or any other number.

    Example:

        ranked = Ranked(plugin, "ranked")

        @ranked.room("duel")
        class Duel(RankedMatch):
            @method("duel.shoot")
            def shoot(self, ctx: Context, member: Member) -> None:
                self.finish(ctx, winner=self.teams[member.key])

    Clients call `ranked.search`, `ranked.cancel` and `ranked.status`, and receive `ranked.changed`.

    * `teams`, `team_size`: a match has up to 16 players per team and 100 in all.
    * `queues`: the names of separate queues that share the ratings, such as regions.
    * `match_by`: a function `(ctx, me)` that returns the
      [number to match by](../ranked.md#matching-by-level). The default is the rating.
    * `window`, `widen_per_s`, `max_window`: the difference in that number that a player or party accepts at
      first, its growth per second of waiting, and its limit.
    * `max_gap`: the largest difference between any two players of a match, including those of one party.
    * `away_s`: how long a player can be disconnected from a match without forfeiting it.
    * `board`: the `Ranking` that lists the ratings, with `keep="latest"`. The default is one with this
      part's name, which clients read with `ranked.top` and `ranked.around`.
    * `min_matches`: how many matches a player needs to appear on the board.
    * `blocks`, `max_blocks`: the plugin's `Blocks`, to
      [keep blocked players apart](../ranked.md#blocked-players), and how many of each player's newest blocks
      count, up to 100.
    * `rematches`: how many rated rematches can follow a match. Above 0, clients can call `ranked.rematch`.

    The stored kinds are `NAME-rating`, `NAME-queue`, `NAME-ticket`, `NAME-offer` and those of the board.
    """

    @part.kind("rating", index=["player"], undo="skip")
    class _Record(Record):
        pass

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        teams: int = 2,
        team_size: int = 1,
        queues: Iterable[str] = ("default",),
        match_by: Callable[[Context, Any], float] | None = None,
        window: float = 100.0,
        widen_per_s: float = 10.0,
        max_window: float | None = None,
        max_gap: float | None = None,
        away_s: float = 30.0,
        board: Ranking | None = None,
        min_matches: int = 1,
        blocks: Blocks | None = None,
        max_blocks: int = 20,
        rematches: int = 0,
    ) -> None:
        names = as_names(queues)
        max_window = inf if max_window is None else max_window
        if not (type(team_size) is int and 1 <= team_size <= MAX_TEAM_SIZE):
            raise ValueError(
                f"ranked {name}: `team_size` must be from 1 to {MAX_TEAM_SIZE}, not {team_size!r}"
            )
        if not (type(teams) is int and 2 <= teams <= MAX_PLAYERS // team_size):
            raise ValueError(
                f"ranked {name}: `teams` must be from 2 to {MAX_PLAYERS // team_size}, not {teams!r}"
            )
        if not names or not all(names):
            raise ValueError(f"ranked {name}: `queues` must list one or more names, such as ['eu', 'us']")
        if not 0 <= window <= max_window:
            raise ValueError(f"ranked {name}: `window` must be from 0 to `max_window`, not {window}")
        if max_gap is not None and not max_gap >= 0:
            raise ValueError(f"ranked {name}: `max_gap` must be at least 0, not {max_gap}")
        if match_by is not None and not callable(match_by):
            raise ValueError(f"ranked {name}: `match_by` must be a function: lambda ctx, me: me.level")
        if not (0 <= widen_per_s < inf and 1 <= away_s < inf):
            raise ValueError(f"ranked {name}: `widen_per_s` must be at least 0, and `away_s` at least 1")
        if board is not None and not (isinstance(board, Ranking) and board._keep == "latest"):
            raise ValueError(
                f"ranked {name}: ratings can fall, so `board` must be a Ranking with keep='latest'"
            )
        if blocks is not None and not (isinstance(blocks, Blocks) and blocks.plugin is plugin):
            raise ValueError(
                f"ranked {name}: `blocks` must be a part of this plugin: Blocks(plugin, 'blocks')"
            )
        if not (type(max_blocks) is int and 1 <= max_blocks <= MAX_AVOIDED):
            raise ValueError(
                f"ranked {name}: `max_blocks` must be from 1 to {MAX_AVOIDED}, not {max_blocks!r}"
            )
        if not (type(rematches) is int and rematches >= 0):
            raise ValueError(f"ranked {name}: `rematches` must be a count, such as 0 or 2, not {rematches!r}")
        options = QueueOptions(
            names=names,
            teams=teams,
            team_size=team_size,
            window=window,
            widen_per_s=widen_per_s,
            max_window=max_window,
            max_gap=inf if max_gap is None else max_gap,
            has_match_by=match_by is not None,
            respects_blocks=blocks is not None,
        )
        self._match_by = match_by
        self._block_lists = blocks
        self._max_blocks = max_blocks
        self._queues = Queues(
            plugin, name, options, self._announce_match, self._announce_drop, self._drain_refusal
        )
        self._board = board or Ranking(plugin, name, keep="latest")
        self._min_matches = min_matches
        self._room_kind = ""
        self._room_class = RankedMatch
        self._party_classes: tuple[type[RoomObject], ...] = ()
        super().__init__(plugin, name)
        rematch_rules = RematchRules(rematches, options, self._record, self._announce_match, self._settle)
        self._offers = Rematches(plugin, name, rematch_rules)
        self._rules = MatchRules(teams, away_s, RatingModel(), self._begin, self._settle, self._offers.open)
        restart_lost_timers(plugin, name, self._queues.Queue, self._restart_probes)
        if blocks is not None:
            blocks._listeners.append(self._note_block_change)
        if rematches:
            self._declare_rematch()
        if match_by is not None:
            plugin.user_callbacks.append(match_by)

    # --- for the game ---

    def room(self, name: str, **options: Any) -> Callable[[M], M]:
        """Register the subclass of `RankedMatch` in which matches are played, in place of `@plugin.room`.

        It takes that decorator's options `names`, `live`, `send_hz`, `schema`, `index` and `unique`.
        """
        if unknown := options.keys() - {"names", "live", "send_hz", "schema", "index", "unique"}:
            raise TypeError(f"room {name}: a ranked room has no option `{min(unknown)}`; remove it")
        kept_s = self._rules.away_s + 2 * PROBE_INTERVAL_S  # an empty room must still rate its leavers
        options |= {"members": (1, MAX_PLAYERS), "wait_s": None, "kept_s": kept_s}
        register = self.plugin.room(name, open=False, undo="skip", **options)

        def declare(cls: M) -> M:
            if not issubclass(cls, RankedMatch):
                raise TypeError(f"room {name}: write class {cls.__name__}(RankedMatch)")
            if self._room_kind:
                raise TypeError(
                    f"room {name}: {self.name} already has a room; add another Ranked for this one"
                )
            for attribute in client_methods(cls):
                run_before(cls, attribute, RankedMatch._require_start)
            register(cls)
            self._room_kind = name
            self._room_class = cls
            cls.RULES = self._rules
            for hook, before in MATCH_HOOKS.items():
                run_before(cls, hook, before)
            return cls

        return declare

    def party(self, cls: R) -> R:
        """Let the members of a room search together. Put this decorator above the class's `@plugin.room`."""
        self._party_classes += (cls,)
        for hook in ("on_join", "on_leave"):
            run_before(cls, hook, self._announce_party_change)
        return cls

    def rating(self, ctx: Context, me: Object) -> int:
        """Return the rating of a user on whom the handler runs, or whom it borrows."""
        return int(ctx._read_user(me, self._read_rating)["rating"])

    @part.internal("read-rating")
    def _read_rating(self, ctx: Context, me: Object) -> dict[str, int]:
        return {"rating": status_of(self._record(ctx, me.named))["rating"]}

    # --- searching ---

    @part.method("status")
    def _show_status(self, ctx: Context, me: Object) -> RankedStatus:
        return status_of(self._record(ctx, me.named))

    @part.guard("one-search", "ranked")
    def _refuse_second_search(self, ctx: Context, me: Object) -> None:
        record = self._record(ctx, me.named)
        if record and record.search:
            raise Refused("matched" if record.room else "searching", f"you are {record.state} in {self.name}")

    @part.method("search", rate_hz=2)
    def _search(self, ctx: Context, me: Object, queue: str = "", party: RoomName = "") -> Reply[None] | None:
        if not self._room_kind:
            raise TypeError(f"{self.name} has no room; decorate a subclass of RankedMatch with its `room`")
        names = self._queues.options.names
        if queue and queue not in names:
            raise Refused("no_queue", f"there is no such queue; choose one of {', '.join(names)}")
        queue = queue or names[0]
        if refusal := self._drain_refusal(ctx):
            raise refusal
        ctx.check("ranked", me, name=self.name, queue=queue)
        record = self._record(ctx, me.named)
        if record is None:
            record = ctx.objects.create(self._Record, near=me, player=me.named)
        self._offers.decline(ctx, record)
        record.queue = queue
        record.may_requeue = not party
        record.rematches = 0
        record.match_value = self._match_value(ctx, me)
        begin_search(ctx, record)
        if not party:
            self._enqueue(ctx, record, record.search, 1)
            return None
        record.party = self._room_object(ctx, party)
        return ctx.call(
            record.party,
            self._ask_party,
            then=self._on_party_asked,
            user=me.ref,
            queue=record.queue,
            search=record.search,
        )

    def _match_value(self, ctx: Context, user: Object) -> float | None:
        if self._match_by is None:
            return None
        value = self._match_by(ctx, user)
        if not (isinstance(value, int | float) and abs(value) <= MAX_MATCH_VALUE):
            raise TypeError(
                f"ranked {self.name}: `match_by` must return an int or a float between "
                f"-{MAX_MATCH_VALUE} and {MAX_MATCH_VALUE}, not {value!r}"
            )
        return float(value)

    def _drain_refusal(self, ctx: Context) -> Refused | None:
        return ctx._drain_refusal(self._room_kind)

    def _declare_rematch(self) -> None:
        """Add the method. It exists only on request, because a game may have its own with this name."""

        @self.plugin.method(f"{self.name}.rematch", rate_hz=2)
        def rematch(ctx: Context, me: Object) -> None:
            self._refuse_second_search(ctx, me)
            if refusal := self._drain_refusal(ctx):
                raise refusal
            record = self._record(ctx, me.named)
            if record is None or record.offer is None:
                raise Refused("no_rematch", "no rematch is on offer; search for a new match")
            ctx.check("ranked", me, name=self.name, queue=record.offer_queue)
            record.queue = record.offer_queue
            record.may_requeue = False
            record.rematches += 1
            begin_search(ctx, record)
            self._offers.report(ctx, record, self._entrant(ctx, record))
            self._tell(ctx, record)

    def _entrant(self, ctx: Context, record: _Record) -> Entrant:
        online = ctx.online(ctx.objects.user(record.player))
        entrant = Entrant(record=record.ref, search=record.search, rating=record.mu, online=online)
        if record.match_value is not None:
            entrant["match_value"] = record.match_value
        if self._block_lists is not None:
            avoided = self._block_lists._newest_pseudonyms(ctx, record.player, self._max_blocks)
            entrant["player"] = player_id(record.player)
            entrant["avoided"] = " ".join(map(str.strip, avoided))
        return entrant

    def _enqueue(
        self, ctx: Context, record: _Record, key: str, size: int, since: float | None = None
    ) -> None:
        record.ticket = key
        entrant = self._entrant(ctx, record)
        queue = ctx.objects.named(self._queues.Queue, record.queue)
        ctx.call(queue, self._queues.enqueue, key=key, size=size, entrant=entrant, since=since)
        self._tell(ctx, record)

    @part.method("cancel")
    def _cancel(self, ctx: Context, me: Object) -> Reply[None] | None:
        record = self._record(ctx, me.named)
        if record is None:
            return None
        if record.room:
            raise _already_matched()
        return self._withdraw(ctx, record, "cancelled", then=self._on_cancelled)

    @part.internal("cancelled")
    def _on_cancelled(self, ctx: Context, me: Object, result: Result, search: str) -> Result:
        if not result.ok:
            return result
        # If the queue had already matched the ticket, that message has arrived before this result.
        record = self._record(ctx, me.named)
        if record and record.search == search:
            if record.room:
                raise _already_matched()
            self._settle(ctx, record, search, "cancelled")  # a recovery or an operator has deleted the ticket
        return result

    def _withdraw(self, ctx: Context, record: _Record, outcome: str, then: Any = None) -> Reply | None:
        if record.offer:
            return self._offers.decline(ctx, record, then)
        if record.state != "searching":
            return None
        record.may_requeue = False  # the ticket may just have been matched
        if record.ticket:
            return self._call_queue(ctx, record, self._queues.withdraw, then=then, outcome=outcome)
        self._settle(ctx, record, record.search, outcome)
        return None

    @part.hook("presence", "on_join", "on_leave", "on_lost", "on_back")
    def _report_presence(self, ctx: Context, me: Object) -> None:
        record = self._record(ctx, me.named)
        if record and record.state == "searching":
            entrant = self._entrant(ctx, record)
            self._offers.report(ctx, record, entrant)
            if record.ticket:
                news = {key: value for key, value in entrant.items() if key in ("online", "avoided")}
                self._call_queue(ctx, record, self._queues.set_online, sent_at=ctx.now, **news)

    @part.hook("presence", "on_expire")
    def _keep_ticket(self, ctx: Context, me: Object) -> None:
        """Only pause the ticket, which has its own expiry, so that an outage costs nobody their place."""
        self._report_presence(ctx, me)

    @part.hook("leave-queue", "on_leave")
    def _cancel_at_logout(self, ctx: Context, me: Object) -> None:
        record = self._record(ctx, me.named)
        if record and not record.offer and not ctx.online(me):
            self._withdraw(ctx, record, "party_changed" if record.party else "cancelled")

    def _note_block_change(self, ctx: Context, player: str) -> None:
        record = self._record(ctx, player)
        if record and record.state == "searching":
            ctx.call(ctx.objects.user(player), self._report_blocks, missing_ok=True)

    @part.internal("report-blocks")
    def _report_blocks(self, ctx: Context, me: Object) -> None:
        self._report_presence(ctx, me)

    @part.hook("rejoin", "on_join")
    def _rejoin(self, ctx: Context, me: Object) -> None:
        record = self._record(ctx, me.named)
        if record and record.search:
            if record.room:
                ctx.room(record.room).join(me)
                # The timer keeps its date if the clock is set back.
                ctx.timer("probe", on=record).set(self._probe, after_s=PROBE_INTERVAL_S)
            self._tell(ctx, record)

    # --- parties ---

    @part.internal("ask-party")
    def _ask_party(self, ctx: Context, me: Object, user: Ref[Object], queue: str) -> dict[str, Any]:
        """Return the party's ticket. Its key depends on the members, so each consents to exactly these."""
        asking = ctx.room().member(user)
        if asking is None:
            raise _no_party()
        if not isinstance(me, self._party_classes):
            raise Refused("no_party", f"this room's class lacks the `party` decorator of {self.name}")
        users = _party_users(ctx)
        if len(users) > self._queues.options.team_size:
            raise Refused("too_many", f"a party can have at most {self._queues.options.team_size} players")
        for other in users:
            ctx.tell(other, f"{self.name}.ready", party=me.named, queue=queue, player=asking.key)
        return {"key": digest(me.ref, *users, queue), "size": len(users)}

    @part.internal("party-asked")
    def _on_party_asked(self, ctx: Context, me: Object, result: Result, search: str) -> Result | None:
        record = self._record(ctx, me.named)
        if record and record.search == search:  # or else it was cancelled
            if result.ok:
                self._enqueue(ctx, record, result["key"], result["size"])
            else:
                self._settle(ctx, record, search, "cancelled")
        if result.error == "not_found":
            return Result.of(None, _no_party())
        return None if result.ok else result

    def _announce_party_change(self, party: RoomObject, ctx: Context, member: Member) -> None:
        change: dict[str, Any] = {"party": party.ref}
        if not member.is_bot:
            change["users"] = _party_users(ctx)[: MAX_TEAM_SIZE + 1]
        for user in dict.fromkeys(other.user for other in (member, *ctx.room().members())):
            ctx.call(user, self._on_party_changed, missing_ok=True, **change)

    @part.internal("party-changed")
    def _on_party_changed(
        self, ctx: Context, me: Object, party: Ref[Object], users: list[Ref[Object]] | None = None
    ) -> None:
        """End a party's search, unless the news is late and the ticket is already for these `users`."""
        record = self._record(ctx, me.named)
        if record is None or record.party != party:
            return
        current_ticket = digest(party, *(users or ()), record.queue)
        if record.ticket != current_ticket:
            self._withdraw(ctx, record, "party_changed")

    # --- from the queue to the room ---

    def _announce_match(self, ctx: Context, pairings: list[Pairing]) -> None:
        room = f"{self._room_kind}:{pairings[0].entrant['search']}"  # a search is matched only once
        for entrant, team, since in pairings:
            self._call_record(
                ctx, entrant, self._on_matched, room=room, team=team, players=len(pairings), since=since
            )

    def _announce_drop(self, ctx: Context, entrant: Entrant, outcome: str) -> None:
        self._call_record(ctx, entrant, self._settle, outcome=outcome)

    @part.internal("matched")
    def _on_matched(
        self, ctx: Context, me: _Record, search: str, room: str, team: int, players: int, since: float
    ) -> None:
        user = ctx.objects.user(me.player)
        if me.search == search and ctx.online(user):
            me.state = "matched"
            me.ticket = ""
            me.offer = None
            me.room = room
            me.since = since
            # One argument with an unusual name, because `on_join` also receives those that it declares.
            ctx.room(room).join(user, then=self._on_joined, ranked_seat=(search, team, players))
        else:
            self._settle(ctx, me, search, "aborted")

    @part.internal("joined")
    def _on_joined(
        self, ctx: Context, me: _Record, result: Result, ranked_seat: tuple[str, int, int]
    ) -> None:
        search, team, players = ranked_seat
        if result.ok and me.search == search:
            seat = Seat(record=me.ref, search=search, team=team, mu=me.mu, sigma=me.sigma)
            user = ctx.objects.user(me.player)
            self._call_room(ctx, me, "_take_seat", user=user, seat=seat, players=players, queue=me.queue)
        else:
            ctx.log.warning("a player could not join a ranked match", room=me.room, reason=result.reason)
            self._settle(ctx, me, search, "aborted")

    def _restart_probes(self, ctx: Context, queue: Queues.Queue) -> None:
        ctx.each(self._Record, self._restart_probe)

    @part.internal("restart-probe")
    def _restart_probe(self, ctx: Context, me: _Record) -> None:
        if me.room:
            ctx.timer("probe").set(self._probe, after_s=PROBE_INTERVAL_S)

    @part.internal("probe")
    def _probe(self, ctx: Context, me: _Record) -> None:
        self._call_room(ctx, me, "_check_attendance")

    @part.internal("seat-checked")
    def _on_seat_checked(self, ctx: Context, me: _Record, result: Result, search: str) -> None:
        has_room_ended = result.error == "not_found"
        has_no_seat = result.ok and not result["result"]
        if has_room_ended or has_no_seat:
            if me.search == search:
                me.abandoned = [*me.abandoned, search][-MAX_ABANDONED:]
            self._settle(ctx, me, search, "aborted")
        elif me.search == search:
            ctx.timer("probe").set(self._probe, after_s=PROBE_INTERVAL_S)

    @part.internal("begin")
    def _begin(self, ctx: Context, me: _Record, search: str) -> None:
        if me.search == search:
            me.state = "playing"
            self._tell(ctx, me)

    @part.internal("end-search")
    def _settle(
        self,
        ctx: Context,
        me: _Record,
        search: str,
        outcome: str,
        rated: Rated | None = None,
        requeue: bool = False,
    ) -> None:
        """End a search or its match. With `requeue`, a solo player waits again and keeps the waiting time."""
        if me.search != search:
            # The rating was parked, and a probe has meanwhile found that the room is gone.
            if rated is not None and search in me.abandoned:
                me.abandoned.remove(search)
                self._apply_rating(ctx, me, {**rated, "sigma": min(me.sigma, rated["sigma"])})
                ctx.update_profile(ctx.objects.user(me.player))  # the one in `rated` may be outdated
                self._tell(ctx, me)
            return
        ctx.timer("probe", on=me).cancel()
        if me.state == "searching":
            self._offers.forget(ctx, me)
        if requeue and me.may_requeue:
            begin_search(ctx, me)
            self._enqueue(ctx, me, me.search, 1, me.since)
            return
        me.state = "idle"
        me.search = ""
        me.queue = ""
        me.party = None
        me.ticket = ""
        me.room = ""
        me.match_value = None
        if rated is None:
            self._tell(ctx, me, outcome=outcome)
            return
        former = round(me.mu)
        self._apply_rating(ctx, me, rated)
        self._tell(ctx, me, outcome=outcome, place=rated["place"], change=round(me.mu) - former)

    def _apply_rating(self, ctx: Context, me: _Record, rated: Rated) -> None:
        me.mu += rated["change"]
        me.sigma = rated["sigma"]
        me.matches += 1
        if me.matches >= self._min_matches:
            self._board.submit(ctx, me.player, round(me.mu), profile=rated["profile"])

    # --- records ---

    @part.hook("rating", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, Any]:
        record = self._record(ctx, me.named)
        if record is None:
            return {}
        hidden = {"deviation": record.sigma} if ctx._is_operators_export() else {}
        return {**status_of(record), **hidden}

    @part.hook("delete-rating", "on_delete")
    def _erase(self, ctx: Context, user: str) -> None:
        if record := self._record(ctx, user):
            self._withdraw(ctx, record, "party_changed")
            ctx.timer("probe", on=record).cancel()
            ctx.objects.delete(record)

    @part.internal("ignore")
    def _ignore_result(self, ctx: Context, me: Object, result: Result) -> None:
        """Only stored calls name this as their `then`."""

    def _record(self, ctx: Context, player: str) -> _Record | None:
        return next(iter(ctx.objects.where(self._Record, player=player)), None)

    def _tell(self, ctx: Context, record: _Record, **fields: Any) -> None:
        ctx.tell(ctx.objects.user(record.player), f"{self.name}.changed", **status_of(record), **fields)

    def _call_record(self, ctx: Context, entrant: Entrant, handler: Any, **arguments: Any) -> None:
        ctx.call(entrant["record"], handler, missing_ok=True, search=entrant["search"], **arguments)

    def _call_queue(
        self, ctx: Context, record: _Record, handler: Callable[..., None], **arguments: Any
    ) -> Reply:
        queue = ctx.objects.named(self._queues.Queue, record.queue)
        return ctx.call(queue, handler, key=record.ticket, search=record.search, **arguments)

    def _call_room(self, ctx: Context, record: _Record, method: str, **arguments: Any) -> None:
        room = self._room_object(ctx, record.room)
        # By name, because the function itself would select the first room kind that inherits it.
        handler = f"{self.plugin.name}.{self._room_kind}.{method}"
        ctx.call(room, handler, then=self._on_seat_checked, search=record.search, **arguments)

    def _room_object(self, ctx: Context, room: str) -> Ref[Object]:
        """Return the object of a room of any kind: its ID depends only on the room's name."""
        return ctx.objects.named(self._room_class, room)


def _party_users(ctx: Context) -> list[Ref[Object]]:
    return [member.user for member in ctx.room().members() if not member.is_bot]


def _already_matched() -> Refused:
    return Refused("matched", "a match has already been found")


def _no_party() -> Refused:
    return Refused("no_party", "you are not a member of a party with this name")
