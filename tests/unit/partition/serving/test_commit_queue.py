"""When turns are sent, and what is submitted to the log."""

import pytest

from connserver.cluster.messages import (
    GAP,
    OVERLOADED,
    AdminReply,
    Entry,
    OutputBatch,
    OutputKind,
    Refused,
)
from partition.kernel.turn import Turn
from partition.serving.commit_queue import RETRY_S, STALL_S, SUBMIT_BYTES, UNCOMMITTED_BYTES, CommitQueue


def writing() -> Turn:
    return Turn(Entry([]))


def saying(kind: OutputKind = OutputKind.REPLY) -> Turn:
    return Turn(outputs=[OutputBatch(7, [[1]], [int(kind)], [1], [b"\x80"])])


def submitted(*turns: Turn, at: int = 10) -> CommitQueue:
    queue = CommitQueue(at, at)
    for number, turn in enumerate(turns):
        queue.submit(turn, b"entry %d" % number if turn.entry else b"")
    return queue


def test_turns_are_released_in_order_when_their_entry_has_committed() -> None:
    first, second = writing(), writing()
    queue = submitted(first, second)
    assert queue.next_payloads(0.0) == (11, [b"entry 0", b"entry 1"])
    assert queue.ready() == []
    assert queue.committed(11, 0.1) == [(11, first)]
    queue.check_invariants()
    assert queue.committed(12, 0.2) == [(12, second)]
    assert queue.all_committed and queue.bytes == 0


def test_a_read_waits_for_a_barrier_that_is_requested_after_it() -> None:
    reading = saying()
    queue = submitted(reading)
    assert queue.ready() == [] and queue.committed(10, 0.0) == []
    assert queue.next_payloads(0.0) is None
    assert queue.next_barrier(0.0) == 1
    assert queue.barrier_passed(1) == [(10, reading)]


def test_a_read_under_a_lease_waits_only_for_what_it_saw() -> None:
    """The lease is looked at when the turn has been executed, and not again."""
    leases = [True, True, False]
    queue = CommitQueue(10, 10, lambda: leases.pop(0))
    first, entry, second, third = saying(), writing(), saying(), saying()
    queue.submit(first)
    assert queue.ready() == [(10, first)]
    queue.submit(entry, b"entry")
    queue.submit(second)
    assert not leases.count(True) and queue.ready() == []
    assert queue.committed(11, 0.0) == [(11, entry), (11, second)]
    queue.submit(third)
    assert queue.ready() == [] and queue.next_barrier(0.0) == 1
    assert queue.barrier_passed(1) == [(11, third)]
    queue.check_invariants()


@pytest.mark.parametrize(
    "turn", [saying(OutputKind.EVENT), saying(OutputKind.CLOSE), Turn(replies=[AdminReply(1, None, "no")])]
)
def test_events_and_results_of_commands_wait_like_reads(turn: Turn) -> None:
    queue = submitted(turn)
    assert queue.ready() == []
    assert queue.barrier_passed(queue.next_barrier(0.0)) == [(10, turn)]


@pytest.mark.parametrize(
    "turn",
    [saying(OutputKind.VOLATILE), Turn(outbox_messages=[(3, 0, b"")]), Turn(confirmations=[(3, 8)])],
)
def test_outputs_that_may_be_lost_wait_only_for_earlier_entries(turn: Turn) -> None:
    entry = writing()
    queue = submitted(entry, turn)
    assert queue.next_barrier(0.0) == 0
    assert queue.ready() == []
    assert queue.committed(11, 0.0) == [(11, entry), (11, turn)]


def test_an_earlier_barrier_does_not_release_a_later_read() -> None:
    early, late = saying(), saying()
    queue = submitted(early)
    assert queue.next_barrier(0.0) == 1
    queue.submit(late)
    assert queue.next_barrier(0.0) == 0, "one barrier at a time"
    assert queue.barrier_passed(1) == [(10, early)]
    queue.check_invariants()
    assert queue.next_barrier(0.0) == 2
    assert queue.barrier_passed(2) == [(10, late)]
    assert queue.next_barrier(0.0) == 0


def test_all_waiting_reads_share_the_next_barrier() -> None:
    queue = submitted(saying())
    queue.next_barrier(0.0)
    later = [saying(), saying(), saying()]
    for turn in later:
        queue.submit(turn)
    queue.barrier_passed(1)
    assert queue.next_barrier(0.0) == 2
    assert [turn for _, turn in queue.barrier_passed(2)] == later


def test_a_later_entry_that_commits_is_as_good_as_a_barrier() -> None:
    reading, entry = saying(), writing()
    queue = submitted(reading, entry)
    assert queue.committed(11, 0.0) == [(10, reading), (11, entry)]
    assert queue.next_barrier(0.0) == 0, "no turn waits for it"


def test_a_read_needs_more_than_the_commit_of_the_entry_before_it() -> None:
    entry, reading = writing(), saying()
    queue = submitted(entry, reading)
    assert queue.committed(11, 0.0) == [(11, entry)]
    queue.check_invariants()
    assert queue.barrier_passed(queue.next_barrier(0.0)) == [(11, reading)]


def test_a_barrier_does_not_release_a_read_after_an_uncommitted_entry() -> None:
    entry, reading, more = writing(), saying(), writing()
    queue = submitted(entry, reading, more)
    assert queue.barrier_passed(queue.next_barrier(0.0)) == []
    assert queue.committed(11, 0.0) == [(11, entry), (11, reading)]


def test_a_committed_write_releases_the_read_before_it() -> None:
    turns = [saying(), writing(), saying(OutputKind.VOLATILE), writing(), saying()]
    queue = submitted(*turns)
    left = queue.committed(12, 0.0)
    assert [turn for _, turn in left] == turns[:4]
    assert [op for op, _ in left] == [10, 11, 11, 12]


def test_submitted_messages_are_bounded() -> None:
    queue = CommitQueue(0, 0)
    half = bytes(SUBMIT_BYTES // 2)
    for _ in range(5):
        queue.submit(writing(), half)
    assert [queue.next_payloads(0.0) for _ in range(4)] == [
        (1, [half, half]),
        (3, [half, half]),
        (5, [half]),
        None,
    ]


def test_after_a_gap_all_entries_after_the_logs_head_are_submitted_again() -> None:
    queue = submitted(writing(), writing(), writing())
    queue.next_payloads(0.0)
    queue.refused(Refused(5, 12, GAP, 11), 0.0)
    assert queue.next_payloads(0.0) == (12, [b"entry 1", b"entry 2"])
    queue.check_invariants()


def test_the_last_entry_is_repeated_when_the_log_does_not_respond() -> None:
    queue = submitted(writing(), writing())
    queue.next_payloads(5.0)
    assert queue.next_payloads(5.0 + STALL_S / 2) is None
    assert queue.next_payloads(5.0 + STALL_S) == (12, [b"entry 1"]), "the log requests other missing entries"
    assert queue.next_payloads(5.1 + STALL_S) is None
    queue.committed(12, 6.5)
    assert queue.next_payloads(60.0) is None


def test_a_barrier_is_requested_again_after_a_timeout_or_refusal() -> None:
    queue = submitted(saying())
    assert [queue.next_barrier(now) for now in (0.0, STALL_S / 2, STALL_S)] == [1, 0, 1]
    queue.refused(Refused(5, 0, OVERLOADED, 10), 2.0)
    assert queue.next_barrier(2.0) == 0
    assert queue.next_barrier(2.0 + RETRY_S) == 1


def test_an_overloaded_log_receives_single_entries_until_one_commits() -> None:
    queue = submitted(writing(), writing(), writing())
    queue.next_payloads(0.0)
    queue.refused(Refused(5, 11, OVERLOADED, 11), 0.0)
    assert queue.overloaded
    assert queue.next_payloads(0.1) is None
    assert queue.next_payloads(RETRY_S) == (12, [b"entry 1"])
    queue.refused(Refused(5, 12, OVERLOADED, 11), RETRY_S)
    assert queue.next_payloads(2 * RETRY_S) == (12, [b"entry 1"])
    queue.committed(11, 0.6)
    assert queue.overloaded
    queue.committed(12, 0.6)
    assert not queue.overloaded
    assert queue.next_payloads(0.6) == (13, [b"entry 2"])
    queue.check_invariants()


def test_too_many_uncommitted_bytes_count_as_overload() -> None:
    queue = CommitQueue(0, 0)
    queue.submit(writing(), bytes(UNCOMMITTED_BYTES))
    assert not queue.overloaded
    queue.submit(writing(), b"more")
    assert queue.overloaded
    queue.committed(1, 0.0)
    assert not queue.overloaded


def test_a_commit_beyond_the_executed_entries_is_refused() -> None:
    queue = submitted(writing())
    with pytest.raises(ValueError, match="op 12"):
        queue.committed(12, 0.0)
