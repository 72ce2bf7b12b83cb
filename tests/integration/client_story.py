"""Runs the scenarios of client_scenarios.toml: their steps, and the faults of the clients' connections.

Each client reaches the two gateways through two proxies, which can be closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import tomllib
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import Any

from connserver.client import Client
from connserver.protocol.ids import even_groups, format_oid, named_id
from tests.integration.client_drivers import Driver, Step
from tests.support.cluster import Cluster

SCENARIOS = tomllib.loads(Path(__file__).with_name("client_scenarios.toml").read_text())["scenario"]
GROUPS = 2
STEP_S = 90.0
"""For one step on a busy machine, a reconnect included."""


class GatewayProxy:
    """A proxy to a gateway that can be closed.

    A connection breaks after the client has received `most` bytes on it.
    """

    def __init__(self, gateway: tuple[str, int]) -> None:
        self.gateway = gateway
        self.is_open = True
        self.most = inf
        self.port = 0
        self._passing: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[Any]] = set()

    @property
    def is_used(self) -> bool:
        return bool(self._passing)

    async def build(self) -> None:
        self._server = await asyncio.start_server(self._enter, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def _enter(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if not self.is_open:
            writer.transport.abort()
            return
        try:
            far_reader, far_writer = await asyncio.open_connection(*self.gateway)
        except OSError:
            writer.transport.abort()
            return
        pair = {writer, far_writer}
        self._passing |= pair
        ways = [
            asyncio.ensure_future(_copy(reader, far_writer)),
            asyncio.ensure_future(_copy(far_reader, writer, self)),
        ]
        await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        self._passing -= pair
        for one in pair:
            one.transport.abort()
        await asyncio.wait(ways)

    def cut(self) -> None:
        for writer in self._passing:
            writer.transport.abort()

    async def wait_until_unused(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def remove(self) -> None:
        self.cut()
        self._server.close()
        await self.wait_until_unused()
        await self._server.wait_closed()


async def _copy(
    source: asyncio.StreamReader, target: asyncio.StreamWriter, door: GatewayProxy | None = None
) -> None:
    passed = 0
    with contextlib.suppress(OSError):
        while data := await source.read(65_536):
            if door is not None:
                data = data[: int(min(len(data), max(0, door.most - passed)))]
                passed += len(data)
            target.write(data)
            await target.drain()
            if door is not None and passed >= door.most:
                return
        if target.can_write_eof():
            await asyncio.sleep(0)
            target.write_eof()


@dataclass
class Story:
    """One run of a scenario with one driver. `prefix` makes its user and room names unique."""

    cluster: Cluster
    driver: Driver
    prefix: str
    doors: dict[str, list[GatewayProxy]] = field(default_factory=dict)
    users: dict[str, str] = field(default_factory=dict)
    later: dict[str, asyncio.Task[Step]] = field(default_factory=dict)
    crowd: Client | None = None
    gateways: dict[str, int] = field(default_factory=dict)

    async def run(self, scenario: dict[str, Any]) -> None:
        try:
            if any(step["do"] == "kill" for step in scenario["steps"]):
                self.gateways = await asyncio.to_thread(self.cluster.named)
            for number, step in enumerate(scenario["steps"], start=1):
                where = f"{scenario['name']}, step {number}: {step}"
                try:
                    await asyncio.wait_for(self._step(step), STEP_S)
                except TimeoutError:
                    raise AssertionError(f"{where}: nothing within {STEP_S} s") from None
                except AssertionError as error:
                    raise AssertionError(f"{where}: {error}") from None
        finally:
            await self._tidy()

    async def _tidy(self) -> None:
        for task in self.later.values():
            task.cancel()
        for name in self.doors:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.driver.do({"do": "close", "as": name}), 5)
        for doors in self.doors.values():
            for door in doors:
                await door.remove()
        if self.crowd is not None:
            await self.crowd.close()

    async def _step(self, step: Step) -> None:
        match step["do"]:
            case "wait":
                check(step, self._own(await self.later.pop(step["for"])))
            case "fray":
                for door in self.doors[step["as"]]:
                    door.most = step["bytes"]
            case "away":
                for door in self.doors[step["as"]]:
                    door.is_open = False
                    door.cut()
                await self.driver.do({"do": "apart", "as": step["as"]})
            case "back":
                for door in self.doors[step["as"]]:
                    door.is_open = True
                    door.most = inf
            case "kick":
                await asyncio.to_thread(self._kick, self.users[step["as"]])
            case "kill":
                assert not self.later[step["during"]].done(), "the kill came too late to be in the middle"
                (index,) = [index for index, door in enumerate(self.doors[step["as"]]) if door.is_used]
                os.kill(self.gateways[f"gw-n1-{index}"], signal.SIGKILL)
            case "crowd":
                await self._crowd(self.prefix + step["room"], step["count"])
            case _:
                await self._drive(step)

    async def _drive(self, step: Step) -> None:
        arguments = {key: value for key, value in step.items() if key not in ("fails", "later")}
        if "user" in arguments:
            arguments["user"] = self.prefix + arguments["user"]
        if "kind" in arguments:
            arguments["room"] = arguments.pop("kind")
        elif "room" in arguments:
            kind, colon, rest = arguments["room"].rpartition(":")
            arguments["room"] = kind + colon + self.prefix + rest
        if "room" in arguments.get("fields", {}):
            arguments["fields"] = {**arguments["fields"], "room": self.prefix + arguments["fields"]["room"]}
        if step["do"] == "open":
            self.users[step["as"]] = arguments["user"]
            arguments["gateways"] = await self._build(step["as"])
        if step["do"] == "state":
            arguments["gives"] = {
                key: {self.prefix + sender: value for sender, value in by.items()}
                for key, by in step["gives"].items()
            }
        doing = asyncio.create_task(self.driver.do(arguments))
        if "later" in step:
            self.later[step["later"]] = doing
            await asyncio.sleep(0)
        else:
            check(step, self._own(await doing))

    def _own(self, result: Step) -> Step:
        own: Step = json.loads(json.dumps(result).replace(self.prefix, ""))
        return own

    async def _build(self, name: str) -> list[str]:
        self.doors[name] = [GatewayProxy(gateway) for gateway in self.cluster.gateways]
        for door in self.doors[name]:
            await door.build()
        return [f"{self.driver.scheme}127.0.0.1:{door.port}" for door in self.doors[name]]

    def _kick(self, user: str) -> None:
        with self.cluster.admin() as admin:
            oid = named_id("user", user)
            group = even_groups(GROUPS).of(oid)
            assert admin.ask("worker.kick", group=group, oid=format_oid(oid))["sessions"] == 1

    async def _crowd(self, room: str, count: int) -> None:
        if self.crowd is None:
            gateways = [f"{host}:{port}" for host, port in self.cluster.gateways]
            self.crowd = await Client(*gateways, user=self.prefix + "crowd", patience_s=STEP_S).open()
        joined = await self.crowd.join(room)
        await asyncio.gather(*(joined.send(text=str(number)) for number in range(count)))


def check(step: Step, result: Step) -> None:
    """Compare a result with the expectation of the step."""
    if "fails" in step:
        assert "error" in result, f"succeeded: {result}"
        assert matches(step["fails"], result["error"]), result["error"]
        return
    assert "ok" in result, result
    if step["do"] in ("state", "shared", "smooth") and "gives" in step:
        assert result["ok"] == step["gives"], result["ok"]
    elif "gives" in step:
        assert matches(step["gives"], result["ok"]), result["ok"]


def matches(wanted: Any, found: Any) -> bool:
    """Whether a value is as expected. Maps can have more keys; {from, to} stands for a range of numbers or of
    events with these `seq`.
    """
    if isinstance(wanted, dict) and {"from", "to"} <= wanted.keys():
        numbers = [item["seq"] if isinstance(item, dict) and "seq" in item else item for item in found]
        if wanted.get("in_any_order"):
            numbers.sort()
        return bool(numbers == list(range(wanted["from"], wanted["to"] + 1)))
    if isinstance(wanted, dict):
        return isinstance(found, dict) and all(
            name in found and matches(value, found[name]) for name, value in wanted.items()
        )
    if isinstance(wanted, list):
        return len(wanted) == len(found) and all(map(matches, wanted, found))
    return bool(wanted == found)
