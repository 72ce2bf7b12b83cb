"""`OutboxStream`, which sends outbox messages to the current primary of another group.

The target first reports its cursor, the number of the last message that it has applied. All unconfirmed
messages are then sent in order, followed by new ones. The target ignores those up to its cursor.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import (
    OpenStream,
    OutboxAck,
    OutboxBatch,
    RouteEntry,
    StreamAck,
    StreamOpened,
    StreamProbe,
    StreamResend,
    WrongGrant,
)
from connserver.cluster.stream import Duplex
from connserver.errors import WireError
from connserver.transport import channels, sockets
from connserver.transport.sockets import SendResult

REOPEN_S = 0.2
"""An OpenStream without a reply is repeated after this time."""
CONNECTING_S = 1.0
"""A connection to a running worker takes less than this time."""
HEARTBEAT_S = 1.0
MAX_OUTBOX_BATCH = 512
"""Bounds the size of messages after an outage."""

MAX_VOLATILE_MESSAGES = 1_024
"""How many volatile messages can wait for a stream to start. The oldest are dropped."""

Unconfirmed = Callable[[int], list[tuple[int, bytes]]]
"""The committed outbox messages to a group that it has not confirmed: (number, body)."""
Confirmed = Callable[[int, int, int], None]
"""Called with a group, the number through which it has confirmed messages, and its round."""
CursorReceived = Callable[[int, int, int, list[int]], None]
"""Called for a stream's first confirmation, with the group, its cursor, its round and the groups it knows."""
RoundAndGroupCount = Callable[[], tuple[int, int]]
"""Returns this group's round, and the number of groups that it knows."""


class OutboxStream:
    """The stream to the primary of one group, at `route`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: sockets.Context,
        group: int,
        boot: int,
        route: RouteEntry,
        unconfirmed: Unconfirmed,
        on_confirmed: Confirmed,
        on_cursor: CursorReceived,
        round_and_group_count: RoundAndGroupCount,
    ) -> None:
        self.route = route
        self._loop = loop
        self._group = group
        self._boot = boot
        self._unconfirmed = unconfirmed
        self._on_confirmed = on_confirmed
        self._on_cursor = on_cursor
        self._round_and_group_count = round_and_group_count
        self._duplex: Duplex | None = None
        """None while the stream is not open, in which case `tick` asks the target to open it."""
        self._has_cursor = False
        """Whether the target has reported its cursor since the stream was opened. Messages wait for that."""
        self._groups: list[int] = []
        """The groups that the target knew when it opened the stream."""
        self._volatile: deque[tuple[int, bytes]] = deque(maxlen=MAX_VOLATILE_MESSAGES)
        """Outbox messages without a number that are sent when the stream begins. Others are kept in the
        outbox."""
        self._opening_at = float("-inf")
        """When the socket last accepted an OpenStream."""
        self._created_at = self.heard_at = loop.time()
        self._heartbeat_at = 0.0
        identity = b"group:%d:%x:%x" % (group, boot, route.grant)
        self._channel = channels.connect(loop, context, identity, route.endpoint, self._received, self.tick)
        self.tick()

    def send(self, outbox_messages: list[tuple[int, bytes]]) -> None:
        """Send committed outbox messages, now or when the stream has begun."""
        if self._duplex is None or not self._has_cursor:
            self._volatile.extend((number, body) for number, body in outbox_messages if not number)
            return
        for start in range(0, len(outbox_messages), MAX_OUTBOX_BATCH):
            part = outbox_messages[start : start + MAX_OUTBOX_BATCH]
            numbers = [number for number, _ in part]
            bodies = [body for _, body in part]
            is_within_limit = self._duplex.send(
                lambda number, acked, numbers=numbers, bodies=bodies: OutboxBatch(  # type: ignore[misc]
                    self.route.grant,
                    number,
                    acked,
                    self._group,
                    numbers,
                    bodies,
                    *self._round_and_group_count(),
                ),
                self._loop.time(),
            )
            if not is_within_limit:
                # Too much is unacknowledged. The next stream starts with all unconfirmed messages.
                self._duplex = None
                return

    @property
    def connecting(self) -> bool:
        """Whether the socket is still connecting. False after CONNECTING_S, even if there is no response."""
        now = self._loop.time()
        waiting = self._duplex is None and now - self._opening_at >= REOPEN_S
        return waiting and now - self._created_at < CONNECTING_S

    @property
    def is_idle(self) -> bool:
        """Whether the stream is open, and nothing waits for an acknowledgement."""
        return self._duplex is not None and self._duplex.is_idle

    def tick(self) -> None:
        """Ask for the stream to be opened, or send acknowledgements, probes and heartbeats if it is open."""
        now = self._loop.time()
        if self._duplex is None:
            if now - self._opening_at >= REOPEN_S:
                opening = OpenStream(f"group:{self._group}", self._boot, self.route.grant, 0)
                if self._channel.send(encode(opening)) is SendResult.YES:
                    self._opening_at = now
            return
        heartbeat = now - self._heartbeat_at >= HEARTBEAT_S
        if heartbeat:
            self._heartbeat_at = now
        self._duplex.tick(now, heartbeat=heartbeat)

    def close(self) -> None:
        """Close the connection."""
        self._channel.close()

    def _received(self, payload: bytes) -> None:
        try:
            message = decode(payload)
        except WireError:
            return
        now = self.heard_at = self._loop.time()
        if isinstance(message, WrongGrant):
            self._duplex = None
        elif getattr(message, "grant", None) != self.route.grant:
            return
        elif isinstance(message, StreamOpened):
            if self._duplex is None:
                self._duplex = Duplex(self.route.grant, self._channel.send, now)
                self._has_cursor = False
                self._groups = message.groups
        elif self._duplex is None:
            return
        elif isinstance(message, OutboxAck):
            if self._duplex.accept(message.number, message.acked, now):
                self._confirmed(message)
        elif isinstance(message, StreamAck | StreamProbe | StreamResend):
            self._duplex.handle_control(message, now)

    def _confirmed(self, message: OutboxAck) -> None:
        if self._has_cursor:
            self._on_confirmed(message.target, message.upto, message.round)
            return
        self._on_cursor(message.target, message.upto, message.round, self._groups)
        # begin with all unconfirmed outbox messages; later ones follow through `send`
        self._has_cursor = True
        volatile, self._volatile = list(self._volatile), deque(maxlen=MAX_VOLATILE_MESSAGES)
        self.send([*self._unconfirmed(self.route.group), *volatile])
