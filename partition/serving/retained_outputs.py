"""Retains the outputs of committed entries on every replica until their gateways have received them.

A committed output therefore reaches its gateway even if the primary fails: the next primary sends what the
gateway lacks. Outputs are dropped only by an entry that carries the gateway's receipt. Retention is bounded
per gateway; beyond the limit the primary drops them all (see `partition.features.sessions.missed_outputs`).
No I/O.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping

from msgspec import Struct, field

from connserver.cluster.messages import OutputBatch

MAX_RETAINED_BATCHES = 16_384
"""The limit per gateway. In a busy group it covers the few seconds until a gateway times out."""

MAX_RETAINED_BYTES = 64 << 20
"""The limit on the total size of one gateway's batches."""

JOINED_BYTES = 1 << 20
"""Retained batches are merged into messages of about this size when they are resent."""

ITEM_BYTES = 48
"""Approximate memory for an item of a batch, besides its body."""


class _Unconfirmed(Struct):
    """The outputs that one gateway has not received: (op, batch, size)."""

    batches: deque[tuple[int, OutputBatch, int]] = field(default_factory=deque)
    size: int = 0


class RetainedOutputs:
    """The unconfirmed outputs of all gateways, by their boot."""

    def __init__(self) -> None:
        self._by_boot: dict[int, _Unconfirmed] = {}

    def add(self, op: int, batches: Iterable[OutputBatch]) -> list[int]:
        """Retain the outputs of entry `op`, and return the gateways that exceed a limit."""
        overflowed = []
        for batch in batches:
            unconfirmed = self._by_boot.get(batch.gateway)
            if unconfirmed is None:
                unconfirmed = self._by_boot[batch.gateway] = _Unconfirmed()
            size = _size(batch)
            unconfirmed.batches.append((op, batch, size))
            unconfirmed.size += size
            if len(unconfirmed.batches) > MAX_RETAINED_BATCHES or unconfirmed.size > MAX_RETAINED_BYTES:
                overflowed.append(batch.gateway)
        return overflowed

    def received(self, pairs: Iterable[list[int]]) -> None:
        """Drop outputs by the receipts of a committed entry: (gateway boot, op up to which it needs none).

        Call it before `add` with the outputs of the same entry.
        """
        for boot, op in pairs:
            unconfirmed = self._by_boot.get(boot)
            if unconfirmed is None:
                continue
            while unconfirmed.batches and unconfirmed.batches[0][0] <= op:
                unconfirmed.size -= unconfirmed.batches.popleft()[2]
            if not unconfirmed.batches:
                del self._by_boot[boot]

    def after(self, boot: int, op: int) -> list[tuple[int, OutputBatch]]:
        """The outputs after `op` for a gateway, in order and joined into large batches: (last op, batch)."""
        unconfirmed = self._by_boot.get(boot)
        if unconfirmed is None:
            return []
        return _joined(boot, [row for row in unconfirmed.batches if row[0] > op])

    def has_upto(self, boot: int, op: int) -> bool:
        """Whether outputs up to `op` are kept for a gateway."""
        unconfirmed = self._by_boot.get(boot)
        return unconfirmed is not None and unconfirmed.batches[0][0] <= op

    @property
    def oldest(self) -> int:
        """The op of the oldest kept output; 0 if there is none."""
        return self.oldest_after({})

    def oldest_after(self, dropped: Mapping[int, int]) -> int:
        """Return the op of the oldest retained output after `dropped[boot]`, or 0 if there is none."""
        oldest_ops = (
            next((op for op, _, _ in unconfirmed.batches if op > dropped.get(boot, 0)), 0)
            for boot, unconfirmed in self._by_boot.items()
        )
        return min(filter(None, oldest_ops), default=0)

    @property
    def boots(self) -> frozenset[int]:
        """The gateways for which outputs are kept."""
        return frozenset(self._by_boot)

    def check_invariants(self) -> None:
        """The outputs are in order, and their total size is right."""
        for unconfirmed in self._by_boot.values():
            ops = [op for op, _, _ in unconfirmed.batches]
            assert ops and ops == sorted(ops)
            assert unconfirmed.size == sum(size for _, _, size in unconfirmed.batches)


class Receipts:
    """Receipts of gateways that the primary has not written to the log yet."""

    def __init__(self, retained: RetainedOutputs) -> None:
        self._retained = retained
        self._pending: dict[int, int] = {}
        self._dropped: dict[int, int] = {}
        """The op through which each gateway needs no outputs, even if that is not in the log yet."""

    def received(self, boot: int, op: int) -> None:
        """A gateway has received all outputs up to `op`."""
        if self._retained.has_upto(boot, op):
            self.drop(boot, op)

    def drop(self, boot: int, op: int) -> None:
        """Drop the outputs up to `op`, whether the gateway has received them or not."""
        self._pending[boot] = self._dropped[boot] = max(op, self._dropped.get(boot, 0))

    def oldest_needed(self) -> int:
        """The op of the oldest output that a gateway still needs; 0 if there is none."""
        self._dropped = {boot: self._dropped[boot] for boot in self._dropped.keys() & self._retained.boots}
        return self._retained.oldest_after(self._dropped)

    @property
    def pending(self) -> bool:
        """Whether there are receipts to write."""
        return bool(self._pending)

    def take(self) -> list[list[int]]:
        """Remove and return the pending receipts, for the next entry."""
        pending, self._pending = self._pending, {}
        return [[boot, op] for boot, op in pending.items()]


def _size(batch: OutputBatch) -> int:
    return sum(map(len, batch.bodies)) + 8 * sum(map(len, batch.targets)) + ITEM_BYTES * len(batch.targets)


def _joined(boot: int, rows: list[tuple[int, OutputBatch, int]]) -> list[tuple[int, OutputBatch]]:
    batches: list[tuple[int, OutputBatch]] = []
    size = JOINED_BYTES
    for op, batch, batch_size in rows:
        if size + batch_size > JOINED_BYTES:
            batches.append((op, OutputBatch(boot, [], [], [], [])))
            size = 0
        size += batch_size
        joined = batches[-1][1]
        joined.targets.extend(batch.targets)
        joined.kinds.extend(batch.kinds)
        joined.answers.extend(batch.answers)
        joined.bodies.extend(batch.bodies)
        batches[-1] = (op, joined)
    return batches
