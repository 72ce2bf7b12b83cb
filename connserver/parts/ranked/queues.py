"""The queues of `Ranked`, which hold one ticket for each waiting party or solo player.

A queue sweeps its tickets in order of rating, one page per handler, so its cost per second does not grow with
its length. The highest unmatched tickets of a page are carried over to the next. With `match_by`, that
function's result takes the place of the rating, here and in `matching`.

Tickets are timed by their queue's own clock, which leaves out downtime and changes of the Unix time.

Invariant: one transaction deletes a ticket and tells its players either their match or why they have none.
That decides the race between matching and cancelling.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from connserver import Context, Object, Plugin, Refused
from connserver.parts import part
from connserver.parts.lost_timers import TimerOwner
from connserver.parts.ordering import is_overtaken
from connserver.parts.part import Part
from connserver.parts.ranked.avoidance import find_conflicts
from connserver.parts.ranked.matching import Party, Pool
from connserver.parts.ranked.record import Entrant, Pairing

SWEEP_INTERVAL_S: Final = 1.0
PAGE_TICKETS: Final = 250
PAGE_INTERVAL_S: Final = 0.2
BURST_PLAYERS: Final = 32
BURST_INTERVAL_S: Final = 0.05
"""A handler stops once it has matched BURST_PLAYERS, and the same page continues after this delay."""
MAX_WITHDRAWN: Final = 100
REPAIR_INTERVAL_S: Final = 10.0
READY_TIMEOUT_S: Final = 30.0
"""How long a ticket waits for a player who is disconnected, or for the rest of a party."""


@dataclass(frozen=True, slots=True)
class QueueOptions:
    """The options of `Ranked` that decide who is matched."""

    names: tuple[str, ...]
    teams: int
    team_size: int
    window: float
    widen_per_s: float
    max_window: float
    max_gap: float
    has_match_by: bool
    respects_blocks: bool


class Queues(Part):
    """Stores tickets, and passes their players to `on_match` or `on_drop`."""

    type_name = "Ranked"

    @part.kind("queue", undo="skip")
    class Queue(TimerOwner):
        is_sweeping: bool = False  # whether the timer "sweep" is set; otherwise `clock` stands still
        has_paused: bool = False  # whether any ticket may have an `expires`
        clock: float = 0.0
        woke_at: float = 0.0  # the Unix time at which `clock` was right; 0 in a new queue
        withdrawn: list[str] = []  # searches that had no ticket when they were withdrawn

    @part.kind("ticket", index=["key", "queue", "rating", "expires"], undo="skip")
    class Ticket(Object):
        key: str
        queue: str
        size: int  # the number of entrants when it is complete
        since: float = 0.0  # when it began to wait, on the queue's clock
        expires: float | None = None  # on the queue's clock; None unless a player is missing
        rating: float | None = None  # None hides the ticket from sweeps while a player is missing
        entrants: list[Entrant] = []  # copied for each object
        reported_at: dict[str, float] = {}  # of each search's last `set_online`

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        options: QueueOptions,
        on_match: Callable[[Context, list[Pairing]], None],
        on_drop: Callable[[Context, Entrant, str], None],
        drain_refusal: Callable[[Context], Refused | None],
    ) -> None:
        self.options = options
        self._on_match = on_match
        self._on_drop = on_drop
        self._drain_refusal = drain_refusal
        super().__init__(plugin, name)
        plugin.every(hz=1 / REPAIR_INTERVAL_S, kind=self.Queue)(self._repair)

    # --- tickets ---

    @part.internal("enqueue", create=True)
    def enqueue(
        self, ctx: Context, me: Queue, key: str, size: int, entrant: Entrant, since: float | None = None
    ) -> None:
        """Add a player to the ticket `key`, which is complete with `size` players. `since` backdates it."""
        if entrant["search"] in me.withdrawn:
            me.withdrawn.remove(entrant["search"])
            self._on_drop(ctx, entrant, "party_changed")  # a search that its player cancelled has ended
            return
        if not me.woke_at:
            me.timer_level = int(ctx.level)  # a new queue, whose players have lost no timers
        tickets = ctx.objects.where(self.Ticket, key=key)
        if tickets:
            ticket = tickets[0]
        else:
            ticket = ctx.objects.create(self.Ticket, key=key, queue=me.named, size=size)
        ticket.entrants.append(entrant)
        ticket.since = _clock(ctx, me) if since is None else since
        self._update(ctx, me, ticket)

    @part.internal("set-online", create=True)
    def set_online(
        self,
        ctx: Context,
        me: Queue,
        key: str,
        search: str,
        online: bool,
        sent_at: float = 0.0,
        avoided: str | None = None,
    ) -> None:
        """Pause or resume a player's ticket, which keeps its waiting time, and update their blocks."""
        for ticket in ctx.objects.where(self.Ticket, key=key):
            if is_overtaken(ctx, sent_at, ticket.reported_at.get(search, 0.0)):
                return
            ticket.reported_at[search] = sent_at
            for entrant in ticket.entrants:
                if entrant["search"] != search:
                    continue
                if avoided is not None:
                    entrant["avoided"] = avoided
                if entrant["online"] != online:
                    entrant["online"] = online
                    self._update(ctx, me, ticket)

    @part.internal("withdraw", create=True)
    def withdraw(self, ctx: Context, me: Queue, key: str, search: str, outcome: str) -> None:
        """Delete a player's ticket, if it is still waiting."""
        for ticket in ctx.objects.where(self.Ticket, key=key):
            if any(entrant["search"] == search for entrant in ticket.entrants):
                self._drop(ctx, ticket, outcome)
                return
        # This call may have overtaken a failed `enqueue`.
        me.withdrawn = [*me.withdrawn, search][-MAX_WITHDRAWN:]

    def _update(self, ctx: Context, queue: Queue, ticket: Ticket) -> None:
        if sum(entrant["online"] for entrant in ticket.entrants) < ticket.size:
            ticket.rating = None
            ticket.expires = _clock(ctx, queue) + READY_TIMEOUT_S
            queue.has_paused = True
        else:
            ticket.rating = fmean(_match_values(ticket))
            ticket.expires = None
        if not queue.is_sweeping:
            self._schedule(ctx, queue)

    def _drop(self, ctx: Context, ticket: Ticket, outcome: str) -> None:
        for entrant in ticket.entrants:
            self._on_drop(ctx, entrant, outcome)
        ctx.objects.delete(ticket)

    # --- sweeps ---

    def _schedule(self, ctx: Context, queue: Queue) -> None:
        queue.clock = _clock(ctx, queue)
        queue.woke_at = ctx.now
        queue.is_sweeping = True
        ctx.timer("sweep").set(self._wake, after_s=SWEEP_INTERVAL_S, after=None, carried=[])

    @part.internal("repair-queue")
    def _repair(self, ctx: Context, me: Queue) -> None:
        """Set the timer again if it is parked or lost, or if the Unix time was set back."""
        if me.is_sweeping and not 0 <= ctx.now - me.woke_at < REPAIR_INTERVAL_S:
            self._schedule(ctx, me)

    @part.internal("wake")
    def _wake(self, ctx: Context, me: Queue, after: tuple[float, str] | None, carried: list[str]) -> None:
        # One transaction, so that a page which keeps failing parks one timer, and not a call per sweep.
        self._schedule(ctx, me)
        if me.has_paused:
            self._drop_expired(ctx, me)
        self._match_page(ctx, me, after, carried)

    @part.internal("drop-expired")
    def _drop_expired(self, ctx: Context, me: Queue) -> None:
        paused = {"queue": me.named, "expires >": 0.0}
        tickets = ctx.objects.query(self.Ticket, where=paused, order_by="expires", limit=BURST_PLAYERS)
        me.has_paused = bool(tickets)
        for ticket in tickets:
            if (ticket.expires or 0.0) <= me.clock:
                self._drop(ctx, ticket, "timeout")

    @part.internal("match-page")
    def _match_page(
        self, ctx: Context, me: Queue, after: tuple[float, str] | None, carried: list[str]
    ) -> None:
        """Match one page of tickets, and bring the timer forward if the sweep has more to do.

        `after` has the rating and the ID of the previous page's last ticket, or is None on the first page.
        `carried` has the IDs of that page's highest unmatched tickets.
        """
        ready = {"queue": me.named, "rating >": float("-inf")}
        page = ctx.objects.query(self.Ticket, where=ready, order_by="rating", limit=PAGE_TICKETS, after=after)
        timer = ctx.timer("sweep")
        if not page and not me.has_paused and after is None:
            me.is_sweeping = False
            timer.cancel()
            return
        if self._drain_refusal(ctx) is not None:
            return
        earlier = (ctx.objects.get(ref, self.Ticket) for ref in carried)
        tickets: dict[int, Queues.Ticket] = {
            ticket.oid: ticket for ticket in (*earlier, *page) if ticket and ticket.queue == me.named
        }
        parties = [party for ticket in tickets.values() if (party := self._admit(ctx, ticket, me.clock))]
        conflicts = {}
        if self.options.respects_blocks:
            conflicts = find_conflicts({party.ticket: tickets[party.ticket].entrants for party in parties})
        pool = Pool(parties, self.options.teams, self.options.team_size, conflicts, self.options.max_gap)
        players = 0
        for match in pool.matches():
            teams = [[tickets[party.ticket] for party in team] for team in match]
            self._on_match(ctx, _draw_sides(ctx, teams))
            for ticket in (ticket for team in teams for ticket in team):
                players += ticket.size
                ctx.objects.delete(ticket)
            if players >= BURST_PLAYERS:
                timer.set(self._wake, after_s=BURST_INTERVAL_S, after=after, carried=carried)
                return
        if len(page) == PAGE_TICKETS:
            carried = [tickets[party.ticket].ref for party in pool.highest()]
            timer.set(
                self._wake,
                after_s=PAGE_INTERVAL_S,
                after=(page[-1].rating or 0.0, page[-1].ref),
                carried=carried,
            )

    def _admit(self, ctx: Context, ticket: Ticket, clock: float) -> Party | None:
        """Return a ticket's party if it can be matched. Drop a ticket that never can."""
        options = self.options
        # After a reload that adds or removes `match_by`, levels must not be compared with ratings.
        has_other_scale = any(("match_value" in each) != options.has_match_by for each in ticket.entrants)
        if has_other_scale or ticket.size > options.team_size or ticket.queue not in options.names:
            self._drop(ctx, ticket, "queue_changed")
            return None
        if ticket.rating is None:
            return None
        values = _match_values(ticket)
        lowest, highest = min(values), max(values)
        if highest - lowest > options.max_gap:
            self._drop(ctx, ticket, "party_gap")
            return None
        window = options.window + options.widen_per_s * max(0.0, clock - ticket.since)
        window = min(window, options.max_window)
        return Party(ticket.rating, ticket.since, ticket.size, window, ticket.oid, lowest, highest)


def _match_values(ticket: Queues.Ticket) -> list[float]:
    return [entrant.get("match_value", entrant["rating"]) for entrant in ticket.entrants]


def _draw_sides(ctx: Context, teams: list[list[Queues.Ticket]]) -> list[Pairing]:
    """Number the teams at random."""
    return [
        Pairing(entrant, number, ticket.since)
        for number, team in enumerate(ctx.random.sample(teams, len(teams)))
        for ticket in team
        for entrant in ticket.entrants
    ]


def _clock(ctx: Context, queue: Queues.Queue) -> float:
    """Return the queue's time. A step is capped, so that a jump of the Unix time expires no tickets."""
    if not queue.is_sweeping:
        return queue.clock
    elapsed_s = ctx.now - queue.woke_at - ctx._stopped_s(queue.woke_at)
    return queue.clock + max(0.0, min(elapsed_s, 2 * SWEEP_INTERVAL_S))
