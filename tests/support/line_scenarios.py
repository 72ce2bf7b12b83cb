"""Scenarios with the waiting line that every client library must pass, against a scripted gateway."""

from __future__ import annotations

import asyncio
import contextlib
import json
from typing import Any

from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosed
from websockets.typing import Subprotocol

from tests.integration.client_drivers import Driver, Step
from tests.integration.client_story import check

RUN_TIMEOUT_S = 60.0
OPEN_MS = 5000
HEARTBEAT_S = 10.5
"""Longer than OPEN_MS, and than the usual timeouts of a login and of a silent gateway."""
FULL = {"error": "refused", "gate": True, "code": "full", "reason": "full", "retry_after_ms": 1}


class Line:
    """One client and its gateway, which answers only `hello` and `logout` by itself."""

    def __init__(self, driver: Driver) -> None:
        self.address = ""
        self.is_supported = True
        self.is_down = False
        self.hellos: list[Step] = []
        self.logouts: asyncio.Queue[Step] = asyncio.Queue()
        self.requests: asyncio.Queue[Step] = asyncio.Queue()
        self.socket: ServerConnection
        self._driver = driver

    async def handle(self, socket: ServerConnection) -> None:
        if self.is_down:
            return
        self.socket = socket
        with contextlib.suppress(ConnectionClosed):
            async for text in socket:
                message = json.loads(text)
                if message["msg"] == "hello":
                    self.hellos.append(message)
                    support = {"line": True} if self.is_supported else {}
                    await self.say("hello", status=0, limits={"message_bytes": 65536}, **support)
                elif message["msg"] == "logout":
                    self.logouts.put_nowait(message)
                    await socket.close()
                else:
                    self.requests.put_nowait(message)

    def do(self, action: str, **fields: Any) -> asyncio.Task[None]:
        """Start a step of the driver, which checks its `gives` or `fails`."""
        step = {"do": action, "as": "a", **fields}

        async def run() -> None:
            check(step, await self._driver.do(step))

        return asyncio.create_task(run())

    async def open(self, options: Step, **expected: Any) -> asyncio.Task[None]:
        """Start `open`, and return it once its login has arrived."""
        opening = self.do("open", user="ann", gateways=[self.address], options=options, **expected)
        await self.expect("login")
        return opening

    async def expect(self, name: str) -> Step:
        request = await self.requests.get()
        while request["msg"] == "ping":
            request = await self.requests.get()
        assert request["msg"] == name, request
        return request

    async def say(self, name: str, **fields: Any) -> None:
        await self.socket.send(json.dumps({"msg": name, **fields}))

    async def move_to(self, place: int) -> None:
        """Send a place, which must be the client's next report."""
        await self.say("login.waiting", place=place)
        await self.do("waiting", gives=place)

    async def admit(self, name: str = "login") -> None:
        await self.say(name, status=0, user="ann", oid="0a", resume="t")

    def cut(self) -> None:
        self.socket.transport.abort()


async def a_login_waits_silently_beyond_all_timeouts(line: Line) -> None:
    opening = await line.open({"line": True, "openMs": OPEN_MS})
    await line.say("login.waiting")
    await line.do("waiting", gives=0)
    await line.say("login.waiting")
    await line.move_to(12)
    calling = line.do("call", method="buy")
    await asyncio.wait([opening], timeout=HEARTBEAT_S)
    assert not opening.done()
    assert line.requests.empty()
    assert [hello["line"] for hello in line.hellos] == [True]

    line.cut()
    await line.expect("login")
    await line.say("login.waiting")
    await line.say("login.waiting", place=12)
    await line.move_to(3)
    await line.admit()
    await opening
    await line.say("buy", id=(await line.expect("buy"))["id"], status=0)
    await calling
    await line.say("login.waiting", n=1)
    await line.do("told", count=1, gives=[{"name": "login.waiting", "number": 1}])


async def the_timeout_of_open_returns_when_the_connection_is_lost(line: Line) -> None:
    opening = await line.open({"line": True, "openMs": OPEN_MS}, fails={"why": "unreachable"})
    await line.move_to(1)
    line.is_down = True
    line.cut()
    await opening


async def closing_leaves_the_line(line: Line) -> None:
    opening = await line.open({"line": True}, fails={"why": "closed"})
    await line.move_to(1)
    await line.do("close")
    await opening
    await line.socket.wait_closed()
    assert line.logouts.empty()


async def each_wait_is_reported_from_its_start(line: Line) -> None:
    opening = await line.open({"line": True, "loginAgain": True})
    await line.move_to(5)
    await line.admit()
    await opening
    line.cut()
    await line.expect("session.resume")
    await line.say("login.waiting")
    await line.do("waiting", gives=0)
    await line.say("session.resume", status=1, error="session_expired", reason="too late")
    await line.expect("login")
    await line.move_to(5)
    await line.say("login", status=1, **FULL)
    await line.do("turned_away", gives={"code": "full", "retries": True})
    await line.expect("login")
    await line.move_to(5)


async def without_a_callback_a_full_game_refuses(line: Line) -> None:
    opening = await line.open({}, fails={"code": "full"})
    assert "line" not in line.hellos[0]
    await line.say("login", status=1, **FULL)
    await opening


async def sign_in_passes_the_slot_on_if_this_gateway_can(line: Line) -> None:
    opening = await line.open({})
    await line.admit()
    await opening
    line.is_supported = False  # from the next connection on
    for expected in ({"msg": "logout", "next": "bob"}, {"msg": "logout"}):
        signing_in = line.do("sign_in", method="enter", fields={})
        await line.say("enter", id=(await line.expect("enter"))["id"], status=0, user="bob")
        assert await line.logouts.get() == expected
        await line.expect("login")
        await line.admit()
        await signing_in


SCENARIOS = (
    a_login_waits_silently_beyond_all_timeouts,
    the_timeout_of_open_returns_when_the_connection_is_lost,
    closing_leaves_the_line,
    each_wait_is_reported_from_its_start,
    without_a_callback_a_full_game_refuses,
    sign_in_passes_the_slot_on_if_this_gateway_can,
)


async def check_line(driver: Driver) -> None:
    protocols = [Subprotocol("connserver.v1.json")]
    for scenario in SCENARIOS:
        line = Line(driver)
        async with (
            asyncio.timeout(RUN_TIMEOUT_S),
            serve(line.handle, "127.0.0.1", 0, subprotocols=protocols) as server,
        ):
            line.address = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            await scenario(line)
            await line.do("close")
