"""The outputs that gateways have not received."""

import pytest

from connserver.cluster.messages import OutputBatch
from partition.serving import retained_outputs
from partition.serving.retained_outputs import Receipts, RetainedOutputs


def batch(gateway: int, *bodies: bytes) -> OutputBatch:
    count = len(bodies)
    return OutputBatch(gateway, [[number] for number in range(count)], [1] * count, [0] * count, [*bodies])


def kept(found: list[tuple[int, OutputBatch]]) -> list[tuple[int, list[bytes]]]:
    return [(op, one.bodies) for op, one in found]


def filled() -> RetainedOutputs:
    held = RetainedOutputs()
    held.add(5, [batch(70, b"five"), batch(71, b"other")])
    held.add(7, [batch(70, b"seven")])
    held.add(9, [batch(70, b"nine")])
    return held


def test_a_gateway_gets_the_missing_outputs_in_order() -> None:
    held = filled()
    assert kept(held.after(70, 5)) == [(9, [b"seven", b"nine"])]
    assert kept(held.after(70, 0)) == [(9, [b"five", b"seven", b"nine"])]
    assert held.after(70, 9) == [] == held.after(72, 0)
    held.check_invariants()


def test_kept_batches_are_joined_up_to_a_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retained_outputs, "JOINED_BYTES", 150)
    held = filled()
    assert kept(held.after(70, 0)) == [(7, [b"five", b"seven"]), (9, [b"nine"])]


def test_received_outputs_are_dropped_and_the_oldest_is_known() -> None:
    held = filled()
    assert held.oldest == 5
    held.received([[70, 7]])
    assert kept(held.after(70, 0)) == [(9, [b"nine"])]
    assert held.oldest == 5, "the other gateway's"
    held.received([[71, 5], [70, 20]])
    assert held.oldest == 0 and held.boots == frozenset()
    held.check_invariants()


@pytest.mark.parametrize(("limit", "value"), [("MAX_RETAINED_BATCHES", 2), ("MAX_RETAINED_BYTES", 150)])
def test_too_many_outputs_are_reported_but_kept(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(retained_outputs, limit, value)
    held = RetainedOutputs()
    overfull = [held.add(op, [batch(70, b"text"), batch(op, b"other")]) for op in (5, 7, 9)]
    assert overfull == [[], [], [70]]
    assert kept(held.after(70, 5))[-1][0] == 9
    held.received([[70, 7]])
    assert held.add(11, [batch(70, b"later")]) == []
    held.check_invariants()


def test_replicas_that_apply_the_same_entries_keep_the_same_outputs() -> None:
    one, other = filled(), filled()
    for held in (one, other):
        held.received([[70, 5], [71, 20]])
        held.add(12, [batch(71, b"x"), batch(72, b"y")])
    for boot in (70, 71, 72):
        assert one.after(boot, 0) == other.after(boot, 0) != []


def test_a_receipt_is_written_once_and_only_for_kept_outputs() -> None:
    receipts = Receipts(filled())
    receipts.received(70, 4)
    receipts.received(72, 9)
    assert not receipts.pending and receipts.take() == []
    receipts.received(70, 5)
    receipts.received(70, 7)
    assert receipts.pending
    assert receipts.take() == [[70, 7]]
    assert receipts.take() == []


def test_a_later_receipt_does_not_lower_the_dropped_position() -> None:
    receipts = Receipts(filled())
    receipts.drop(70, 9)
    receipts.received(70, 7)
    receipts.drop(72, 4)
    assert receipts.take() == [[70, 9], [72, 4]]
