"""Entries for the workers of backups: collected for a moment, in order, up to a limit."""

from __future__ import annotations

from connserver.cluster.messages import Committed, Deliver
from gossip.workers.entry_batches import BATCH_BYTES, BATCH_ENTRIES, BATCH_S, EntryBatches

A, B = b"worker:0:1", b"worker:1:2"


def entries(first: int, *payloads: bytes, group: int = 0, era: int = 1) -> Deliver:
    """What a replica delivers."""
    return Deliver(group, era, first, list(payloads))


def test_entries_are_collected_until_they_are_due() -> None:
    batches = EntryBatches()
    assert batches.add(A, entries(5, b"five"), 1.0) == []
    assert batches.add(B, entries(1, b"other", group=1), 1.01) == []
    assert batches.add(A, entries(6, b"six", b"seven"), 1.02) == []
    batches.check_invariants()
    assert batches.due(1.0 + 0.4 * BATCH_S) == [] and batches.next_at == 1.0 + BATCH_S
    assert batches.due(1.0 + 0.5 * BATCH_S) == [(A, entries(5, b"five", b"six", b"seven"))]
    assert batches.due(2.0) == [(B, entries(1, b"other", group=1))]
    assert batches.due(3.0) == []


def test_another_message_is_sent_after_the_collected_entries() -> None:
    batches = EntryBatches()
    batches.add(A, entries(5, b"five"), 1.0)
    batches.add(B, entries(1, b"other", group=1), 1.0)
    committed = Committed(7, 5)
    assert batches.add(A, committed, 1.0) == [entries(5, b"five"), committed]
    assert batches.add(A, committed, 1.0) == [committed]
    assert batches.due(2.0) == [(B, entries(1, b"other", group=1))]


def test_entries_with_a_gap_are_not_joined() -> None:
    """A worker that attaches again receives the same entries again, and after a new era other ones."""
    batches = EntryBatches()
    batches.add(A, entries(5, b"five"), 1.0)
    assert batches.add(A, entries(5, b"five"), 1.0) == [entries(5, b"five")]
    assert batches.add(A, entries(6, b"new", era=2), 1.0) == [entries(5, b"five")]
    batches.check_invariants()
    assert batches.due(2.0) == [(A, entries(6, b"new", era=2))]


def test_a_large_batch_is_sent_at_once() -> None:
    batches = EntryBatches()
    batches.add(A, entries(5, b"five"), 1.0)
    assert batches.add(A, entries(6, bytes(BATCH_BYTES)), 1.0) == [entries(5, b"five", bytes(BATCH_BYTES))]
    batches.check_invariants()
    assert batches.due(2.0) == []


def test_many_entries_are_sent_at_once() -> None:
    batches = EntryBatches()
    sent = [batches.add(A, entries(op, b"entry"), 1.0) for op in range(1, BATCH_ENTRIES + 1)]
    assert sent == [[]] * (BATCH_ENTRIES - 1) + [[entries(1, *[b"entry"] * BATCH_ENTRIES)]]
    assert batches.due(2.0) == []
