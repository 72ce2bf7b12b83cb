"""Numbered streams, which deliver each message once and in order for as long as both processes run.

ZeroMQ loses messages in flight when a connection breaks. Each side therefore numbers its messages from 1,
retains them until they are acknowledged, and requests the retransmission of missing ones. A stream belongs to
one boot and one grant; a new grant starts new streams. This module does no I/O. Times are in seconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from msgspec import Struct, field

from connserver.cluster.codec import encode
from connserver.cluster.messages import StreamAck, StreamProbe, StreamResend
from connserver.limits import STREAM_PROBE_MS, STREAM_RETAINED_MESSAGES


class Sender(Struct):
    """The sending half of a stream. `unacknowledged` holds (number, data) for retransmission."""

    next_number: int = 1
    unacknowledged: deque[tuple[int, bytes]] = field(default_factory=deque)
    idle_since: float = 0.0
    """When the wait for an acknowledgement began. An acknowledgement, a resend or a probe restarts it."""
    unacknowledged_bytes: int = 0

    def number(self) -> int:
        """The number the next message must carry."""
        return self.next_number

    def sent(self, data: bytes, now: float) -> bool:
        """Retain a message sent as `next_number`. Return False if STREAM_RETAINED_MESSAGES is exceeded."""
        if not self.unacknowledged:
            self.idle_since = now
        self.unacknowledged.append((self.next_number, data))
        self.unacknowledged_bytes += len(data)
        self.next_number += 1
        return len(self.unacknowledged) <= STREAM_RETAINED_MESSAGES

    def acknowledged(self, upto: int, now: float) -> None:
        """Discard the messages up to this number, which the receiver has acknowledged."""
        if self.unacknowledged and self.unacknowledged[0][0] <= upto:
            self.idle_since = now
            while self.unacknowledged and self.unacknowledged[0][0] <= upto:
                self.unacknowledged_bytes -= len(self.unacknowledged.popleft()[1])

    def resend(self, first: int, now: float) -> list[bytes]:
        """Return the retained messages, starting at number `first`."""
        self.idle_since = now
        return [data for number, data in self.unacknowledged if number >= first]

    def probe(self, now: float) -> int:
        """The last number sent, if nothing was acknowledged for STREAM_PROBE_MS; else 0."""
        if not self.unacknowledged or now - self.idle_since < STREAM_PROBE_MS / 1000:
            return 0
        self.idle_since = now
        return self.next_number - 1

    def check_invariants(self) -> None:
        """The kept numbers have no gaps and end right before the next one."""
        numbers = [number for number, _ in self.unacknowledged]
        assert numbers == list(range(self.next_number - len(numbers), self.next_number)), numbers
        assert self.unacknowledged_bytes == sum(len(data) for _, data in self.unacknowledged)


class Receiver(Struct):
    """The receiving half of a stream. `received` is the last number received in order."""

    received: int = 0
    requested: int = 0
    """The first number of the gap that was last requested, or 0 if any gap may be requested."""

    def accept(self, number: int) -> bool:
        """Whether this message is the next one; any other must be dropped."""
        if number != self.received + 1:
            return False
        self.received = number
        return True

    def missing(self, newest: int) -> int:
        """Given that message `newest` was sent, return the first number to request again, or 0 for none.

        Each gap is requested only once, unless `request_again` is called.
        """
        if newest <= self.received or self.requested == self.received + 1:
            return 0
        self.requested = self.received + 1
        return self.requested

    def request_again(self) -> None:
        """The last request may have been lost: allow `missing` to return the same number again."""
        self.requested = 0


class Duplex:
    """Both halves of a stream, with acknowledgements, probes and retransmission.

    `send` transmits bytes to the peer, and may lose them.
    """

    __slots__ = ("_ack_due", "_send", "grant", "last_received", "receiver", "sender")

    def __init__(self, grant: int, send: Callable[[bytes], object], now: float) -> None:
        self.grant = grant
        self.sender = Sender()
        self.receiver = Receiver()
        self.last_received = now
        """The time at which anything last arrived from the peer."""
        self._send = send
        self._ack_due = False
        """Whether a numbered message has arrived since `send` or `tick` last acknowledged."""

    def send(self, make: Callable[[int, int], Any], now: float) -> bool:
        """Send `make(number, acked)`. Return False if the peer lags so far that the stream must reopen."""
        data = encode(make(self.sender.number(), self.receiver.received))
        self._ack_due = False
        is_within_limit = self.sender.sent(data, now)
        self._send(data)
        return is_within_limit

    def accept(self, number: int, acked: int, now: float) -> bool:
        """Whether this numbered message is the next one. A missing one is requested again."""
        self.last_received = now
        self.sender.acknowledged(acked, now)
        self._ack_due = True
        if self.receiver.accept(number):
            return True
        first = self.receiver.missing(number)
        if first:
            self._send(encode(StreamResend(self.grant, first)))
        return False

    def hears(self, now: float) -> None:
        """Record that the peer is alive, because a chunk of a large message has arrived."""
        self.last_received = now

    def handle_control(self, message: StreamAck | StreamProbe | StreamResend, now: float) -> None:
        """Handle an acknowledgement, a probe or a retransmission request."""
        self.last_received = now
        match message:
            case StreamAck():
                self.sender.acknowledged(message.acked, now)
            case StreamProbe():
                self.receiver.request_again()
                first = self.receiver.missing(message.last)
                answer = (
                    StreamResend(self.grant, first)
                    if first
                    else StreamAck(self.grant, self.receiver.received)
                )
                self._send(encode(answer))
            case StreamResend():
                for data in self.sender.resend(message.first, now):
                    self._send(data)

    @property
    def is_idle(self) -> bool:
        """Whether neither side has anything to acknowledge."""
        return not (self._ack_due or self.sender.unacknowledged)

    def tick(self, now: float, *, heartbeat: bool = False) -> None:
        """Send a pending acknowledgement, and probe a peer that has stopped acknowledging.

        With `heartbeat`, always probe, so that each process learns that the other is alive.
        """
        if self._ack_due:
            self._ack_due = False
            self._send(encode(StreamAck(self.grant, self.receiver.received)))
        last = self.sender.probe(now)
        if last or heartbeat:
            self._send(encode(StreamProbe(self.grant, self.sender.next_number - 1)))
