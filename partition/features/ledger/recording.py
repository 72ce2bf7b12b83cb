"""Adds entries: for `ctx.record`, the server's own decisions, methods with `payment=True`, other groups."""

from __future__ import annotations

from typing import Final

from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.records import replace
from partition.features.ledger.comparing import repeats
from partition.features.ledger.contents import fingerprint_of
from partition.features.ledger.entries import (
    CONSUMED_STATES,
    DETAILS_RETENTION_S,
    OTHER_CONTENT,
    OWED_STATES,
    PSEUDONYM_RETENTION_S,
    UNFINISHED_STATES,
    Details,
    Entry,
    Slot,
    read_entry,
    slot_of_fact,
)
from partition.features.ledger.ledger import Ledger, failed
from partition.features.ledger.reviewing import reference_of
from partition.features.ledger.steps import with_actions, within_limit
from partition.kernel.call_routing import CallRouter
from partition.kernel.handlers.effects import RecordFact
from partition.kernel.handlers.payments import FIRST_STEP
from partition.kernel.outcomes import Outcomes
from partition.messages.callers import Caller
from partition.messages.ledger_operations import PlaceEntry
from partition.messages.pending_requests import PendingRequest
from partition.objects.schema.kinds import USER

OPERATOR: Final = "operator"


class Recording:
    """Records facts in the turn that applies them."""

    def __init__(self, ledger: Ledger, outcomes: Outcomes, router: CallRouter) -> None:
        self._ledger = ledger
        self._outcomes = outcomes
        self._router = router
        outcomes.handle(RecordFact, self._on_fact)
        router.handle(PlaceEntry, self._on_placed)

    def roles(self, name: str, roles: frozenset[str]) -> None:
        """Record all the roles that operators have granted to a user."""
        user = named_id(USER, name)
        packed = Details(arguments={"roles": sorted(roles)}).pack()
        entry = Entry(key=0, at=0, type="role", source=OPERATOR, target=user, name=name, packed=packed)
        self._add_anywhere(partition_of(user), entry)

    def erasure(self, user: int, source: str) -> None:
        """Record that an erasure has begun. The entry has no name."""
        expires = self._outcomes.now + PSEUDONYM_RETENTION_S
        entry = Entry(key=0, at=0, type="erasure", source=source, target=user, expires=expires)
        self._add_anywhere(partition_of(user), entry)

    def _on_fact(self, fact: RecordFact, caller: Caller, request: PendingRequest | None) -> None:
        is_webhook = caller.payment is not None and caller.payment.stage == "webhook"
        if fact.is_payment and is_webhook:
            return  # the webhook's own entry repeats this handler
        if is_webhook and self._ledger.is_replaying:
            return  # a second entry for its ban would follow the one that has lifted that ban
        if fact.ambiguity:
            self._outcomes.dispatcher.report(fact.ambiguity)
        entry = Entry(
            key=0,
            at=0,
            type=fact.type,
            source=fact.source,
            target=fact.target,
            name=fact.name,
            reference=fact.key,
            packed=Details(fact.method, fact.arguments).pack() if fact.method else b"",
            is_ambiguous=bool(fact.ambiguity),
            steps=fact.steps,
            seed=fact.seed,
            actions=(caller.action,) if fact.is_payment and caller.action else (),
        )
        if not fact.target:
            entry = replace(entry, expires=self._outcomes.now + PSEUDONYM_RETENTION_S)
        self._add_anywhere(fact.partition, entry)
        if fact.replaces:
            for user in filter(None, {fact.target, caller.user}):
                self._withdraw_unrecorded(user, fact.replaces)

    def _withdraw_unrecorded(self, user: int, payment_id: bytes) -> None:
        """Keep the other steps of a payment that has been recorded from being listed for a credit by hand."""
        slot = slot_of_fact(partition_of(user), user, "payment", reference_of(payment_id))
        expires = self._outcomes.now + DETAILS_RETENTION_S
        at = self._ledger.next_time(slot.first)
        withdrawn = Entry(key=0, at=at, type="access", state="erased", expires=expires)
        self._ledger.place(slot, withdrawn, is_recorded=True)

    def _add_anywhere(self, partition: int, entry: Entry) -> None:
        """Like `_add`. The entry's object may be a borrowed one, in another group."""
        slot = slot_of_fact(partition, entry.target, entry.type, entry.reference)
        if self._router.is_local(slot.first):
            self._add(slot, entry)
        else:
            self._ledger.place(slot, replace(entry, at=self._ledger.next_time(slot.first)), is_recorded=True)

    def _add(self, slot: Slot, entry: Entry) -> None:
        """Store an entry in this group as applied, and fill in its `key` and `at`."""
        ledger = self._ledger
        oid, former = ledger.find(slot)
        if former is not None and entry.is_payment:
            self._add_again(oid, former, entry)
            return
        is_replayed = former is not None and former.state in UNFINISHED_STATES
        if is_replayed and entry.source != OPERATOR:
            return  # restored calls and timers act on the past, and must not displace a later decision
        ledger.succeed(oid, within_limit(replace(entry, key=slot.key, at=ledger.next_time(oid, former))))

    def _add_again(self, oid: int, former: Entry, payment: Entry) -> None:
        if not former.is_payment:
            return  # see `_withdraw_unrecorded`
        if former.stays_undone:
            former = replace(former, contradicts_undo=True)  # `Reviewing` could not refuse it
        if former.state not in CONSUMED_STATES or former.is_undone:
            # A payment that was waiting, listed or undone has arrived: by its replay, or by a store's report.
            former = with_actions(former, payment.actions)
            owed = () if former.state == "dismissed" else former.owed
            owed = tuple(path for path in owed if path != FIRST_STEP)
            self._ledger.succeed(oid, replace(former, owed=owed, is_ambiguous=False))
        elif not payment.packed and former.steps and payment.steps:  # a further step of an unrecorded payment
            self._ledger.put(oid, within_limit(replace(former, steps=(*former.steps, *payment.steps))))

    def _on_placed(self, placed: PlaceEntry) -> None:
        entry: Entry = read_entry(placed.entry)
        slot = Slot(placed.first, entry.key)
        oid, former = self._ledger.find(slot)
        if placed.is_recorded and entry.state == "applied":
            if former is not None and former.owed and not repeats(former.steps or (), entry.steps or ()):
                # The group that has borrowed its object could not compare it before the commit.
                self._ledger.succeed(oid, replace(former, remainder="overdue", is_repeated=False))
            else:
                self._add(slot, entry)
            return
        if former is None or placed.is_recorded:
            self._ledger.put(oid, entry)
            return
        if placed.is_readdressed and fingerprint_of(former) not in (b"", fingerprint_of(entry)):
            self._send_back(entry)
            return
        if placed.is_readdressed or entry.state == "failed":
            self._ledger.placed_again.emit(slot, entry)
        if not placed.is_assigned and (former.state == "moved" or former.is_settled_by_hand):
            return  # its provider has sent it again, and an operator has dealt with that copy
        # An operator's request replaces an attempt without effect. A provider's retry changes nothing.
        has_no_effect = former.state in OWED_STATES or former.state == "moved"
        if not has_no_effect or entry.state != "pending":
            return
        has_record = former.has_begun or (former.is_repeated and not placed.is_assigned)
        if has_record and former.state != "moved":
            entry = _continued_by(entry, former)
        self._ledger.put(oid, entry)

    def _send_back(self, entry: Entry) -> None:
        """List a request again where it came from. Its next retry goes to the slot of its variant."""
        former = replace(
            entry,
            key=entry.predecessors[0],
            variant=fingerprint_of(entry),
            predecessors=entry.predecessors[1:],
            predecessor_ids=entry.predecessor_ids[1:],
        )
        slot = former.slot(entry.predecessor_ids[0])
        self._ledger.place(slot, failed(replace(former, target=0, name=""), OTHER_CONTENT), is_recorded=True)


def _continued_by(request: Entry, attempt: Entry) -> Entry:
    """Return an attempt that another copy of its request retries. It keeps the record of its steps."""
    return replace(
        attempt,
        state="pending",
        error=None,
        packed=request.packed,
        predecessors=(*request.predecessors, *attempt.predecessors),
        predecessor_ids=(*request.predecessor_ids, *attempt.predecessor_ids),
    )
