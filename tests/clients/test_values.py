"""A value arrives as it was sent, or the sender gets an error: in each library, through a real gateway.

Each program in `values/` sends its language's values in calls and in inputs, and the string "refused" in
place of a call that has failed. It then sends back `MAPS`, as it has received them in results, in an event,
and in ordinary and compact state updates.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import shutil
import subprocess
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest

from connserver.client import Client
from connserver.errors import ClientError
from tests.clients import mono
from tests.clients.godot import engine, native
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.commits import ROOT

pytestmark = pytest.mark.integration

PROGRAMS = Path(__file__).with_name("values")
TIMEOUT_S = 60
KEYS = ["bob", "Zoë", "Big Al", "4711", "a@b.c", "", "#", "\ufeffa", "😀", "__proto__", "constructor", "then"]
KEYS += ["msg", "id", "status", "error", "reason", "code", "seq", "n", "from", "result", "room", "user"]
MAPS: list[Any] = [
    *({"ann": 1, key: 2} for key in KEYS),
    {},
    {"result": {"ann": 1}},
    {"code": "nested", "result": {"ann": 1}},
    {"__proto__": {"ann": 1}},
    {"texts": ["", "\ufeffa", 'a\t"\\\n😀'], "others": [None, True, [], {}]},
    {"numbers": [2**53 - 1, 1 - 2**53, 2**32, -(2**31) - 1, 0.1, -1e21, 1798765432.123]},
]
COMMON = {"list": [1, "a", None, True], "largest": 2**53 - 1, "large": 1e21, "sum": 0.1 + 0.2}
TINY = -1.2345678901234567e-30


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with new_cluster(nodes=1, gateways=1, groups=2, plugins=[PROGRAMS / "mirror"]) as started:
        started.up()
        wait_for("a call to succeed", started.serves)
        yield started
        assert started.down() == 0


def check(
    cluster: Cluster, user: str, send: Callable[[str], Awaitable[Any]], arrived: dict[str, Any], refused: str
) -> None:
    """Run `send` with a gateway's address. `refused` has names, which are separated by commas."""
    address = "{}:{}".format(*cluster.gateways[0])

    async def story() -> Any:
        async with asyncio.timeout(TIMEOUT_S), Client(address, user=f"judge-{user}") as judge:
            room = await judge.join(f"mirror:{user}")
            await room.call("mirror.prepare", maps=MAPS)
            await send(address)
            return (await room.call("mirror.seen"))["seen"]

    seen = asyncio.run(story())
    for channel in ("results", "event", "state", "fast"):
        assert seen.pop(channel) == MAPS, channel
    arrived = COMMON | arrived
    inputs = {f"input {name}": value for name, value in arrived.items()}
    assert seen == arrived | inputs | dict.fromkeys([*refused.split(", "), "msg", "id", "room"], "refused")


def program(*command: str | Path) -> Callable[[str], Awaitable[Any]]:
    if shutil.which(command[0]) is None:
        pytest.skip(f"no {command[0]} in PATH")
    return lambda address: asyncio.to_thread(subprocess.check_call, [*command, address], timeout=TIMEOUT_S)


@pytest.mark.parametrize(("scheme", "encoding"), [("tcp", "json"), ("ws", "json"), ("ws", "msgpack")])
def test_python(cluster: Cluster, scheme: str, encoding: str) -> None:
    user = f"{scheme}-{encoding}"
    refused = {
        "set": {1},
        "deque": deque([1]),
        "counter": Counter("a"),
        "int_keys": {1: 2},
        "decimal": Decimal(1),
        "enum": HTTPStatus.OK,
        "huge": 2**53,
        "nan": math.nan,
        "surrogate": "\ud800",
        "nul": "a\0b",
    }
    cases: dict[str, Any] = COMMON | {"tuple": (1, (2,)), "tiny": TINY} | refused

    async def send(address: str) -> None:
        async with Client(f"{scheme}://{address}", user=user, encoding=encoding) as client:
            room = await client.join(f"mirror:{user}")

            async def note(name: str, **fields: Any) -> None:
                try:
                    await room.call("mirror.call", name=name, **fields)
                except ClientError:
                    await note(name, value="refused")

            for name, value in cases.items():
                await note(name, value=value)
                with contextlib.suppress(ClientError):
                    room.input("mirror.input", name=name, value=value)
            for name in ("msg", "id", "room"):
                await note(name, **{name: "mine"})
            await room.call("mirror.fill")
            await note("results", value=[await room.call("mirror.get", index=n) for n in range(len(MAPS))])
            event: Any = await anext(client.events())
            await note("event", value=event.fields["maps"])
            room.input("mirror.input", name="end")
            while not (room.shared["is_done"] and room.shared["fast"]):
                await asyncio.sleep(0.005)
            await note("state", value=room.shared["kept"])
            await note("fast", value=room.shared["fast"]["maps"])

    check(cluster, user, send, {"tuple": [1, [2]], "tiny": TINY}, ", ".join(refused))


def test_javascript(cluster: Cluster, tmp_path: Path) -> None:
    library, script = ROOT / "connserver/client/connserver.js", tmp_path / "send.mjs"
    script.write_bytes(library.read_bytes() + (PROGRAMS / "send.mjs").read_bytes())
    arrived = {"tiny": TINY, "date": "1970-01-01T00:00:00.000Z", "bytes": "AQI=", "buffer": "AQI="}
    arrived |= {"omitted": {}, "foreign": {"bytes": "AQI="}, "proto": {"__proto__": 1}, "instance": {"x": 1}}
    refused = "map, set, floats, bigint, nan, infinity, hole, surrogate, huge, invalid date, function, "
    check(cluster, "js", program("node", script), arrived, refused + "symbol, error, nul")


def test_godot(cluster: Cluster) -> None:
    files = engine.project(ROOT / "clients/godot", PROGRAMS) | {"project.godot": b"config_version=5\n"}

    async def send(address: str) -> None:
        with native.started(engine.with_class_list(files), "--script", "send.gd", "--", address) as godot:
            output, _ = await asyncio.to_thread(godot.communicate, timeout=TIMEOUT_S / 2)
            assert "SCRIPT ERROR" not in output, output

    arrived = {"tiny": -math.pi / 2**100, "typed": [1, 2], "name": "a", "bytes": "AQI=", "ints": [1, 2]}
    arrived |= {"int_keys": {"1": 2}, "name_keys": {"a": 2}, "texts": ["a"], "floats": [0.5], "whole": 1e16}
    refused = "huge, nan, infinity, vector, vector3, color, colors, path, object, vector_keys, float_keys, "
    check(cluster, "godot", send, arrived, refused + "null_keys, same_keys")


@mono.needs_mono
def test_unity(cluster: Cluster, tmp_path: Path) -> None:
    command = mono.compiled(tmp_path / "send.exe", ROOT / "clients/unity/Runtime", PROGRAMS)
    arrived = {"tiny": TINY, "whole": 1e16, "negative": [-1, -0.5], "set": [1], "float": 0.1, "read": 7}
    arrived |= {"decimal": 19.99, "enum": 1, "text_keys": {"a": 2}, "int_keys": {"-1": 2}, "bytes": [1, 2]}
    refused = "huge, ulong, char, nan, long decimal, grid, nul, float_keys, date, same_keys, surrogate"
    check(cluster, "unity", program(*command), arrived, refused)


@pytest.mark.skipif(shutil.which("g++") is None, reason="no g++ in PATH")
def test_cplusplus(cluster: Cluster, tmp_path: Path) -> None:
    command = tmp_path / "send"
    options = ["-std=c++17", "-pthread", f"-I{ROOT / 'clients/cpp'}", "-o", str(command)]
    subprocess.check_call(["g++", *options, PROGRAMS / "send.cpp"])
    arrived = {"tiny": TINY, "whole": 1e16, "float": 0.10000000149011612}
    check(cluster, "cpp", program(command), arrived, "huge, uint64, nan, infinity, latin, nul, no map")
