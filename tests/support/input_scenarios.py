"""Scenarios with inputs and state updates that every client library must pass."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from collections.abc import AsyncIterator
from typing import Any

import msgpack
import pytest
from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosedError
from websockets.typing import Subprotocol

from connserver.client.inputs import FALLBACK_IN_FLIGHT
from tests.integration.client_drivers import Driver, Step

TIMEOUT_S = 60.0
ROOM = "match:k3"
WAKE_BYTES = 512
PADDING = [" " * WAKE_BYTES]
WRAP_S = 417 * (1 << 32) / 1000
"""A time at which the timestamp of compact updates wraps around."""
OLD_STATE = {"msg": "room.shared", "room": ROOM, "all": True, "seq": 0, "key": "ann", "set": {"pawns": {}}}
STATE = {**OLD_STATE, "t": WRAP_S - 0.05, "tick_hz": 30, "send_hz": 20, "inputs": ["go"]}
MALFORMED_UPDATES = [
    b"\x90",
    b"\x93\x01\x01\x80",  # of an unknown room
    b"\x95\x01\x01\x81\x05\x01\x90\x81\x00\xa1r",  # with an unknown name
    b"\x95\x01\x01\x81\x00\xca\x7f\xc0\x00\x00\x90\x81\x00\xa1r",  # with NaN
    b"\x93\x01\x01\x81\x00\xc1",
    b"\x93\x01\x01\x81\x00\xdb\xff\xff\xff\xff",
    b"\x93\x01\x01\xdf\xff\xff\xff\xff",
    b"\x93\x01\x01\x81\x00" + b"\x91" * 100_000,
]
"""Compact updates that no gateway sends."""


def answer_to(request: Step) -> Step:
    reply = {"msg": request["msg"], "status": 0, **({"id": request["id"]} if "id" in request else {})}
    match request["msg"]:
        case "hello":
            return {**reply, "wake_bytes": WAKE_BYTES}
        case "room.join":
            return {**reply, "room": request["room"] + ":k3", "seq": 0, "key": "ann"}
        case "time":
            return {**reply, "time": WRAP_S}
    return {**reply, "user": "ann", "oid": "0a", "resume": "t"}


class Script:
    """A gateway that records what it receives, and the driver of its client."""

    address: str
    socket: ServerConnection

    def __init__(self, driver: Driver, state: Step) -> None:
        self.hello: Step = {}
        self.results: dict[str, Step] = {}
        """By method, the fields that replace those of its usual reply."""
        self.resumed = asyncio.Event()
        self._driver = driver
        self._state = state
        self.received: list[Any] = []
        self._number = 0

    async def handle(self, socket: ServerConnection) -> None:
        self.socket, self._number = socket, 0
        with contextlib.suppress(ConnectionClosedError):
            async for text in socket:
                frame = json.loads(text)
                self.received.append(frame)
                if isinstance(frame, dict) and frame["msg"] not in ("go", "jump"):
                    await self._answer(frame)

    async def _answer(self, request: Step) -> None:
        if request["msg"] == "hello" and "client" in request:
            self.hello = request
        await self.send(answer_to(request) | self.results.get(request["msg"], {}))
        if request["msg"] == "room.join":
            await self.send(self._state)
        if request["msg"] == "session.resume":
            self.resumed.set()

    async def send(self, frame: Step | list[Any], *, float32: bool = True) -> None:
        self._number += 1
        numbers = [self._number] if self.hello.get("numbers") else []
        if isinstance(frame, list):
            await self.socket.send(msgpack.packb([*numbers, *frame], use_single_float=float32))
        else:
            await self.socket.send(json.dumps({"#": self._number, **frame} if numbers else frame))

    async def do(self, action: str, **step: Any) -> Any:
        result = await self._driver.do({"do": action, "as": "a", **step})
        assert "ok" in result, result
        return result["ok"]

    async def input(self, method: str, **fields: Any) -> Any:
        return await self.do("input", room=ROOM, method=method, fields=fields)

    async def get(self, action: str) -> Any:
        """Ask the driver about the room, after the client has handled everything that was sent."""
        await self.do("call", method="ping")
        return await self.do(action, room=ROOM)

    async def frames(self) -> list[Any]:
        """Return what the client has sent since the previous call, up to a marker."""
        await self.do("call", method="marker")
        frames, self.received = self.received, []
        end = next(
            at for at, frame in enumerate(frames) if isinstance(frame, dict) and frame["msg"] == "marker"
        )
        return frames[:end]

    async def inputs(self) -> list[Any]:
        """The inputs among `frames`: lists without their render time, and calls."""
        return [
            frame[:4] if isinstance(frame, list) else frame
            for frame in await self.frames()
            if (frame != PADDING if isinstance(frame, list) else frame["msg"] in ("go", "jump"))
        ]


@contextlib.asynccontextmanager
async def scripted(driver: Driver, state: Step) -> AsyncIterator[Script]:
    """Start a gateway that answers a join with this state."""
    script = Script(driver, state)
    server = await serve(script.handle, "127.0.0.1", 0, subprotocols=[Subprotocol("connserver.v1.json")])
    async with server, asyncio.timeout(TIMEOUT_S):
        script.address = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        yield script


@contextlib.asynccontextmanager
async def joined(driver: Driver, state: Step, **options: Any) -> AsyncIterator[Script]:
    async with scripted(driver, state) as script:
        await script.do("open", user="ann", gateways=[script.address], options=options)
        await script.do("join", room="match")
        yield script
        await script.do("close")


async def inputs_are_numbered_and_acknowledged(driver: Driver) -> None:
    async with joined(driver, STATE) as script:
        assert [await script.input("go", x=1), await script.input("go", x=2)] == [1, 2]
        assert await script.inputs() == [[ROOM, 1, "go", {"x": 1}], [ROOM, 2, "go", {"x": 2}]]
        await script.send({"msg": "room.shared", "room": ROOM, "ack": 1})
        assert await script.get("netcode") == {"ack": 1, "tick_hz": 30, "send_hz": 20}


async def inputs_are_dropped_until_the_whole_state_arrives(driver: Driver) -> None:
    async with joined(driver, STATE) as script:
        await script.input("go", x=1)
        await script.input("jump")
        assert len(await script.inputs()) == 2
        script.socket.transport.abort()
        await script.resumed.wait()
        assert [await script.input("go", x=2), await script.input("jump")] == [0, 0]
        await script.send(STATE)
        assert await script.inputs() == []
        await script.input("go", x=3)
        assert await script.inputs() == [[ROOM, 3, "go", {"x": 3}]]


async def an_older_server_gets_a_bounded_number_of_calls(driver: Driver) -> None:
    async with joined(driver, OLD_STATE) as script:
        for x in range(FALLBACK_IN_FLIGHT + 3):
            await script.input("go", x=x)
        calls = await script.inputs()
        assert [(call["room"], call["x"]) for call in calls] == [(ROOM, x) for x in range(FALLBACK_IN_FLIGHT)]
        await script.send(answer_to(calls[0]))
        await script.send({**answer_to(calls[1]), "status": 1, "error": "overloaded", "reason": "busy"})
        assert (await script.get("netcode"))["ack"] == 2
        await script.input("go", x=100)
        assert [call["x"] for call in await script.inputs()] == [100]


async def only_messages_after_an_input_are_padded(driver: Driver) -> None:
    async with joined(driver, STATE) as script:
        await script.do("call", method="buy")
        assert PADDING not in await script.frames()
        await script.input("go")
        await script.do("call", method="buy")
        await script.do("call", method="write", fields={"text": "x" * WAKE_BYTES})
        frames = await script.frames()
        names = [frame["msg"] if isinstance(frame, dict) else frame for frame in frames]
        assert names[names.index("buy") + 1] == PADDING
        assert names[names.index("write") + 1 :][:1] != [PADDING]


async def compact_updates_equal_their_json(driver: Driver) -> None:
    names = dict(enumerate([ROOM, "pawns", "ann", "x", "more", "bøb"]))
    values = [0.1, -1234.567, 1e-7, 0.0, -1, -100, -30_000, -(1 << 31), -(1 << 40), 200, 1 << 16, 1 << 40]
    others = [None, True, False, "", "é" * 40, "y" * 300, list(range(20))]
    async with joined(driver, STATE) as script:
        assert script.hello["compact"] is True
        more = [*values, *others, b"\xff\x00", {3: 2.5}]
        await script.send([7, (1 << 32) - 10, {1: {2: {3: 0.3, 4: more}, 5: {3: 1}}}, [], names, 4])
        expected = {"x": 0.3, "more": [*values, *others, "/wA=", {"x": 2.5}]}
        assert await script.get("shared") == {"pawns": {"ann": expected, "bøb": {"x": 1}}}
        assert (await script.get("netcode"))["ack"] == 4

        await script.do("watch", room=ROOM, field="pawns")
        await script.get("changes")
        await script.send([7, 40, {1: {2: {3: 1790000000.125}}}, [[1, 5], [1, 2, 4]]], float32=False)
        changes = {change["key"]: change for change in await script.get("changes")}
        assert changes["ann"]["value"] == {"x": 1790000000.125} and changes["bøb"]["value"] is None
        assert changes["ann"]["time"] == pytest.approx(WRAP_S + 0.04, abs=1e-4)

        await script.send([7, 90, {}, 5])
        await script.send([7, 140, {2: {1: {3: 2}}}, [], {0: ROOM, 1: "cy", 2: "pawns", 3: "y"}])
        assert (await script.get("shared"))["pawns"]["cy"] == {"y": 2}
        assert (await script.get("netcode"))["ack"] == 5

        await script.send([7, 190, {4: {}}])  # only the table that was replaced had this name
        await script.resumed.wait()


async def compact_updates_can_be_turned_off(driver: Driver) -> None:
    async with joined(driver, STATE, compact=False) as script:
        assert not script.hello.get("compact")


async def the_clock_is_sampled_only_when_it_is_read(driver: Driver) -> None:
    async with joined(driver, STATE) as script:
        assert "time" not in [frame["msg"] for frame in await script.frames()]
        await script.do("now")
        assert "time" in [frame["msg"] for frame in await script.frames()]
        clock = await script.do("now")
        assert WRAP_S <= clock["now"] < WRAP_S + TIMEOUT_S and 0 <= clock["rtt"] < TIMEOUT_S


REJECTED = ["input go was rejected: bad_argument: why", "input jump was rejected: forbidden: why"]
"""The warnings that `rejections_are_warnings` causes."""


async def rejections_are_warnings(driver: Driver) -> None:
    async with joined(driver, STATE) as script:
        rejection = {"error": "bad_argument", "reason": "why", "method": "go", "input": 1}
        for room in (ROOM, ROOM, "another"):
            await script.send({"msg": "room.rejected", "room": room, **rejection})
        await script.input("jump")
        (call,) = await script.inputs()
        await script.send({**answer_to(call), "status": 1, "error": "forbidden", "reason": "why"})
        assert (await script.get("netcode"))["ack"] == 1


NESTED = ["seen", "summed"]
"""The fields about which `smooth_explains_nested_entries` causes a warning."""


def nested_fields(warnings: list[str]) -> list[str]:
    """The fields that these lines warn about."""
    return sorted(re.findall(r"nested in the entries of (\w+); .*seen_by", "\n".join(warnings)))


async def smooth_explains_nested_entries(driver: Driver) -> None:
    def fields_at(x: int) -> Step:
        units = {name: {"x": 2 * x, "y": 0} for name in ("u1", "u2")}
        entries = {
            "seen": units,
            "summed": units,
            "teleporting": {"position": {"x": 50 * x}, "velocity": {"x": x}},
            "turning": {"position": {"x": 0}, "rotation": {"x": x}},
            "aiming": {"x": 0, "target": {"x": x}},
            "slow": {"position": {"x": x}, "velocity": {"x": x}},
        }
        return {field: {"ann": entry} for field, entry in entries.items()}

    options: dict[str, Step] = {
        "seen": {"properties": ["x", "y"]},
        "summed": {"properties": ["u1", "u2", "x"]},
        "teleporting": {"properties": ["position", "velocity", "x"]},
        "turning": {"properties": ["position", "x"], "angles": {"rotation": 360}},
        "aiming": {"properties": ["x"]},
        "slow": {"properties": ["position", "velocity", "x"]},
    }
    async with joined(driver, {**STATE, "set": fields_at(0)}) as script:
        for x in range(1, 5):
            for field, chosen in options.items():
                await script.do("smooth", room=ROOM, field=field, at=100.0, snap=3, **chosen)
            await script.send({"msg": "room.shared", "room": ROOM, "t": WRAP_S + x / 20, "set": fields_at(x)})
            await script.get("shared")


STORIES = [
    inputs_are_numbered_and_acknowledged,
    inputs_are_dropped_until_the_whole_state_arrives,
    an_older_server_gets_a_bounded_number_of_calls,
    only_messages_after_an_input_are_padded,
    compact_updates_equal_their_json,
    compact_updates_can_be_turned_off,
    the_clock_is_sampled_only_when_it_is_read,
    smooth_explains_nested_entries,
    rejections_are_warnings,
]
