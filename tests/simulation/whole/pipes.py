"""Pipes between the processes of the whole world, in place of `connserver.transport.pipes`.

They use the world's connections, so they stall, break and lose what is in flight like these.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from connserver.transport import sockets
from connserver.transport.driver import Port
from connserver.transport.sockets import SendResult


class SimulatedPipe:
    """The end that connects; see `connserver.transport.pipes.Pipe`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        path: str,
        name: bytes,
        on_message: Callable[[bytes], None],
        on_connected: Callable[[], None],
    ) -> None:
        socket = sockets.dealer(sockets.context(), name, path)
        socket.on_connected = lambda: loop.call_soon(on_connected)  # type: ignore[attr-defined]
        self._port = Port(loop, socket, lambda frames: on_message(frames[0]))

    def send(self, payload: bytes) -> SendResult:
        return self._port.send([payload])

    def close(self) -> None:
        self._port.close()


class SimulatedPipeServer:
    """The end that listens; see `connserver.transport.pipes.PipeServer`."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, path: str, on_message: Callable[[bytes, bytes], None]
    ) -> None:
        socket = sockets.router(sockets.context())
        sockets.bind(socket, path)
        self._port = Port(loop, socket, lambda frames: on_message(frames[0], frames[1]))

    def send(self, name: bytes, payload: bytes) -> SendResult:
        return self._port.send([name, payload])
