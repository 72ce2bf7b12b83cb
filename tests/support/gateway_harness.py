"""A real gateway on a virtual clock, with scripted workers."""

from __future__ import annotations

import heapq
import itertools
import json
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import MagicMock, patch

import msgpack

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import (
    OpenStream,
    OutputKind,
    Outputs,
    RequestKind,
    Requests,
    RouteEntry,
    StreamOpened,
)
from connserver.cluster.messages.streams import StreamAck
from connserver.config import Locations
from connserver.protocol.ids import named_id
from connserver.runtime.process import ProcessOptions
from connserver.transport.sockets import SendResult
from gateway.connection.client_protocol import ClientProtocol
from gateway.routing import home_of_user
from gateway.server import Gateway
from tests.support.gateway_connection import Wire
from tests.support.gateway_process import write_cluster

PERIOD_S = 0.05


class VirtualLoop:
    """Runs scheduled calls when the test advances the time. The system clock is `clock_step_s` ahead."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.clock_step_s = 0.0
        self._calls: list[tuple[float, int, list[Callable[[], None]]]] = []
        self._order = itertools.count()

    def time(self) -> float:
        return self.now

    def wall(self) -> float:
        return self.now + self.clock_step_s

    def call_at(self, when: float, call: Callable[..., None], *arguments: Any) -> Any:
        slot = [lambda: call(*arguments)]
        heapq.heappush(self._calls, (when, next(self._order), slot))
        return SimpleNamespace(cancel=slot.clear)

    def call_later(self, seconds: float, call: Callable[..., None], *arguments: Any) -> Any:
        return self.call_at(self.now + seconds, call, *arguments)

    def call_soon(self, call: Callable[..., None], *arguments: Any) -> Any:
        return self.call_at(self.now, call, *arguments)

    def run(self, seconds: float = 0.0) -> None:
        end = self.now + seconds
        while self._calls and self._calls[0][0] <= end:
            when, _, slot = heapq.heappop(self._calls)
            self.now = max(self.now, when)
            for call in slot:
                call()
        self.now = end


class Row(NamedTuple):
    """A request, with the time at which its worker received it."""

    at: float
    connection: int
    kind: int
    sequence: int
    body: bytes


class Worker:
    """The worker's end of a link. It records requests, and acknowledges them unless `is_stuck`."""

    def __init__(self, loop: VirtualLoop, receive: Callable[[bytes], None]) -> None:
        self.rows: list[Row] = []
        self.is_stuck = False
        self._loop, self._receive = loop, receive
        self._grant = self._sent = self._acked = 0

    def send(self, data: bytes) -> SendResult:
        message = decode(data)
        if isinstance(message, OpenStream):
            self._grant = message.grant
            opened = StreamOpened(self._grant, attempt=message.attempt)
            self._loop.call_soon(self._receive, encode(opened))
            return SendResult.YES
        if isinstance(message, Requests):
            columns = message.connections, message.kinds, message.sequences, message.bodies
            self.rows += [Row(self._loop.now, *row) for row in zip(*columns, strict=True)]
            if not self.is_stuck:
                self._acked = message.number
        self._loop.call_soon(self._receive, encode(StreamAck(self._grant, self._acked)))
        return SendResult.YES

    def close(self) -> None:
        pass

    def output(self, kind: OutputKind, targets: list[int], value: object, answer: int = 0) -> None:
        self._sent += 1
        columns = [targets], [int(kind)], [answer], [msgpack.packb(value)]
        self._receive(encode(Outputs(self._grant, self._sent, self._acked, 0, 0, *columns)))
        self._loop.run()

    def take(self) -> list[Row]:
        self._loop.run()
        rows, self.rows = self.rows, []
        return rows


class CountingWire(Wire):
    def __init__(self) -> None:
        super().__init__()
        self.writes = 0

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.writes += 1
        super().write(data)

    def messages(self) -> list[Any]:
        """Remove and return the JSON lines that were written."""
        lines, self.written, self.writes = self.written.splitlines(), b"", 0
        return [json.loads(line) for line in lines]


class StrictClient(ClientProtocol):
    """A connection whose internal errors fail the test, instead of only closing it."""

    def failed(self, what: str) -> None:
        raise AssertionError(f"an internal error while handling {what}")


def line(message: object) -> bytes:
    return json.dumps(message).encode() + b"\n"


class Harness:
    """Two groups, in which `go` is an input method with a tick and `poke` one without. All users are in group
    0. `rooms`: the name of a room in each group."""

    def __init__(self, folder: Path, settings: str = "") -> None:
        config = write_cluster(folder, more=settings)
        options = ProcessOptions(
            role="gateway", node="n1", name="gw", config=config, locations=Locations(config), listen="[::1]:9"
        )
        self.loop = VirtualLoop()
        self.workers: dict[int, Worker] = {}
        loop: Any = self.loop
        fakes: Any = {name: MagicMock() for name in ("open_context", "RouteFeed", "GossipLink")}
        with patch.multiple("gateway.worker_links", **fakes), patch("gateway.server.time") as clock:
            clock.time, clock.monotonic = self.loop.wall, self.loop.time
            self.gateway = Gateway(loop, options)
        self._grants = itertools.count(1)
        for group in range(2):
            self.start_worker(group)
        groups = self.gateway.context.groups
        self.rooms = {groups.of(named_id("room", f"m:{n}")): f"m:{n}" for n in range(20)}
        self._user = next(name for name in "abcdefgh" if home_of_user(name, groups) == 0)

    def route(self, group: int, state: str) -> None:
        def connect(*arguments: Any) -> Worker:
            self.workers[group] = Worker(self.loop, arguments[4])
            return self.workers[group]

        grant = next(self._grants)
        entry = RouteEntry(group, 0, 1, grant, 0, grant, "n1", f"ipc://{grant}", [], state, "")
        with patch("gateway.worker_links.connect", connect):
            self.gateway._worker_links._routed([entry])
        self.loop.run()

    def start_worker(self, group: int, *, has_inputs: bool = True) -> None:
        self.route(group, "ready")
        if has_inputs:
            self.workers[group].output(OutputKind.INPUT_METHODS, [], {"go": PERIOD_S, "poke": 0.0})

    def log_in(self, client: ClientProtocol, framed: Callable[[object], bytes] = line, **hello: Any) -> None:
        client.data_received(framed({"msg": "hello", **hello}) + framed({"msg": "login", "user": self._user}))
        worker = self.workers[0]
        (login,) = (row for row in worker.take() if row.kind == RequestKind.LOGIN)
        worker.output(OutputKind.BOUND, [client.number], {"resume": f"{named_id('user', self._user):016x}.s"})
        worker.output(OutputKind.REPLY, [client.number], {"msg": "login", "status": 0}, login.sequence)

    def connect(self) -> tuple[ClientProtocol, CountingWire]:
        client, wire = StrictClient(self.gateway), CountingWire()
        client.connection_made(wire)
        return client, wire

    def player(self, **hello: Any) -> tuple[ClientProtocol, CountingWire]:
        """A logged-in client that uses JSON over TCP."""
        client, wire = self.connect()
        self.log_in(client, **hello)
        wire.messages()
        return client, wire

    def input(self, group: int = 0, number: int = 1, method: str = "go") -> list[object]:
        return [self.rooms[group], number, method, {"x": 1}]

    def keep_busy(self) -> Callable[[], None]:
        """Let other players send 400 inputs a second to group 1 until the returned function is called. Leaves
        the clock 1 ms after a tick."""
        others = [self.player()[0] for _ in range(4)]

        def steer() -> None:
            for client in others:
                client.data_received(line(self.input(1)))
            if others:
                self.loop.call_later(0.01, steer)

        steer()
        self.loop.run(0.5 + -self.loop.now % PERIOD_S + 0.001)
        return others.clear
