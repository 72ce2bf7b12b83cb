"""Rated rematches. A finished match leaves an *offer*, which collects its players' consent.

Accepting is a search that waits at the offer instead of in a queue. From `on_match` on, a rematch is a match
like any other, with a new room and the players' current ratings.

Invariant: one transaction deletes an offer and tells its players either their match or that there is none.
That decides the race between the last consent and a refusal.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypedDict

from connserver import Context, Member, Object, Plugin, Ref, Reply, Result
from connserver.parts import part
from connserver.parts.part import Part
from connserver.parts.ranked.match import Seat
from connserver.parts.ranked.queues import QueueOptions
from connserver.parts.ranked.record import Entrant, Pairing, Record, player_id

OFFER_TIMEOUT_S: Final = 30.0


class Invitee(TypedDict):
    """A player of the finished match. `team` is the one for the rematch, and `key` their member key."""

    user: Ref[Object]
    player: str
    key: str
    team: int


@dataclass(frozen=True, slots=True)
class RematchRules:
    """What rematches need from their `Ranked`. `limit`: how many can follow a match from the queue."""

    limit: int
    options: QueueOptions
    find_record: Callable[[Context, str], Record | None]
    on_match: Callable[[Context, list[Pairing]], None]
    settle: Callable[..., None]


class Rematches(Part):
    """Stores offers. It is declared with a limit of 0 too, so that open offers end after such a reload."""

    type_name = "Ranked"

    @part.kind("offer", undo="skip")
    class Offer(Object):
        queue: str
        invitees: dict[str, Invitee] = {}  # by record
        accepted: dict[str, Entrant] = {}  # by record

    def __init__(self, plugin: Plugin, name: str, rules: RematchRules) -> None:
        self._rules = rules
        super().__init__(plugin, name)

    # --- in the partition of the finished match ---

    def open(self, ctx: Context, queue: str, players: Sequence[tuple[Member, Seat]]) -> None:
        """Offer a rematch in which each team has the next team's number."""
        if not self._rules.limit:
            return
        offer = ctx.objects.create(self.Offer, queue=queue)
        teams = len({seat["team"] for _, seat in players})
        for member, seat in players:
            offer.invitees[seat["record"]] = Invitee(
                user=member.user,
                player=player_id(member.name),
                key=member.key,
                team=(seat["team"] + 1) % teams,
            )
            ctx.call(
                member.user,
                self._on_offered,
                missing_ok=True,
                offer=offer.ref,
                queue=queue,
                played=seat["search"],
            )
        ctx.timer("expire", on=offer).set(self._close, after_s=OFFER_TIMEOUT_S, outcome="timeout")

    @part.internal("accept-offer")
    def _accept(self, ctx: Context, me: Offer, entrant: Entrant) -> None:
        avoided = set(entrant.pop("avoided", "").split())
        if any(invitee["player"] in avoided for invitee in me.invitees.values()):
            self._close(ctx, me, "declined")  # the others cannot tell a block from a refusal
            return
        if entrant["record"] not in me.accepted:
            for invitee in me.invitees.values():
                self._tell(ctx, invitee["user"], "accepted", player=me.invitees[entrant["record"]]["key"])
        me.accepted[entrant["record"]] = entrant
        if sum(each["online"] for each in me.accepted.values()) == len(me.invitees):
            self._start(ctx, me)

    def _start(self, ctx: Context, offer: Offer) -> None:
        pairings = [Pairing(offer.accepted[record], each["team"]) for record, each in offer.invitees.items()]
        options = self._rules.options
        teams = len({pairing.team for pairing in pairings})
        has_same_shape = teams == options.teams and len(pairings) == teams * options.team_size
        if has_same_shape and offer.queue in options.names:
            self._rules.on_match(ctx, pairings)
            ctx.objects.delete(offer)
        else:
            self._close(ctx, offer, "queue_changed")

    @part.internal("close-offer")
    def _close(self, ctx: Context, me: Offer, outcome: str, search: str = "") -> None:
        """End the offer. `search` is that of a player who had accepted, and now cancels."""
        for invitee in me.invitees.values():
            ctx.call(
                invitee["user"],
                self._on_closed,
                missing_ok=True,
                offer=me.ref,
                outcome=outcome,
                cancelled=search,
            )
        ctx.objects.delete(me)

    # --- in a player's partition ---

    def report(self, ctx: Context, record: Record, entrant: Entrant) -> None:
        """Send a waiting player's consent, or their new presence or blocks. Runs on the user object."""
        if record.offer and record.state == "searching":
            ctx.call(record.offer, self._accept, then=self._on_reached, entrant=entrant, search=record.search)

    def decline(self, ctx: Context, record: Record, then: Any = None) -> Reply | None:
        """Close the player's offer, if any. If they have accepted it, the rematch may already be starting."""
        if (offer := record.offer) is None:
            return None
        if record.state != "searching":
            self.forget(ctx, record)
            ctx.call(offer, self._close, missing_ok=True, outcome="declined")
            return None
        return ctx.call(
            offer, self._close, then=then, missing_ok=True, outcome="declined", search=record.search
        )

    def forget(self, ctx: Context, record: Record) -> None:
        """Tell a player who has an offer that it has ended without a rematch."""
        if record.offer:
            record.offer = None
            self._tell(ctx, ctx.objects.user(record.player), "closed")

    @part.internal("offered")
    def _on_offered(self, ctx: Context, me: Object, offer: Ref[Object], queue: str, played: str) -> None:
        record = self._rules.find_record(ctx, me.named)
        if record is None or not self._can_be_offered(record, played):
            ctx.call(offer, self._close, missing_ok=True, outcome="declined")
            return
        record.offer = offer
        record.offer_queue = queue
        self._tell(ctx, me.ref, "offered")

    def _can_be_offered(self, record: Record, played: str) -> bool:
        # The search is still `played` if the offer has overtaken the rating, which accepting then waits for.
        has_new_search = record.search not in ("", played)
        if has_new_search or record.offer:
            return False
        return record.rematches < self._rules.limit

    @part.internal("offer-reached")
    def _on_reached(self, ctx: Context, me: Object, result: Result, search: str) -> None:
        record = self._rules.find_record(ctx, me.named)
        if result.ok or record is None:
            return
        is_still_waiting = record.state == "searching" and record.search == search
        if record.offer and is_still_waiting:
            self.decline(ctx, record)
            self._rules.settle(ctx, record, search, "declined")

    @part.internal("offer-closed")
    def _on_closed(self, ctx: Context, me: Object, offer: Ref[Object], outcome: str, cancelled: str) -> None:
        record = self._rules.find_record(ctx, me.named)
        if record and record.offer == offer:
            self.forget(ctx, record)
            if record.state == "searching":
                if record.search == cancelled:  # this player has closed the offer
                    outcome = "cancelled"
                self._rules.settle(ctx, record, record.search, outcome)

    @part.hook("leave-offer", "on_leave")
    def _decline_when_gone(self, ctx: Context, me: Object) -> None:
        record = self._rules.find_record(ctx, me.named)
        if record and not ctx.online(me):
            self.decline(ctx, record)

    def _tell(self, ctx: Context, user: Ref[Object], state: str, **fields: Any) -> None:
        ctx.tell(user, f"{self.name}.rematch", state=state, **fields)
