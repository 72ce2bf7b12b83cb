"""Connections to a worker from gateways and other workers, over a pipe or ZeroMQ.

The worker's endpoint selects the transport. `pipe://PATH` connects processes on one machine
(`connserver.transport.pipes`), and a message wakes only its receiver. `tcp://…` and `ipc://…` use ZeroMQ,
which encrypts connections between machines but also wakes an I/O thread on each side. With either transport,
a message arrives complete and in order or not at all, and a new connection replaces an older one with the
same identity.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from connserver.transport import sockets
from connserver.transport.driver import Port
from connserver.transport.pipes import Pipe, PipeServer
from connserver.transport.sockets import Context, SendResult

PIPE: Final = "pipe://"
"""The prefix of the endpoint of a worker that listens on a pipe."""


class Channel(Protocol):
    """A connection to a worker that reconnects automatically."""

    def send(self, payload: bytes) -> SendResult:
        """Send without waiting."""

    def close(self) -> None:
        """Close permanently. Idempotent."""


class Listener(Protocol):
    """The worker's end of all connections to it."""

    def send(self, identity: bytes, payload: bytes) -> SendResult:
        """Send to the newest connection of this identity, without waiting."""

    def set_reading(self, reading: bool) -> None:
        """Pause or resume reading. While paused, messages queue up, eventually at their senders."""

    def close(self) -> None:
        """Close all connections and stop listening. Idempotent."""


def connect(
    loop: asyncio.AbstractEventLoop,
    context: Context,
    identity: bytes,
    endpoint: str,
    on_message: Callable[[bytes], None],
    on_connected: Callable[[], None] = lambda: None,
    on_chunk: Callable[[], None] = lambda: None,
) -> Channel:
    """Connect to a worker. Raises zmq.ZMQError if the endpoint is invalid.

    Pipes call `on_connected()` after each connect. ZeroMQ calls `on_chunk()` while a large message is
    arriving.
    """
    if endpoint.startswith(PIPE):
        return Pipe(loop, endpoint.removeprefix(PIPE), identity, on_message, on_connected)
    return _Dealer(loop, sockets.dealer(context, identity, endpoint), on_message, on_chunk)


def listen(
    loop: asyncio.AbstractEventLoop,
    context: Context,
    endpoint: str,
    on_message: Callable[[bytes, bytes], None],
    on_chunk: Callable[[bytes], None] = lambda identity: None,
) -> tuple[Listener, str]:
    """Listen, and return the listener and its endpoint, with a wildcard port resolved.

    `on_message(identity, payload)` is called for each message, and `on_chunk(identity)` while a large one is
    arriving over ZeroMQ. Raises OSError or zmq.ZMQError.
    """
    if endpoint.startswith(PIPE):
        return PipeServer(loop, endpoint.removeprefix(PIPE), on_message), endpoint
    router = sockets.router(context)
    try:
        bound = sockets.bind(router, endpoint)
    except Exception:
        router.close()
        raise
    return _Router(loop, router, on_message, on_chunk), bound


class _Dealer:
    """A `Channel` over ZeroMQ."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        socket: sockets.Socket,
        on_message: Callable[[bytes], None],
        on_chunk: Callable[[], None],
    ) -> None:
        self._port = Port(loop, socket, lambda frames: on_message(frames[-1]), lambda frames: on_chunk())
        self.close = self._port.close

    def send(self, payload: bytes) -> SendResult:
        return self._port.send([payload])


class _Router:
    """A `Listener` over ZeroMQ."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        socket: sockets.Socket,
        on_message: Callable[[bytes, bytes], None],
        on_chunk: Callable[[bytes], None],
    ) -> None:
        self._on_message = on_message
        self._port = Port(loop, socket, self._on_frames, lambda frames: on_chunk(frames[0]))
        self.set_reading, self.close = self._port.set_reading, self._port.close

    def send(self, identity: bytes, payload: bytes) -> SendResult:
        return self._port.send([identity, payload])

    def _on_frames(self, frames: list[bytes]) -> None:
        if len(frames) == 2 and is_newest_connection(frames[0]):
            self._on_message(frames[0], frames[1])


def is_newest_connection(identity: bytes) -> bool:
    """Whether a message comes from the newest connection of its sender.

    When a peer connects again under the same identity, ZeroMQ's ROUTER gives the old connection another
    identity, which begins with NUL. Messages that still arrive from there are older than those of the new
    connection, so they must be dropped.
    """
    return not identity.startswith(b"\0")
