"""A TCP proxy between one client and the gateways, which breaks as a mobile connection does."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

from tests.clients.cuts.trace import Trace

SESSION_REPLY = b'"resume":'
"""Occurs in the reply to each successful login and resume."""


@dataclass(frozen=True)
class Cut:
    is_upstream: bool
    """Whether the direction that fails is the one to the server."""
    after_bytes: int
    dark_s: float
    """How long the other direction still works, until the client sees the connection drop."""
    is_half_open: bool
    """Whether the gateway is left to believe in the connection."""


class Line:
    def __init__(self, gateways: list[tuple[str, int]], lag_s: float, trace: Trace, name: str = "") -> None:
        self.url = ""
        self.cuts_made = 0
        self.longest_outage_s = 0.0
        """The longest time from the loss of a connection to the next login or resume."""
        self._gateways = itertools.cycle(gateways)
        self._lag_s = lag_s
        self._trace = trace
        self._name = name
        self._cuts: list[Cut] = []
        self._passed_bytes = 0
        """How much of the first cut's `after_bytes` is used up."""
        self._is_up = asyncio.Event()
        self._is_up.set()
        self._lost_at: float | None = None
        self._connections: list[asyncio.Task[None]] = []
        self._sockets: list[asyncio.StreamWriter] = []

    @contextlib.asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.url = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        try:
            yield
        finally:
            server.close()
            self.url = ""
            self.go_down()

    def schedule(self, cut: Cut) -> None:
        """Count the cut's bytes from now on, or from the cut that is scheduled before it."""
        self._cuts.append(cut)

    def go_down(self) -> None:
        """Close all connections at both ends, and let new ones hang."""
        self._is_up.clear()
        for connection in self._connections:
            connection.cancel()
        for socket in self._sockets:
            socket.close()

    def come_up(self) -> None:
        self._is_up.set()

    def heal(self) -> None:
        self._cuts.clear()
        self.come_up()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not self.url:  # it was accepted just before the server closed
            writer.close()
            return
        self._sockets.append(writer)
        label = f"{self._name}{len(self._connections)}"
        self._connections.append(asyncio.create_task(self._carry(label, reader, writer)))

    async def _carry(self, label: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._is_up.wait()
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):  # the gateway may be dead
            far_reader, far_writer = await asyncio.open_connection(*next(self._gateways))
            self._sockets.append(far_writer)
            pumps = [
                asyncio.create_task(self._pump(f"{label}->", reader, far_writer, is_upstream=True)),
                asyncio.create_task(self._pump(f"{label}<-", far_reader, writer, is_upstream=False)),
            ]
            try:
                ended, _ = await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
                cut = ended.pop().result()
                if cut:
                    await asyncio.sleep(cut.dark_s)
                if not cut or not cut.is_half_open:
                    far_writer.close()
            finally:
                self._lost_at = self._lost_at or time.monotonic()
                self._trace.add("CLOSED", label)
                for pump in pumps:
                    pump.cancel()

    async def _pump(
        self, label: str, source: asyncio.StreamReader, sink: asyncio.StreamWriter, *, is_upstream: bool
    ) -> Cut | None:
        """Forward one direction until it closes, or until the cut that is returned."""
        with contextlib.suppress(ConnectionError):
            while data := await source.read(65_536):
                await asyncio.sleep(self._lag_s)
                size, cut = self._pass(len(data), is_upstream)
                sink.write(data[:size])
                self._trace.add(label, data[:size])
                if cut:
                    self._trace.add("CUT", f"{label} {cut}")
                    return cut
                if self._lost_at and not is_upstream and SESSION_REPLY in data:
                    self.longest_outage_s = max(self.longest_outage_s, time.monotonic() - self._lost_at)
                    self._lost_at = None
        return None

    def _pass(self, size: int, is_upstream: bool) -> tuple[int, Cut | None]:
        """Return how many of the next bytes get through, and the cut that stops the others."""
        if not self._cuts or self._cuts[0].is_upstream != is_upstream:
            return size, None
        remaining = self._cuts[0].after_bytes - self._passed_bytes
        if size <= remaining:
            self._passed_bytes += size
            return size, None
        self._passed_bytes = 0
        self.cuts_made += 1
        return remaining, self._cuts.pop(0)
