"""Byte streams between the processes of one account on one machine, addressed by a path.

The path must be in a private directory. It is a Unix socket, or else the file of a port (see
`connserver.transport.loopback`). On a port, the caller's protocol is created only after the handshake.

Connecting raises ConnectionRefusedError or FileNotFoundError only if nothing of ours listens at the path.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from connserver import system
from connserver.system.event_loop import accept_unix, connect_unix
from connserver.transport import loopback
from connserver.transport.handshake import Handshake

BACKLOG: Final = 1_024
"""Connections that may wait to be accepted: all workers of a node start together."""
MAX_HANDSHAKES: Final = 256
"""Unauthenticated connections to one port. Another one displaces the oldest, so idle ones lock nobody out."""


class StreamServer:
    """Listens from its creation, and serves each connection with `create_protocol()` once the loop runs.

    It replaces an earlier server at `path`. Raises OSError if it cannot listen.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, path: str, create_protocol: Callable[[], asyncio.Protocol]
    ) -> None:
        self._loop = loop
        self._create_protocol = create_protocol
        self._handshakes: dict[_Authenticator[asyncio.Protocol], None] = {}
        with ExitStack() as on_error:
            if system.HAS_UNIX_SOCKETS:
                Path(path).unlink(missing_ok=True)
                self._socket = on_error.enter_context(system.unix_socket())
                self._socket.bind(path)
                self._socket.listen(BACKLOG)
            else:
                self._key = loopback.new_key()
                self._socket = on_error.enter_context(socket.socket())
                system.bind_port(self._socket, system.LOOPBACK, 0)
                self._socket.listen(BACKLOG)
                loopback.write_address(path, self._socket.getsockname()[1], self._key)
            on_error.pop_all()
        self._server: asyncio.AbstractServer | None = None
        self._opening = loop.create_task(self._open())

    def close(self) -> None:
        """Stop listening. Connections that have a protocol stay open. Idempotent."""
        self._opening.cancel()
        if self._server is not None:
            self._server.close()
        self._socket.close()
        for authenticator in list(self._handshakes):
            authenticator.abort(ConnectionAbortedError())

    async def _open(self) -> None:
        if self._socket.family == socket.AF_INET:
            self._server = await self._loop.create_server(self._accept, sock=self._socket, backlog=BACKLOG)
        else:
            self._server = await accept_unix(self._loop, self._create_protocol, self._socket, BACKLOG)

    def _accept(self) -> asyncio.Protocol:
        if len(self._handshakes) >= MAX_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.abort(ConnectionAbortedError())
        authenticator = _Authenticator(
            self._loop, Handshake(self._key, is_client=False), self._create_protocol
        )
        self._handshakes[authenticator] = None
        authenticator.outcome.add_done_callback(lambda _: self._handshakes.pop(authenticator, None))
        return authenticator


class _Authenticator[ProtocolT: asyncio.Protocol](asyncio.Protocol):
    """Runs a handshake, and then hands its connection over to `create_protocol()`."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, handshake: Handshake, create_protocol: Callable[[], ProtocolT]
    ) -> None:
        self.outcome: asyncio.Future[ProtocolT | OSError] = loop.create_future()
        self._handshake = handshake
        self._create_protocol = create_protocol
        self._transport: Any = None
        timer = loop.call_later(loopback.HANDSHAKE_TIMEOUT_S, self.abort, _timed_out())
        self.outcome.add_done_callback(lambda _: timer.cancel())

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        if self.outcome.done():  # aborted between the accept and this call
            transport.abort()
        else:
            transport.write(self._handshake.greeting)

    def connection_lost(self, exc: Exception | None) -> None:
        self.abort(_closed_early())

    def data_received(self, data: bytes) -> None:
        if self.outcome.done():
            return
        needed = self._handshake.needed
        try:
            self._transport.write(self._handshake.receive(data[:needed]))
        except ConnectionRefusedError as error:
            self.abort(error)
            return
        if not self._handshake.needed:
            protocol = self._create_protocol()
            self.outcome.set_result(protocol)
            self._transport.set_protocol(protocol)
            protocol.connection_made(self._transport)
            if len(data) > needed:
                protocol.data_received(data[needed:])

    def abort(self, error: OSError) -> None:
        """Close the connection, unless it has been handed over."""
        if not self.outcome.done():
            self.outcome.set_result(error)
            if self._transport is not None:
                self._transport.abort()


async def connect[ProtocolT: asyncio.Protocol](
    path: str, create_protocol: Callable[[], ProtocolT]
) -> tuple[asyncio.Transport, ProtocolT]:
    """Connect to a StreamServer, or raise OSError."""
    loop = asyncio.get_running_loop()
    if system.HAS_UNIX_SOCKETS:
        return await connect_unix(loop, create_protocol, path)
    address = loopback.read_address(path)
    handshake = Handshake(address.key, is_client=True)
    # libuv reports a refusal at once, as `system.connect_loopback` does.
    transport, authenticator = await loop.create_connection(
        lambda: _Authenticator(loop, handshake, create_protocol), system.LOOPBACK, address.port
    )
    try:
        while not authenticator.outcome.done():
            _, pending = await asyncio.wait([authenticator.outcome], timeout=loopback.ADDRESS_POLL_S)
            # A silent program on the old port must not delay the connection to a restarted server.
            if pending and loopback.newer_address(path, address):
                authenticator.abort(ConnectionAbortedError(errno.ECONNABORTED, "the server has restarted"))
    except asyncio.CancelledError:
        transport.abort()
        raise
    outcome = authenticator.outcome.result()
    if isinstance(outcome, OSError):
        raise outcome
    return transport, outcome


def connect_blocking(path: str) -> socket.socket:
    """Connect to the StreamServer of another process or thread, or raise OSError."""
    with ExitStack() as on_error:
        if system.HAS_UNIX_SOCKETS:
            connection = on_error.enter_context(system.unix_socket())
            connection.connect(path)
        else:
            address = loopback.read_address(path)
            connection = system.connect_loopback(address.port, loopback.HANDSHAKE_TIMEOUT_S)
            _authenticate(on_error.enter_context(connection), Handshake(address.key, is_client=True))
        on_error.pop_all()
    return connection


def _authenticate(connection: socket.socket, handshake: Handshake) -> None:
    deadline = time.monotonic() + loopback.HANDSHAKE_TIMEOUT_S
    connection.sendall(handshake.greeting)
    while handshake.needed:
        if (left_s := deadline - time.monotonic()) <= 0:
            raise _timed_out()
        connection.settimeout(left_s)
        if not (data := connection.recv(handshake.needed)):
            raise _closed_early()
        connection.sendall(handshake.receive(data))
    connection.settimeout(None)


def _timed_out() -> OSError:
    return TimeoutError(errno.ETIMEDOUT, "the peer has not completed the handshake in time")


def _closed_early() -> OSError:
    return ConnectionResetError(errno.ECONNRESET, "the peer has closed the connection during the handshake")
