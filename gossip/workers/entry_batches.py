"""Collects committed entries for the workers of backups, so that they wake less often.

Sent one by one, entries would wake these workers on two nodes for every operation, and no client waits for
them. Invariant: a worker receives its messages in order, so any other message is sent together with the
entries that were held back. No I/O.
"""

from __future__ import annotations

from math import inf
from typing import Any

from msgspec import Struct

from connserver.cluster.messages import Deliver

BATCH_S = 0.25
"""The longest time that an entry is held back."""
BATCH_ENTRIES = 50
"""A batch with this many entries is sent at once. It bounds the extra work of a worker that becomes primary
to less than five milliseconds."""
BATCH_BYTES = 1 << 20
"""A batch larger than this is sent at once."""


class Batch(Struct):
    """Entries for one worker, without gaps."""

    message: Deliver
    bytes: int
    since: float

    def precedes(self, message: Deliver) -> bool:
        """Whether the entries of this message come next."""
        mine = self.message
        is_next = mine.first_op + len(mine.payloads) == message.first_op
        return is_next and (mine.group, mine.era) == (message.group, message.era)


class EntryBatches:
    """One batch per worker, by the worker's identity."""

    def __init__(self) -> None:
        self._batches: dict[bytes, Batch] = {}

    def add(self, identity: bytes, message: Any, now: float) -> list[Any]:
        """Take a message for a worker; returns what to send to it now, in order."""
        if type(message) is not Deliver:
            return [*self._take(identity), message]
        batch, before = self._batches.get(identity), []
        if batch is None or not batch.precedes(message):
            before = self._take(identity)
            empty = Deliver(message.group, message.era, message.first_op, [])
            batch = self._batches[identity] = Batch(empty, 0, now)
        batch.message.payloads.extend(message.payloads)
        batch.bytes += sum(map(len, message.payloads))
        if batch.bytes > BATCH_BYTES or len(batch.message.payloads) >= BATCH_ENTRIES:
            return [*before, *self._take(identity)]
        return before

    @property
    def next_at(self) -> float:
        """When the oldest batch must be sent, or inf."""
        for batch in self._batches.values():
            return batch.since + BATCH_S
        return inf

    def due(self, now: float) -> list[tuple[bytes, Deliver]]:
        """Remove and return the batches older than half of BATCH_S, each with its worker's identity."""
        due = [identity for identity, batch in self._batches.items() if now - batch.since >= BATCH_S / 2]
        return [(identity, self._batches.pop(identity).message) for identity in due]

    def _take(self, identity: bytes) -> list[Any]:
        batch = self._batches.pop(identity, None)
        return [batch.message] if batch is not None else []

    def check_invariants(self) -> None:
        """The sizes are right and within the limit."""
        for batch in self._batches.values():
            assert batch.bytes == sum(map(len, batch.message.payloads)) <= BATCH_BYTES
            assert 0 < len(batch.message.payloads) < BATCH_ENTRIES
