"""How gateways and workers connect to a worker: over a pipe or ZeroMQ, as the worker's endpoint says.

`pipe://PATH`, between processes of one machine, is a pipe (`connserver.transport.pipes`): a message wakes
only the process that receives it. `tcp://…` and `ipc://…` are ZeroMQ sockets, which encrypt connections
between machines; a message then also wakes a thread on each side. Either way it arrives whole and in order,
or not at all, and a new connection replaces an older one of the same identity.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from connserver.transport import sockets
from connserver.transport.driver import Port
from connserver.transport.pipes import Pipe, PipeServer
from connserver.transport.sockets import Context, Sent

PIPE: Final = "pipe://"
"""Begins the endpoint of a worker that listens on a pipe."""


class Channel(Protocol):
    """A connection to a worker. It is made again whenever it ends."""

    def send(self, payload: bytes) -> Sent:
        """Send without waiting."""

    def close(self) -> None:
        """Close for good; can be called twice."""


class Listener(Protocol):
    """The end of a worker, for all who connect to it."""

    def send(self, identity: bytes, payload: bytes) -> Sent:
        """Send to the newest connection of this identity, without waiting."""

    def set_reading(self, reading: bool) -> None:
        """False: pause reading. Messages then wait, at last at their senders."""

    def close(self) -> None:
        """Close all connections and stop listening; can be called twice."""


def connect(
    loop: asyncio.AbstractEventLoop,
    context: Context,
    identity: bytes,
    endpoint: str,
    on_message: Callable[[bytes], None],
    on_connected: Callable[[], None] = lambda: None,
    on_piece: Callable[[], None] = lambda: None,
) -> Channel:
    """Connect to a worker; zmq.ZMQError if the endpoint is invalid.

    `on_connected()` is called after each connect, but only by pipes. `on_piece()` is called while a long
    message arrives from another machine.
    """
    if endpoint.startswith(PIPE):
        return Pipe(loop, endpoint.removeprefix(PIPE), identity, on_message, on_connected)
    return _Dealer(loop, sockets.dealer(context, identity, endpoint), on_message, on_piece)


def listen(
    loop: asyncio.AbstractEventLoop,
    context: Context,
    endpoint: str,
    on_message: Callable[[bytes, bytes], None],
    on_piece: Callable[[bytes], None] = lambda identity: None,
) -> tuple[Listener, str]:
    """Listen, and return the endpoint for others, with the port if a wildcard was given.

    `on_message(identity, payload)` is called for each message, and `on_piece(identity)` while a long one
    arrives from another machine. Raises OSError or zmq.ZMQError.
    """
    if endpoint.startswith(PIPE):
        return PipeServer(loop, endpoint.removeprefix(PIPE), on_message), endpoint
    router = sockets.router(context)
    try:
        bound = sockets.bind(router, endpoint)
    except Exception:
        router.close()
        raise
    return _Router(loop, router, on_message, on_piece), bound


class _Dealer:
    """A `Channel` over ZeroMQ."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        socket: sockets.Socket,
        on_message: Callable[[bytes], None],
        on_piece: Callable[[], None],
    ) -> None:
        self._port = Port(loop, socket, lambda frames: on_message(frames[-1]), lambda frames: on_piece())
        self.close = self._port.close

    def send(self, payload: bytes) -> Sent:
        return self._port.send([payload])


class _Router:
    """A `Listener` over ZeroMQ."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        socket: sockets.Socket,
        on_message: Callable[[bytes, bytes], None],
        on_piece: Callable[[bytes], None],
    ) -> None:
        self._on_message = on_message
        self._port = Port(loop, socket, self._received, lambda frames: on_piece(frames[0]))
        self.set_reading, self.close = self._port.set_reading, self._port.close

    def send(self, identity: bytes, payload: bytes) -> Sent:
        return self._port.send([identity, payload])

    def _received(self, frames: list[bytes]) -> None:
        if len(frames) == 2 and is_newest_connection(frames[0]):
            self._on_message(frames[0], frames[1])


def is_newest_connection(identity: bytes) -> bool:
    """Whether a message comes from the newest connection of its sender.

    When a peer connects again under the same identity, ZeroMQ's ROUTER gives the old connection another
    identity, which begins with NUL. Messages that still arrive from there are older than those of the new
    connection, so they must be dropped.
    """
    return not identity.startswith(b"\0")
