"""Numbered streams over a network that loses, repeats and reorders messages."""

import random
from collections import deque

import pytest

from connserver.cluster.codec import decode
from connserver.cluster.messages import OutboxAck, StreamAck, StreamProbe, StreamResend
from connserver.cluster.stream import Duplex, Receiver, Sender
from connserver.limits import STREAM_PROBE_MS, STREAM_RETAINED_MESSAGES


class Carrier:
    """Two ends and the messages in flight between them."""

    def __init__(self, seed: int, loss: float) -> None:
        self.random = random.Random(seed)
        self.loss = loss
        self.flying: deque[tuple[int, bytes]] = deque()
        self.received: dict[int, list[int]] = {0: [], 1: []}
        self.ends = [
            Duplex(7, lambda data: self.put(1, data), 0.0),
            Duplex(7, lambda data: self.put(0, data), 0.0),
        ]

    def put(self, end: int, data: bytes) -> None:
        if self.random.random() >= self.loss:
            self.flying.append((end, data))
            if self.random.random() < self.loss / 2:
                self.flying.append((end, data))

    def post(self, end: int, value: int, now: float) -> None:
        self.ends[end].send(lambda number, acked: OutboxAck(7, number, acked, end, value), now)

    def deliver(self, now: float) -> None:
        while self.flying:
            end, data = self.flying.popleft()
            message = decode(data)
            if isinstance(message, StreamAck | StreamProbe | StreamResend):
                self.ends[end].handle_control(message, now)
            elif self.ends[end].accept(message.number, message.acked, now):
                self.received[end].append(message.upto)


@pytest.mark.parametrize("seed", range(30))
def test_everything_arrives_once_and_in_order(seed: int) -> None:
    carrier = Carrier(seed, loss=0.3)
    now = 0.0
    for value in range(100):
        carrier.post(value % 2, value, now)
        if value % 7 == 0:
            carrier.deliver(now)
    for _ in range(200):
        now += STREAM_PROBE_MS / 1000
        for end in carrier.ends:
            end.tick(now)
        carrier.deliver(now)
    assert carrier.received == {1: list(range(0, 100, 2)), 0: list(range(1, 100, 2))}
    for end in carrier.ends:
        end.sender.check_invariants()
        assert not end.sender.unacknowledged


def test_an_idle_stream_sends_nothing() -> None:
    sent: list[bytes] = []
    end = Duplex(7, sent.append, 0.0)
    for second in range(100):
        end.tick(float(second))
    assert sent == []
    end.tick(101.0, heartbeat=True)
    assert [decode(data) for data in sent] == [StreamProbe(7, 0)]


def test_a_gap_is_requested_once_per_probe() -> None:
    receiver = Receiver()
    assert not receiver.accept(3)
    assert receiver.missing(3) == 1
    assert receiver.missing(4) == 0
    receiver.request_again()
    assert receiver.missing(4) == 1
    assert receiver.accept(1)
    assert receiver.missing(4) == 2


def test_sending_fails_when_too_many_messages_are_unacknowledged() -> None:
    sender = Sender()
    outcomes = [sender.sent(b"", 0.0) for _ in range(STREAM_RETAINED_MESSAGES + 1)]
    assert outcomes == [True] * STREAM_RETAINED_MESSAGES + [False]
