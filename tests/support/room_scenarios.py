"""Scenarios with rooms that every client library must pass."""

from __future__ import annotations

import asyncio
import contextlib
import json
import tempfile
import time
import tomllib
from collections.abc import AsyncIterator
from socket import AF_INET6, create_connection, create_server
from typing import Any
from urllib.parse import urlsplit

from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosedError
from websockets.frames import Frame, Opcode
from websockets.typing import Subprotocol

from connserver.auth.player_keys import player_of
from tests.integration.client_drivers import HERE, Driver, Step
from tests.integration.client_story import check
from tests.support.line_scenarios import check_line

SCENARIOS = tomllib.loads((HERE / "client_rooms.toml").read_text())["scenario"]

PATIENCE_S = 60.0
SWITCH_S = 8.5
"""Tells the timeout of a live room, 3 s, from those of an idle client and a slow network, 9 s and 10 s."""
BRIEF = "brief"
"""A user whose login expires immediately."""

RENEWAL = {
    "name": "a client logs in again in time, and its session goes on",
    "steps": [
        {"do": "open", "as": "a", "user": BRIEF},
        {"do": "reply", "msg": "login", "gives": {"user": "ann", "id": 1}, "with": {"login_again_s": 3600}},
        {"do": "call", "as": "a", "method": "ping", "gives": {}},
    ],
}


class Played:
    """A gateway that sends the messages of a scenario, and answers logins and pings immediately."""

    def __init__(self) -> None:
        self.asked: asyncio.Queue[Step] = asyncio.Queue()
        self.resumed: asyncio.Queue[Step] = asyncio.Queue()
        self.socket: ServerConnection | None = None
        self.has_expired = False
        """Whether the client cannot resume its session."""
        self.number: int | None = None
        """Of the last message on this connection, if the client counts them."""
        self.user = "ann"
        self.login: Step = {}
        """The last one."""
        self.open: list[int] = []
        """The requests without an answer, as the client has told last."""
        self.early: list[Step] = []
        """Events that overtake the next reply to a login or a resume."""
        self.refusals: list[Step] = []
        """The errors with which the next logins and resumes fail."""
        self.build = 0
        """Of the last connection."""
        self.closed_until = 0.0
        """When the `retry_after_ms` of the last refusal ends."""
        self.early_returns = 0
        """The connections that did not wait for that."""
        self.silenced: list[ServerConnection | None] = []
        self.takes_parts = False
        self.connections = 0
        self.tokens: list[tuple[int, str | None]] = []
        """Of all logins, with the numbers of their connections."""
        self.cleanup = contextlib.ExitStack()

    async def handle(self, socket: ServerConnection) -> None:
        self.socket, self.number = socket, None
        self.connections += 1
        self.early_returns += time.monotonic() < self.closed_until
        with contextlib.suppress(ConnectionClosedError):
            async for text in socket:
                if socket not in self.silenced:
                    await self._take(json.loads(text))

    async def _take(self, message: Step) -> None:
        if message["msg"] == "hello" and message.get("numbers"):
            self.number = 0
        if message["msg"] == "login":
            self.login = message
            self.tokens.append((self.connections, message.get("token")))
        if "protocol" in message:
            self.build = message.get("build", 0)
            self.takes_parts = "parts" in message or "unread_bytes" in message
        self.open = message.get("open", self.open)
        match message["msg"]:
            case "session.resume" as msg if self.has_expired:
                self.has_expired = False
                await self.say({"msg": msg, "status": 1, "error": "session_expired", "reason": "too late"})
            case "login" | "session.resume" as msg if self.refusals:
                await self.refuse({"msg": msg, "status": 1, **self.refusals.pop(0)})
            case "login" | "session.resume" | "logout" | "hello" as msg if "id" not in message:
                while self.early and msg != "hello":
                    await self.say(self.early.pop(0))
                again = {"login_again_s": 0} if message.get("user") == BRIEF else {}
                await self.say(
                    {"msg": msg, "status": 0, "user": self.user, "oid": "0a", "resume": "t", **again}
                )
                if msg == "session.resume":
                    self.resumed.put_nowait(message)
            case "ping":
                await self.say({**message, "status": 0})
            case _:
                self.asked.put_nowait(message)

    async def say(self, *messages: Step) -> None:
        assert self.socket is not None
        for message in messages:
            if self.number is not None:
                self.number += 1
                message = {"#": self.number, **message}
            await self.socket.send(json.dumps(message))

    async def trickle(self, message: Step) -> None:
        """Send a message as a slow line does: for longer than a live room's timeout, and nothing else."""
        socket, text = self.socket, json.dumps(message)
        assert socket is not None
        self.silenced.append(socket)
        if self.number is not None:
            self.number += 1
        payloads = [*(f"+{character}" for character in text), "="] if self.takes_parts else [text]
        data = b"".join(Frame(Opcode.TEXT, payload.encode()).serialize(mask=False) for payload in payloads)
        for byte in data:
            await asyncio.sleep(3.5 / len(data))
            socket.transport.write(bytes([byte]))
        self.silenced.remove(socket)

    async def refuse(self, message: Step) -> None:
        # Engines count the delay from the start of their frame, so only half of it is required.
        self.closed_until = time.monotonic() + message.get("retry_after_ms", 0) / 2000
        await self.say(message)

    async def lose(self, *messages: Step) -> None:
        """Drop these messages. A client that counts messages detects the gap with the next one."""
        assert self.socket is not None
        if self.number is None:
            self.socket.transport.abort()
        else:
            self.number += len(messages)
            await self.say({"msg": "keepalive"})


async def tell(played: Played, driver: Driver, scenario: dict[str, Any], address: str) -> None:
    later: dict[str, asyncio.Task[Step]] = {}
    for number, step in enumerate(scenario["steps"], start=1):
        try:
            async with asyncio.timeout(PATIENCE_S):
                result = await carry_out(played, driver, step, later, address)
            if "later" not in step:
                check(step, rounded(result))
        except (AssertionError, TimeoutError) as error:
            raise AssertionError(f"{scenario['name']}, step {number}: {step}: {error!r}") from None
    await driver.do({"do": "close", "as": "a"})


async def carry_out(
    played: Played, driver: Driver, step: Step, later: dict[str, asyncio.Task[Step]], address: str
) -> Step:
    match step["do"]:
        case "say":
            await played.say(*step["messages"])
            return await driver.do({"do": "call", "as": "a", "method": "ping"})
        case "overtake":
            played.early += step["messages"]
            return {"ok": {}}
        case "reply":
            asked = await played.asked.get()
            assert asked["msg"] == step["msg"], asked
            await played.say({"msg": asked["msg"], "id": asked["id"], "status": 0, **step["with"]})
            return {"ok": asked}
        case "cut":
            assert played.socket is not None
            played.socket.transport.abort()
            return {"ok": await played.resumed.get()}
        case "switch":
            await played.say(*step["messages"])
            played.silenced.append(played.socket)
            return {"ok": await asyncio.wait_for(played.resumed.get(), SWITCH_S)}
        case "trickle":
            await played.trickle(step["message"])
            return {"ok": {"connections": played.connections}}
        case "block_ipv6":
            with contextlib.suppress(OSError):  # this machine has no IPv6
                target = ("::1", urlsplit(address).port or 0)
                played.cleanup.enter_context(create_server(target, family=AF_INET6, backlog=0))
                played.cleanup.enter_context(create_connection(target))  # a full queue drops further SYNs
            return {"ok": {}}
        case "tokens":
            return {"ok": played.tokens}
        case "expire":
            assert played.socket is not None
            asked = [played.asked.get_nowait() for _ in range(played.asked.qsize())]
            played.has_expired = True
            played.socket.transport.abort()
            return {"ok": asked}
        case "lose":
            await played.lose(*step["messages"])
            return {"ok": await played.resumed.get()}
        case "refuse":
            played.refusals += step.get("replies", [])
            if "event" in step:
                await played.refuse({"msg": "session.refused", **step["event"]})
            return {"ok": {}}
        case "entered":
            return {"ok": {"build": played.build, "early_returns": played.early_returns}}
        case "oldest":
            return {"ok": played.open[:1]}
        case "wait":
            return await later.pop(step["for"])
    arguments = {name: value for name, value in step.items() if name not in ("later", "gives")}
    address = address.replace("ws://127.0.0.1", step.get("through", "ws://127.0.0.1"))
    doing = asyncio.create_task(driver.do({**arguments, "gateways": [address]}))
    if "later" in step:
        later[step["later"]] = doing
        await asyncio.sleep(0)  # the driver gets it before the ping
        # The program and the gateway use different sockets: let the client begin before the gateway goes on.
        await driver.do({"do": "call", "as": "a", "method": "ping"})
        return {}
    return await doing


def rounded(value: Any) -> Any:
    """Round floats, because positions accumulate rounding errors."""
    if isinstance(value, dict):
        return {name: rounded(item) for name, item in value.items()}
    if isinstance(value, list):
        return [rounded(item) for item in value]
    return round(value, 6) if isinstance(value, float) else value


async def all_scenarios(driver: Driver, *more: dict[str, Any]) -> None:
    for scenario in [*SCENARIOS, *more]:
        async with playing() as (played, address):
            await tell(played, driver, scenario, address)
    async with playing() as (played, address):
        await come_back(played, driver, address)
    await check_line(driver)


@contextlib.asynccontextmanager
async def playing() -> AsyncIterator[tuple[Played, str]]:
    played = Played()
    protocols = [Subprotocol("connserver.v1.json")]
    async with serve(played.handle, "127.0.0.1", 0, subprotocols=protocols) as server:
        with played.cleanup:
            yield played, f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


async def come_back(played: Played, driver: Driver, address: str) -> None:
    """Check that a client with `keep` creates a key and logs in as the same player each time."""
    logins = []
    with tempfile.TemporaryDirectory() as folder:
        options = {"keep": f"{folder}/player"}
        for user in ("", "", "bob", ""):
            played.user = user or played.user
            step = {"do": "open", "as": "a", "user": user, "options": options, "gateways": [address]}
            assert await driver.do(step) == {"ok": {"user": played.user}}
            await driver.do({"do": "close", "as": "a"})
            logins.append(played.login)
    assert player_of(logins[0]["token"]) and len({login["token"] for login in logins}) == 1
    assert [login.get("user") or "" for login in logins] == ["", "ann", "bob", "bob"]
