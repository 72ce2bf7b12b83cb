"""A group's state from one worker to another."""

import pytest

from connserver.cluster.messages import GetSnapshot, Image, SnapshotPart
from partition.serving import snapshots
from partition.serving.snapshots import (
    RETRY_S,
    SENDER_TIMEOUT_S,
    TRANSFER_TIMEOUT_S,
    SnapshotReceiver,
    SnapshotSender,
)

IMAGES = [Image(number, "thing", 1, bytes(400)) for number in range(10)]


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "PART_BYTES", 1_500)


def first(sender: SnapshotSender, request: GetSnapshot | None, images: list[Image] = IMAGES) -> SnapshotPart:
    assert request is not None
    assert sender.requested(b"w", request, 0.0) is True
    part = sender.begin(b"w", request.request, 40, 2, 30, images)
    assert part is not None
    return part


def test_the_state_is_sent_part_by_part() -> None:
    sender, receiver = SnapshotSender(3), SnapshotReceiver(3, 99, 0.0)
    request = receiver.tick(0.0)
    assert request == GetSnapshot(3, 99, 0)
    part: SnapshotPart | bool = first(sender, request)
    parts = 1
    while (request := receiver.receive(part, 0.1)) is not None:  # type: ignore[arg-type]
        part = sender.requested(b"w", request, 0.1)
        parts += 1
    assert receiver.done and parts == 4
    assert (receiver.op, receiver.era, receiver.archived, receiver.images) == (40, 2, 30, IMAGES)
    assert receiver.tick(9.0) is None and not receiver.timed_out(99.0)


def test_an_empty_state_is_sent() -> None:
    sender, receiver = SnapshotSender(3), SnapshotReceiver(3, 99, 0.0)
    assert receiver.receive(first(sender, receiver.tick(0.0), []), 0.0) is None
    assert receiver.done and receiver.images == []


def test_a_part_that_is_arriving_is_not_requested_again() -> None:
    receiver = SnapshotReceiver(3, 99, 0.0)
    assert receiver.tick(0.0) is not None
    for tenth in range(1, 100):
        receiver.hears(tenth / 10)
        assert receiver.tick(tenth / 10 + 0.05) is None and not receiver.timed_out(tenth / 10 + 0.05)
    assert receiver.tick(9.9 + RETRY_S) is not None


def test_a_lost_part_is_requested_again_and_a_repeated_one_dropped() -> None:
    sender, receiver = SnapshotSender(3), SnapshotReceiver(3, 99, 0.0)
    part = first(sender, receiver.tick(0.0))
    request = receiver.receive(part, 0.0)
    assert request is not None
    lost = sender.requested(b"w", request, 0.0)
    assert receiver.receive(part, 0.1) is None
    assert receiver.tick(RETRY_S / 2) is None
    again = receiver.tick(RETRY_S)
    assert again == request
    assert sender.requested(b"w", again, 0.6) == lost
    assert isinstance(lost, SnapshotPart) and receiver.receive(lost, 0.7) is not None


def test_nothing_is_sent_before_the_state_has_committed() -> None:
    sender = SnapshotSender(3)
    request = GetSnapshot(3, 99, 0)
    assert sender.requested(b"w", request, 0.0) is True
    assert sender.requested(b"w", request, 0.5) is False
    assert sender.begin(b"w", 98, 40, 2, 30, IMAGES) is None
    assert sender.begin(b"w", 99, 40, 2, 30, IMAGES) is not None
    assert sender.begin(b"w", 99, 41, 2, 30, IMAGES) is None


def test_a_new_request_of_a_worker_replaces_its_earlier_transfer() -> None:
    sender = SnapshotSender(3)
    first(sender, GetSnapshot(3, 99, 0))
    assert sender.requested(b"w", GetSnapshot(3, 100, 1), 0.0) is False
    assert sender.requested(b"w", GetSnapshot(3, 100, 0), 0.0) is True


def test_the_number_of_transfers_is_bounded_and_silent_ones_are_dropped() -> None:
    sender = SnapshotSender(3)
    replies = [sender.requested(b"%d" % number, GetSnapshot(3, number, 0), 0.0) for number in range(5)]
    assert replies == [True, True, True, True, False]
    assert sender.requested(b"4", GetSnapshot(3, 4, 0), TRANSFER_TIMEOUT_S + 1) is True


def test_a_transfer_from_a_silent_sender_times_out() -> None:
    receiver = SnapshotReceiver(3, 99, 0.0)
    assert not receiver.timed_out(SENDER_TIMEOUT_S) and receiver.timed_out(SENDER_TIMEOUT_S + 0.1)
