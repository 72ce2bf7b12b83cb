"""Adds entries for `ctx.record`, for the server's own decisions, and for methods with `payment=True`."""

from __future__ import annotations

from typing import Final

from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.records import replace
from partition.features.ledger.entries import (
    CONSUMED_STATES,
    PSEUDONYM_RETENTION_S,
    UNFINISHED_STATES,
    Details,
    Entry,
    slot_of_fact,
)
from partition.features.ledger.ledger import Ledger
from partition.kernel.handlers.causes import is_payment
from partition.kernel.handlers.effects import RecordFact
from partition.kernel.outcomes import Outcomes
from partition.messages.callers import Caller
from partition.messages.pending_requests import PendingRequest
from partition.objects.schema.kinds import USER

OPERATOR: Final = "operator"


class Recording:
    """Records facts in the turn that applies them."""

    def __init__(self, ledger: Ledger, outcomes: Outcomes) -> None:
        self._ledger = ledger
        self._outcomes = outcomes
        outcomes.handle(RecordFact, self._on_fact)

    def roles(self, name: str, roles: frozenset[str]) -> None:
        """Record all the roles that operators have granted to a user."""
        user = named_id(USER, name)
        packed = Details(arguments={"roles": sorted(roles)}).pack()
        entry = Entry(key=0, at=0, type="role", source=OPERATOR, target=user, name=name, packed=packed)
        self._add(partition_of(user), entry)

    def erasure(self, user: int, source: str) -> None:
        """Record that an erasure has begun. The entry has no name."""
        expires = self._outcomes.now + PSEUDONYM_RETENTION_S
        entry = Entry(key=0, at=0, type="erasure", source=source, target=user, expires=expires)
        self._add(partition_of(user), entry)

    def _on_fact(self, fact: RecordFact, caller: Caller, request: PendingRequest | None) -> None:
        entry = Entry(
            key=0,
            at=0,
            type=fact.type,
            source=fact.source,
            target=fact.target,
            name=fact.name,
            reference=fact.key,
            packed=Details(fact.method, fact.arguments).pack() if fact.method else b"",
        )
        is_webhook = caller.http and not caller.user and is_payment(caller.action)
        if entry.is_payment and is_webhook:
            return  # the webhook's own entry repeats this handler
        if is_webhook and self._ledger.is_replaying:
            return  # a second entry for its ban would follow the one that has lifted that ban
        if not fact.method:  # its player may be a borrowed one, in another group
            self._place(fact.partition, entry)
            return
        if not fact.target:
            entry = replace(entry, expires=self._outcomes.now + PSEUDONYM_RETENTION_S)
        self._add(fact.partition, entry)

    def _place(self, partition: int, entry: Entry) -> None:
        """Send an entry to the group of `partition`. It gets its `key` and `at` on the way."""
        slot = slot_of_fact(partition, entry.target, entry.type, entry.reference)
        self._ledger.place(slot, replace(entry, at=self._ledger.next_time()))

    def _add(self, partition: int, entry: Entry) -> None:
        """Store an entry in this group as applied, and fill in its `key` and `at`."""
        ledger = self._ledger
        slot = slot_of_fact(partition, entry.target, entry.type, entry.reference)
        oid, former = ledger.find(slot)
        if former is not None and entry.is_payment:
            # A payment that was waiting or listed has arrived by another way, such as a store's report.
            if former.state not in CONSUMED_STATES:
                ledger.succeed(oid, former)
            return
        is_replayed = former is not None and former.state in UNFINISHED_STATES
        if is_replayed and entry.source != OPERATOR:
            return  # restored calls and timers act on the past, and must not displace a later decision
        ledger.succeed(oid, replace(entry, key=slot.key, at=ledger.next_time(former)))
