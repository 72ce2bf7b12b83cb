"""Messages between two processes on one machine, over `connserver.transport.streams`.

Used between gossip processes, workers and gateways. ZeroMQ would wake three more threads per message and cost
two to three times as much. Messages arrive whole and in order until the connection ends. How much a peer can
leave unread is limited.

Format: the length of a message in four bytes, little-endian, then the message. The first message is the name
of the process that has connected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from struct import Struct
from typing import Any

from connserver.limits import PIPE_UNREAD_BYTES, WIRE_MESSAGE_BYTES
from connserver.transport import streams
from connserver.transport.links import RECONNECT_MS
from connserver.transport.sockets import SendResult

MAX_NAME_BYTES = 255
"""Maximum size of a connecting process's name."""

READ_AHEAD_BYTES = 65_536
"""A paused connection reads this far, so that it has a message ready when its turn comes."""

_LENGTH = Struct("<I")
_LARGE_BYTES = 65_536
"""From this size on, copying a message costs more than a second buffer for it."""


class _Connection(asyncio.Protocol):
    """One end of a connection; calls `on_message(connection, payload)` for each message."""

    def __init__(
        self, on_message: Callable[[_Connection, bytes], None], on_lost: Callable[[_Connection], None]
    ) -> None:
        self.name = b""
        """The name of the process that has connected. The server sets it from the first message."""
        self.number = 0
        """The order in which the server accepted this connection. Names can arrive in a different order."""
        self._on_message = on_message
        self._on_lost = on_lost
        self._unread = bytearray()
        self._is_paused = False
        self._awaits_turn = False
        """True from a pause until `_take_turn` runs after it. Meanwhile new data is only buffered, so that
        connections resume in the server's order."""
        self._transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._on_lost(self)

    def data_received(self, data: bytes) -> None:
        """Pass on each complete message."""
        if not (self._unread or self._awaits_turn):
            size = _LENGTH.size
            if len(data) >= size and _LENGTH.unpack_from(data)[0] == len(data) - size:
                self._on_message(self, data[size:])  # one message, as in most reads
                return
        self._unread += data
        if not self._awaits_turn:
            self._read()
        elif len(self._unread) >= READ_AHEAD_BYTES:
            self._transport.pause_reading()

    def _read(self) -> None:
        unread = self._unread
        at, size = 0, _LENGTH.size
        while self._transport is not None and not self._is_paused and len(unread) - at >= size:
            (length,) = _LENGTH.unpack_from(unread, at)
            if length > WIRE_MESSAGE_BYTES:
                self.close()
                return
            end = at + size + length
            if end > len(unread):
                break
            with memoryview(unread) as view:
                payload = bytes(view[at + size : end])
            self._on_message(self, payload)
            at = end
        del unread[:at]

    def set_reading(self, reading: bool, loop: asyncio.AbstractEventLoop) -> None:
        """See PipeServer."""
        is_unchanged = self._is_paused is not reading
        if is_unchanged:
            return
        self._is_paused = not reading
        self._awaits_turn = True
        if reading:
            loop.call_soon(self._take_turn)

    def _take_turn(self) -> None:
        self._awaits_turn = self._is_paused  # a connection before this one may have caused another pause
        self._read()
        needs_data = not self._is_paused or len(self._unread) < READ_AHEAD_BYTES
        if needs_data and self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def send(self, payload: bytes, before: bytes = b"") -> SendResult:
        """Send `before` and `payload` as one message, without waiting."""
        transport = self._transport
        if transport is None or transport.is_closing():
            return SendResult.UNREACHABLE
        if transport.get_write_buffer_size() > PIPE_UNREAD_BYTES:
            return SendResult.FULL
        head = _LENGTH.pack(len(before) + len(payload)) + before
        if len(payload) < _LARGE_BYTES:
            transport.write(head + payload)
        else:
            transport.writelines((head, payload))  # without a copy
        return SendResult.YES

    def close(self) -> None:
        """Close at once; unsent messages are lost."""
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()


class PipeServer:
    """Accepts named connections, and calls `on_message(name, payload)` for each message.

    A new connection replaces an older one with the same name. An existing socket file is replaced. Raises
    OSError if it cannot listen at `path`.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, path: str, on_message: Callable[[bytes, bytes], None]
    ) -> None:
        self._loop = loop
        self._on_message = on_message
        self._is_reading = True
        self._connections: dict[bytes, _Connection] = {}
        self._unnamed: set[_Connection] = set()
        self._accepted = 0
        self._server = streams.StreamServer(loop, path, self._new_connection)

    def _new_connection(self) -> _Connection:
        connection = _Connection(self._on_payload, self._on_connection_lost)
        self._accepted += 1
        connection.number = self._accepted
        connection.set_reading(self._is_reading, self._loop)
        self._unnamed.add(connection)
        return connection

    def send(self, name: bytes, payload: bytes) -> SendResult:
        """Send to the connection of this name, without waiting."""
        connection = self._connections.get(name)
        return SendResult.UNREACHABLE if connection is None else connection.send(payload)

    def set_reading(self, reading: bool) -> None:
        """Pause or resume reading. While paused, messages queue in the sockets and then at their senders."""
        self._is_reading = reading
        for connection in [*self._unnamed, *self._connections.values()]:
            connection.set_reading(reading, self._loop)

    def close(self) -> None:
        """Close all connections and stop listening. Idempotent."""
        self._server.close()
        for connection in [*self._connections.values(), *self._unnamed]:
            connection.close()
        self._connections.clear()
        self._unnamed.clear()

    def _on_payload(self, connection: _Connection, payload: bytes) -> None:
        if connection.name:
            self._on_message(connection.name, payload)
            if not self._is_reading and connection.name in self._connections:
                # It goes last after the pause, or one busy peer would keep all others from being heard.
                self._connections[connection.name] = self._connections.pop(connection.name)
        elif 0 < len(payload) <= MAX_NAME_BYTES:
            self._unnamed.discard(connection)
            connection.name = payload
            current = self._connections.setdefault(payload, connection)
            # An older connection's name can be read after a newer one's, and must not displace it.
            if current.number < connection.number:
                self._connections[payload] = connection
                current.close()
            elif current is not connection:
                connection.close()
        else:
            connection.close()

    def _on_connection_lost(self, connection: _Connection) -> None:
        self._unnamed.discard(connection)
        if self._connections.get(connection.name) is connection:
            del self._connections[connection.name]


class Pipe:
    """A connection to a PipeServer that reconnects automatically.

    Calls `on_message(payload)` for each message and `on_connected()` after each connect. Once it has been
    connected, it calls `on_exited()` after every attempt that finds nothing listening, which means that the
    peer has exited.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        path: str,
        name: bytes,
        on_message: Callable[[bytes], None],
        on_connected: Callable[[], None] = lambda: None,
        on_exited: Callable[[], None] = lambda: None,
    ) -> None:
        self._loop = loop
        self._path = path
        self._name = name
        self._on_message = on_message
        self._on_connected = on_connected
        self._on_exited = on_exited
        self._was_connected = False
        self._connection: _Connection | None = None
        self._closed = False
        self._failures = 0
        self._timer: asyncio.Handle = loop.call_soon(self._start_connecting)
        self._connecting: asyncio.Task[None] | None = None

    def send(self, payload: bytes, before: bytes = b"") -> SendResult:
        """Send `before` and `payload` as one message, without waiting."""
        return SendResult.UNREACHABLE if self._connection is None else self._connection.send(payload, before)

    def close(self) -> None:
        """Close permanently. Idempotent."""
        self._closed = True
        self._timer.cancel()
        if self._connecting is not None:
            self._connecting.cancel()
        if self._connection is not None:
            self._connection.close()

    def _start_connecting(self) -> None:
        self._connecting = self._loop.create_task(self._connect())

    async def _connect(self) -> None:
        try:
            _, connection = await streams.connect(
                self._path,
                lambda: _Connection(lambda _, payload: self._on_message(payload), self._on_connection_lost),
            )
        except OSError as error:
            self._schedule_reconnect()
            if self._was_connected and isinstance(error, ConnectionRefusedError | FileNotFoundError):
                self._on_exited()
            return
        if self._closed:
            connection.close()
            return
        self._connection = connection
        self._was_connected = True
        self._failures = 0
        connection.send(self._name)
        self._on_connected()

    def _on_connection_lost(self, connection: _Connection) -> None:
        self._connection = None
        self._schedule_reconnect()

    def _schedule_reconnect(self) -> None:
        if not self._closed:
            self._failures += 1
            self._timer = self._loop.call_later(
                RECONNECT_MS.delay(self._failures) / 1000, self._start_connecting
            )
