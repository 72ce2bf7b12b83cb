"""The streams that gateways and the workers of other groups have opened to this worker.

A stream is served only under the grant for which it was opened, and its messages are accepted in sequence. A
gateway that stops responding is reported, so that its clients can resume their sessions at another one.

A group can have two streams here, because its previous primary may not know yet that it has been replaced.
Outbox messages are confirmed on both, since this worker cannot tell which will survive.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any

from msgspec import Struct, field

from connserver.cluster.codec import encode
from connserver.cluster.messages import (
    OpenStream,
    OutboxAck,
    OutboxBatch,
    OutputBatch,
    Outputs,
    Requests,
    StreamAck,
    StreamOpened,
    StreamProbe,
    StreamResend,
    WrongGrant,
)
from connserver.cluster.stream import Duplex

STREAM_TIMEOUT_S = 5.0
"""A stream that is silent for this long is closed. Peers send a heartbeat at least every two seconds."""

HEARTBEAT_S = 1.0
"""The heartbeat interval while reading is paused, when the peers' heartbeats go unanswered."""

BLOCKED_S = 1.0
"""A longer gap between ticks means that this process was blocked, so the silence of peers is not counted."""

ACK_INTERVAL_S = 0.08
"""The minimum interval of standalone acknowledgements, each of which wakes its receiver."""

WORK = (Requests, OutboxBatch)
"""Messages with something to execute."""

Send = Callable[[bytes, bytes], object]
Received = Callable[[int, int], None]
"""Called with a gateway's boot and the op up to which it has received all outputs."""


class InboundStream(Struct):
    """An open stream. `name` and `boot` identify the gateway or worker that opened it.

    `serial` is never reused. `attempt` is copied from its OpenStream message.
    """

    identity: bytes
    name: str
    boot: int
    duplex: Duplex
    serial: int
    attempt: int
    has_outbox_messages: bool = False
    """Whether an outbox message has been received on this stream."""
    confirming: bool = False
    """Whether outbox messages are confirmed on this stream. That starts once the cursor at the time of
    opening has committed.
    """
    unacknowledged: deque[tuple[int, int]] = field(default_factory=deque)
    """(number, op) of outputs that the gateway has not acknowledged."""
    is_caught_up: bool = False
    """Whether a probe has shown that everything the peer had sent has arrived."""

    def acknowledged(self, number: int) -> int:
        """The op of the last outputs that this number acknowledges; 0 if it acknowledges nothing new."""
        op = 0
        while self.unacknowledged and self.unacknowledged[0][0] <= number:
            op = self.unacknowledged.popleft()[1]
        return op


class InboundStreams:
    """All open streams under one grant. `groups()` returns the known groups, for `StreamOpened`."""

    def __init__(
        self,
        grant: int,
        send: Send,
        received: Received = lambda boot, op: None,
        groups: Callable[[], list[int]] = list,
    ) -> None:
        self.grant = grant
        self._send = send
        self._received = received
        self._groups = groups
        self._by_identity: dict[bytes, InboundStream] = {}
        self._by_boot: dict[int, InboundStream] = {}
        self._by_group: dict[int, list[InboundStream]] = {}
        self._heartbeat_at = 0.0
        self._acked_at = -inf
        self._ticked = 0.0
        self._paused_since: float | None = None
        self.paused_s = 0.0
        """Total time in which nothing was read, in seconds."""
        self._serials = 0

    def receive(
        self, identity: bytes, message: Any, now: float
    ) -> tuple[InboundStream, Requests | OutboxBatch] | None:
        """Handle a message on an open stream. Return it with its stream if it must be executed now."""
        stream = self._by_identity.get(identity)
        if stream is None or getattr(message, "grant", None) != self.grant:
            # The sender still uses a stream of an earlier grant, or one that has been closed here.
            self._send(identity, encode(WrongGrant(getattr(message, "grant", 0), self.grant)))
            return None
        if isinstance(message, WORK):
            accepted = stream.duplex.accept(message.number, message.acked, now)
            self._acknowledged(stream, message.acked)
            # A retransmitted batch, or one that follows a lost batch, is not accepted.
            return (stream, message) if accepted else None
        if isinstance(message, StreamAck | StreamProbe | StreamResend):
            stream.duplex.handle_control(message, now)
            if isinstance(message, StreamAck):
                self._acknowledged(stream, message.acked)
            elif isinstance(message, StreamProbe) and message.last == stream.duplex.receiver.received:
                stream.is_caught_up = True
        return None

    def hears(self, identity: bytes, now: float) -> None:
        """Record that a chunk of a long message has arrived, so that its sender does not time out."""
        stream = self._by_identity.get(identity)
        if stream is not None:
            stream.duplex.hears(now)

    def _acknowledged(self, stream: InboundStream, number: int) -> None:
        op = stream.acknowledged(number) if stream.unacknowledged else 0
        if op:
            self._received(stream.boot, op)

    def acknowledged_by(self, identity: bytes, message: Requests | OutboxBatch, now: float) -> None:
        """Process only the acknowledgement in a message whose work cannot be accepted now."""
        stream = self._by_identity.get(identity)
        if stream is not None and message.grant == self.grant:
            stream.duplex.hears(now)
            stream.duplex.sender.acknowledged(message.acked, now)
            self._acknowledged(stream, message.acked)

    def probe_gateways(self) -> None:
        """Ask the gateways that have unacknowledged outputs to acknowledge them now."""
        for stream in self._by_boot.values():
            if stream.unacknowledged:
                self._send(stream.identity, encode(StreamProbe(self.grant, stream.unacknowledged[-1][0])))

    def open(self, identity: bytes, message: OpenStream, now: float) -> InboundStream | None:
        """Open a stream. Return None if it is for another grant, or if a later attempt has overtaken it.

        Accepting the stale attempt would restart the numbering, and the gateway would drop new outputs as
        duplicates.
        """
        if message.grant != self.grant:
            self._send(identity, encode(WrongGrant(message.grant, self.grant)))
            return None
        previous = self._by_identity.get(identity)
        if previous is not None and message.attempt < previous.attempt:
            return None
        duplex = Duplex(self.grant, lambda data: self._send(identity, data), now)
        self._serials += 1
        stream = InboundStream(identity, message.sender, message.boot, duplex, self._serials, message.attempt)
        if previous is not None:
            self.close(previous)
        self._by_identity[identity] = stream
        source = source_of(message.sender)
        if source is not None:
            self._by_group.setdefault(source, []).append(stream)
        else:
            self._by_boot[message.boot] = stream
        self._send(identity, encode(StreamOpened(self.grant, self._groups(), message.attempt)))
        return stream

    def outputs(self, batch: OutputBatch, view: int, op: int, now: float) -> None:
        """Send committed outputs to their gateway. If it has no stream, it gets them when it opens one."""
        stream = self._by_boot.get(batch.gateway)
        if stream is None:
            return

        def make(number: int, acked: int) -> Outputs:
            stream.unacknowledged.append((number, op))
            return Outputs(
                self.grant, number, acked, view, op, batch.targets, batch.kinds, batch.answers, batch.bodies
            )

        if not stream.duplex.send(make, now):
            # The gateway has too much unacknowledged data. It catches up on its next stream.
            self.close(stream)

    def outbox_acked(self, source: int, target: int, upto: int, now: float, round_: int = 0) -> None:
        """Confirm to another group that the effects of its outbox messages through `upto` have committed.

        `round_` is this group's current round.
        """

        def make(number: int, acked: int) -> OutboxAck:
            return OutboxAck(self.grant, number, acked, target, upto, round_)

        for stream in [stream for stream in self._by_group.get(source, ()) if stream.confirming]:
            if not stream.duplex.send(make, now):
                self.close(stream)

    def start_confirming(self, serial: int) -> None:
        """Start confirming outbox messages on this stream, now that its initial cursor has committed."""
        for stream in self._by_identity.values():
            if stream.serial == serial:
                stream.confirming = True

    def set_reading(self, reading: bool, now: float) -> None:
        """Record that reading is paused or resumed. A pause does not count towards the peers' timeouts."""
        if not reading:
            if self._paused_since is None:
                self._paused_since = now
        elif self._paused_since is not None:
            self._add_pause(now - self._paused_since, now)
            self._paused_since = None

    def _add_pause(self, seconds: float, now: float) -> None:
        self.paused_s += seconds
        for stream in self._by_identity.values():
            stream.duplex.last_received = min(now, stream.duplex.last_received + seconds)

    def tick(self, now: float) -> list[int]:
        """Send acknowledgements and probes; returns the boots of gateways that have timed out."""
        heartbeat = self._paused_since is not None and now - self._heartbeat_at >= HEARTBEAT_S
        if heartbeat:
            self._heartbeat_at = now
        # A long callback blocks the process first, and then pauses reading, because its time slice is over.
        read_until = now if self._paused_since is None else self._paused_since
        gap_s = read_until - self._ticked
        if self._ticked and gap_s > BLOCKED_S:
            self._add_pause(gap_s, now)
        if self._paused_since is not None:
            self._add_pause(now - self._paused_since, now)
            self._paused_since = now
        self._ticked = now
        may_send = heartbeat or now - self._acked_at >= ACK_INTERVAL_S
        if may_send:
            self._acked_at = now
        timed_out = []
        for stream in list(self._by_identity.values()):
            if now - stream.duplex.last_received > STREAM_TIMEOUT_S:
                if self._by_boot.get(stream.boot) is stream:  # otherwise it has a newer stream
                    timed_out.append(stream.boot)
                self.close(stream)
            elif may_send:
                stream.duplex.tick(now, heartbeat=heartbeat)
        return timed_out

    def __len__(self) -> int:
        return len(self._by_identity)

    @property
    def boots(self) -> frozenset[int]:
        """The gateways that have a stream."""
        return frozenset(self._by_boot)

    def of_gateway(self, boot: int) -> InboundStream | None:
        """The gateway's open stream."""
        return self._by_boot.get(boot)

    def close(self, stream: InboundStream) -> None:
        """Stop serving this stream; its peer opens another one and sends everything unacknowledged again."""
        if self._by_identity.get(stream.identity) is stream:
            del self._by_identity[stream.identity]
        if self._by_boot.get(stream.boot) is stream:
            del self._by_boot[stream.boot]
        source = source_of(stream.name)
        if source is not None:
            self._by_group[source].remove(stream)


def source_of(sender: str) -> int | None:
    """The group whose worker opened a stream; None for a gateway."""
    number = sender.removeprefix("group:")
    return int(number) if number != sender and number.isdigit() else None
