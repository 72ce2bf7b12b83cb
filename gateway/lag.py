"""Simulated network delay for `cs-cluster dev --lag`.

A `LaggedConnection` stands between a socket and its client protocol, so other connections pay nothing for it,
and ports, addresses and TLS are unaffected. Like TCP, it keeps the order and limits the bytes in flight.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

JITTER: Final = 0.2
"""Each delay varies by up to this fraction."""

WINDOW_BYTES: Final = 1 << 20
"""With more in flight in one direction, the sender has to wait."""

ITEM_BYTES: Final = 256
"""What an item in flight costs besides its data."""


class DelayLine:
    """Runs actions after about `delay_s`, in order. `on_progress` is called after some have run."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, delay_s: float, on_progress: Callable[[], None]
    ) -> None:
        self.size = 0
        self._loop = loop
        self._delay_s = delay_s
        self._on_progress = on_progress
        self._items: deque[tuple[float, int, Callable[[], object]]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._is_held = False

    def add(self, action: Callable[[], object], size: int = 0) -> None:
        """Delay an action that carries `size` bytes."""
        due = self._loop.time() + self._delay_s * random.uniform(1 - JITTER, 1 + JITTER)
        self._items.append((due, size + ITEM_BYTES, action))
        self.size += size + ITEM_BYTES
        self._schedule()

    def hold(self, is_held: bool) -> None:
        """Stop running actions, or continue."""
        self._is_held = is_held
        self._schedule()

    def clear(self) -> None:
        """Drop what is in flight."""
        self._items.clear()
        self.size = 0

    def _schedule(self) -> None:
        if self._items and self._timer is None and not self._is_held:
            due = self._items[0][0]
            self._timer = self._loop.call_at(due, self._run, due)

    def _run(self, due: float) -> None:
        now = max(due, self._loop.time())  # a timer can fire a little early
        while self._items and not self._is_held and self._items[0][0] <= now:
            _, size, action = self._items.popleft()
            self.size -= size
            action()
        self._timer = None
        self._schedule()
        self._on_progress()


class LaggedConnection(asyncio.Protocol, asyncio.Transport):
    """The protocol of a socket and the transport of `protocol`. It adds about `round_trip_s` between them."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol, round_trip_s: float
    ) -> None:
        super().__init__()
        self._loop = loop
        self._protocol = protocol
        self._round_trip_s = round_trip_s
        self._inbound = DelayLine(loop, round_trip_s / 2, self._limit_reading)
        self._outbound = DelayLine(loop, round_trip_s / 2, self._limit_writing)
        self._is_closing = False
        self._is_reading = True
        self._is_writing = True
        self._is_socket_full = False

    # --- from the socket ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio.Protocol."""
        self._socket = cast(asyncio.Transport, transport)
        self._protocol.connection_made(self)

    def data_received(self, data: bytes) -> None:
        """See asyncio.Protocol."""
        if not self._is_closing:
            self._inbound.add(partial(self._protocol.data_received, data), len(data))
            self._limit_reading()

    def eof_received(self) -> bool:
        """See asyncio.Protocol."""
        if not self._is_closing:
            self._inbound.add(self._deliver_eof)
        return True

    def _deliver_eof(self) -> None:
        if not self._protocol.eof_received():
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the loss after the data in flight, even if the protocol has paused reading."""
        self._outbound.clear()
        self._loop.call_later(0 if self._is_closing else self._round_trip_s, self._deliver_loss, exc)

    def _deliver_loss(self, error: Exception | None) -> None:
        self._stop_receiving()
        self._outbound.clear()
        self._is_writing, self._is_socket_full = True, False  # no callback may follow this one
        self._protocol.connection_lost(error)

    def pause_writing(self) -> None:
        """See asyncio.Protocol."""
        self._is_socket_full = True
        self._limit_writing()

    def resume_writing(self) -> None:
        """See asyncio.Protocol."""
        self._is_socket_full = False
        self._limit_writing()

    # --- backpressure ---

    def _limit_reading(self) -> None:
        has_room = self._inbound.size <= WINDOW_BYTES
        if has_room != self._is_reading and not self._socket.is_closing():
            self._is_reading = has_room
            if has_room:
                self._socket.resume_reading()
            else:
                self._socket.pause_reading()

    def _limit_writing(self) -> None:
        has_room = self._outbound.size <= WINDOW_BYTES and not self._is_socket_full
        if has_room != self._is_writing:
            self._is_writing = has_room
            if has_room:
                self._protocol.resume_writing()
            else:
                self._protocol.pause_writing()

    # --- from the protocol ---

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """The socket itself is withheld, because polling it would bypass the delay."""
        return default if name == "socket" else self._socket.get_extra_info(name, default)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """See asyncio.Transport."""
        self._send(partial(self._socket.write, bytes(data)), len(data))
        self._limit_writing()

    def write_eof(self) -> None:
        """See asyncio.Transport."""
        self._send(self._socket.write_eof)

    def close(self) -> None:
        """See asyncio.Transport."""
        self._send(self._socket.close)
        self._stop_receiving()

    def abort(self) -> None:
        """See asyncio.Transport."""
        self._stop_receiving()
        self._socket.abort()

    def _send(self, action: Callable[[], None], size: int = 0) -> None:
        if not self._is_closing:
            self._outbound.add(partial(self._use_socket, action), size)

    def _use_socket(self, action: Callable[[], None]) -> None:
        try:
            if not self._socket.is_closing():
                action()
        except OSError:  # `write_eof` after the client has reset the connection
            self._socket.abort()

    def _stop_receiving(self) -> None:
        self._is_closing = True
        self._inbound.clear()

    def is_closing(self) -> bool:
        """See asyncio.Transport."""
        return self._is_closing

    def pause_reading(self) -> None:
        """See asyncio.Transport."""
        self._inbound.hold(True)

    def resume_reading(self) -> None:
        """See asyncio.Transport."""
        self._inbound.hold(False)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """See asyncio.Transport."""
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Bytes in flight count as sent, as in a real network."""
        unsent = 0 if self._socket.is_closing() else self._socket.get_write_buffer_size()
        return unsent + max(0, self._outbound.size - WINDOW_BYTES)
