"""Drives a client connection of the gateway through a fake transport and clock."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from connserver.auth.identity import Undecided, UserIdentity
from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.ids import even_groups
from connserver.protocol.model import Message
from gateway.admission import ConnectionCounts
from gateway.authentication import Anonymous
from gateway.binding import Binding
from gateway.connection.before_login import GatewayContext
from gateway.connection.client_protocol import ClientProtocol
from gateway.connection.connection_machine import REPLY_TIMEOUT_S
from gateway.connection.deadlines import STEP_S, Deadlines
from gateway.connection.framer import ListenerSettings
from gateway.distribution import Counts

LIMITS = Limits()


class Clock:
    """A fake event loop with a manual clock, which records its scheduled calls."""

    def __init__(self) -> None:
        self.now = 0.0
        self.calls: list[asyncio.TimerHandle] = []

    def time(self) -> float:
        return self.now

    def get_debug(self) -> bool:
        return False

    def call_later(self, seconds: float, call: Callable[..., None], *of: Any) -> asyncio.TimerHandle:
        loop: Any = self
        self.calls.append(asyncio.TimerHandle(self.now + seconds, call, of, loop))
        return self.calls[-1]

    def call_soon(self, call: Callable[..., None], *of: Any) -> asyncio.TimerHandle:
        return self.call_later(0, call, *of)

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        self.calls.remove(handle)


class Wire(asyncio.Transport):
    """A fake transport that accepts every write."""

    def __init__(self, address: str = "10.0.0.1") -> None:
        super().__init__({"peername": (address, 5000)})
        self.written = b""
        self.is_open = True

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written += data

    def abort(self) -> None:
        self.is_open = False

    def write_eof(self) -> None:
        pass

    def is_closing(self) -> bool:
        return not self.is_open

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def pause_reading(self) -> None:
        pass

    def resume_reading(self) -> None:
        pass


def connected(gateway: Any, wire: Wire) -> ClientProtocol:
    client = ClientProtocol(gateway)
    client.connection_made(wire)
    return client


def fake_gateway(loop: Any) -> Any:
    """Return a fake gateway with what a connection uses. It flushes at the end of the loop iteration."""
    numbers = itertools.count(1)
    return SimpleNamespace(
        loop=loop,
        context=GatewayContext(LIMITS, even_groups(2), 30_000, Anonymous(lambda: "0badcafe"), lambda: 0.0),
        settings=ListenerSettings(limits=LIMITS),
        tls_context=None,
        connection_counts=ConnectionCounts(LIMITS),
        deadlines=Deadlines(loop.time(), lambda when: None),
        clients={},
        writers={},
        counts=Counts(),
        inputs=SimpleNamespace(methods={}),
        problem="",
        refuses_clients=False,
        next_number=lambda: next(numbers),
        flush_soon=lambda writer: loop.call_soon(writer.flush),
        is_served=lambda binding, now: False,
        worker_availability=lambda binding: None,
        disconnected=lambda client: None,
    )


PING = b'{"msg":"ping"}\n'


class Waiting:
    """A gateway whose worker never replies. `timed_out` lists the requests that timed out, with the time."""

    def __init__(self, keepalive_ms: int, hello: bytes = b"", first: bytes = b'{"msg":"a"}\n') -> None:
        self.clock = Clock()
        self.wire = Wire()
        self.gateway = fake_gateway(self.clock)
        self.gateway.context = replace(self.gateway.context, keepalive_ms=keepalive_ms)
        vars(self.gateway).update(
            assign_group=self.assign_group, forward=self.forward, time_out_requests=self.time_out_requests
        )
        self.timed_out: list[tuple[int, float]] = []
        self.deadline_checks = 0
        self.client = connected(self.gateway, self.wire)
        self.client.data_received(hello + first)
        self.client.bound()
        self.binding.pending.clear()

    @property
    def binding(self) -> Binding:
        assert self.client.binding is not None
        return self.client.binding

    def assign_group(self, client: ClientProtocol, group: int) -> None:
        client.binding = Binding(client.number)

    def forward(self, client: ClientProtocol, items: list[tuple[int, bytes]]) -> None:
        assert items, "as the gateway expects"
        for kind, body in items:
            self.binding.sequence += 1
            self.binding.pending[self.binding.sequence] = (kind, body, self.clock.now)

    def time_out_requests(self, client: ClientProtocol) -> None:
        for sequence, (_, _, since) in list(self.binding.pending.items()):
            if self.clock.now - since >= REPLY_TIMEOUT_S:
                del self.binding.pending[sequence]
                self.timed_out.append((sequence, self.clock.now))

    def until(self, then: float) -> None:
        while self.clock.now < then:
            self.clock.now += STEP_S
            for _ in self.gateway.deadlines.due(self.clock.now):
                self.deadline_checks += 1
                self.client.check_deadlines(self.clock.now)


UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: connserver.v1.json\r\n\r\n"
)

REQUEST_FRAME = b"\x81\x8b" + bytes(4) + b'{"msg":"a"}'


class Passwords:
    """A login provider that knows one user."""

    implicit = False

    def __init__(self) -> None:
        self.knows = True

    def refresh(self, wall: float) -> None:
        self.knows = True

    def identify(self, message: Message, wall: float) -> UserIdentity:
        if not self.knows:
            raise Undecided
        if message.get("token") != "ann's":
            raise ClientError("unauthorized", "wrong token")
        return UserIdentity("ann", ("gm",), claims={"name": "Ann"})
