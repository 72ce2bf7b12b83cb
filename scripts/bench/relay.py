#!/usr/bin/env python3
"""Measures the latency that the part `Relay` adds, and the CPU time of a host and of the server.

    GODOT=~/godot/godot .venv/bin/python scripts/bench/relay.py [--players 100] [--hz 20 60] [--seconds 10]
    GODOT=~/godot/godot .venv/bin/python scripts/bench/relay.py --host [--release 0.8.0]

First, Godot times the round trip of a reliable RPC at 60 frames per second, over ENet and over the relay,
both on loopback. This is left out without `GODOT`.

Then bots play in matches of four. Each sends `--hz` times a second: a client 50 bytes to its host, and a host
200 bytes to each client. The one-way latency includes the bots' own event loop. The CPU time is that of all
processes of a one-node cluster, including PostgreSQL. Nothing else should run meanwhile.

With `--host`, eight Godot peers play instead, over ENet and over the relay. Each moves a pawn, whose default
synchronizer sends three changing vectors at 144 frames per second. The figure is the thread's CPU time in one
peer's `multiplayer.poll()` and in the addon's nodes, as the median of three alternating runs. All peers share
one process, and their clocks count frames. This needs Linux. `--release` adds the addon of that release, and
raises `bytes_per_s` so that both addons carry the same packets.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import statistics
import struct
import time
import zlib
from base64 import b64decode, b64encode
from pathlib import Path
from typing import Any

import msgspec
from websockets.asyncio.client import ClientConnection, connect
from websockets.typing import Subprotocol

from connserver.cluster.admin_api.status import ProcessSummary
from connserver.devtools.bench.cost import ServerProcesses, of_cluster
from connserver.parts.relay import HOST
from tests.clients.godot import crowd, engine, native
from tests.support.cluster import new_cluster
from tests.support.commits import unpack

HERE = Path(__file__).resolve().parent
MATCH_SIZE = 4
CLIENT_BYTES = 50
HOST_BYTES = 200
STAMP = struct.Struct("d")
LAST_ARRIVAL_S = 1.0
HOST_RUNS = 3
HOST_RUN_S = 2


class Bot:
    def __init__(self, socket: ClientConnection, peer: int) -> None:
        self.socket = socket
        self.peer = peer
        self.room = ""
        self.sent = 0
        self.latencies_ms: list[float] = []

    async def call(self, msg: str, **fields: Any) -> Any:
        await self.socket.send(json.dumps({"msg": msg, **fields}))
        while (reply := json.loads(await self.socket.recv()))["msg"] != msg:
            pass
        if reply["status"]:
            raise SystemExit(f"{msg} has failed: {reply}")
        return reply

    async def join(self, mode: str) -> None:
        await self.call("login", user=f"{mode}-{self.peer}")
        self.room = (await self.call("room.join", room="relay", mode=mode))["room"]
        await self.call("relay.connect", room=self.room, peer=self.peer)

    async def listen(self) -> None:
        async for text in self.socket:
            event = json.loads(text)
            if event["msg"] == "room.datagram":
                (sent_at,) = STAMP.unpack_from(b64decode(event["data"]))
                self.latencies_ms.append((time.perf_counter() - sent_at) * 1000)

    async def play(self, hz: int, seconds: int) -> None:
        began = time.monotonic() + random.random() / hz
        for number in range(1, hz * seconds + 1):
            await asyncio.sleep(began + number / hz - time.monotonic())
            await self.socket.send(json.dumps([self.room, number, *self.next_input()]))

    def next_input(self) -> tuple[str, dict[str, Any]]:
        if self.peer == HOST:
            sizes = {str(peer): HOST_BYTES for peer in range(HOST + 1, MATCH_SIZE + 1)}
            batch = datagram(HOST_BYTES) * len(sizes)
        else:
            sizes = {str(HOST): CLIENT_BYTES}
            batch = datagram(CLIENT_BYTES)
        self.sent += len(sizes)
        data = b64encode(zlib.compress(batch)).decode()
        return "relay.send", {"peer": self.peer, "sizes": sizes, "data": data}


def datagram(size: int) -> bytes:
    return STAMP.pack(time.perf_counter()) + random.randbytes(size - STAMP.size)


async def measure_bots(address: str, server: ServerProcesses, players: int, hz: int, seconds: int) -> None:
    bots = []
    for number in range(players):
        socket = await connect(
            f"ws://{address}/", subprotocols=[Subprotocol("connserver.v1.json")], proxy=None
        )
        bots.append(Bot(socket, HOST + number % MATCH_SIZE))
        await bots[-1].join(f"{hz}-{number // MATCH_SIZE}")
    listeners = asyncio.gather(*(bot.listen() for bot in bots))
    before = server.seconds()
    began = time.monotonic()
    await asyncio.gather(*(bot.play(hz, seconds) for bot in bots))
    elapsed_s = time.monotonic() - began
    cores = {role: (used - before[role]) / elapsed_s for role, used in server.seconds().items()}
    await asyncio.sleep(LAST_ARRIVAL_S)
    await asyncio.gather(listeners, *(bot.socket.close() for bot in bots))
    latencies = [latency for bot in bots for latency in bot.latencies_ms]
    percentiles = statistics.quantiles(latencies, n=100)
    by_role = ", ".join(f"{role} {used:.2f}" for role, used in cores.items())
    print(f"{players} players at {hz} Hz: {sum(cores.values()):.2f} cores ({by_role})")
    print(f"  one way: median {percentiles[49]:.1f} ms, 99th percentile {percentiles[98]:.1f} ms")
    print(f"  {len(latencies)} of {sum(bot.sent for bot in bots)} datagrams arrived in {elapsed_s:.1f} s")


def measure_godot(address: str, seconds: int) -> None:
    files = engine.project(engine.LIBRARY, engine.HERE) | {"driver.gd": (HERE / "relay.gd").read_bytes()}
    with native.started(engine.with_class_list(files), "--", address, str(seconds)) as godot:
        print(godot.communicate(timeout=2 * seconds + 30)[0])


def measure_host(address: str, release: str | None, folder: Path) -> None:
    transports = {"ENet": ("enet", engine.LIBRARY), "the relay": (address, engine.LIBRARY)}
    if release:
        folder.mkdir()
        unpack(release, folder)
        transports[f"the addon of {release}"] = address, folder / "clients/godot"
    results: dict[str, list[crowd.Played]] = {name: [] for name in transports}
    for _ in range(HOST_RUNS):
        for name, (server, library) in transports.items():
            results[name].append(crowd.play(server, seconds=HOST_RUN_S, pace="timed", library=library))
    for name, runs in results.items():
        host_ms = statistics.median(run.host_ms for run in runs)
        client_ms = statistics.median(run.client_ms for run in runs)
        delivered = min(run.delivered for run in runs)
        print(f"{name}: {host_ms:.2f} ms per frame on the host, {client_ms:.2f} ms on a client")
        print(f"  at least {delivered:.1%} of the updates arrived")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--players", type=int, default=100)
    parser.add_argument("--hz", type=int, nargs="+", default=[20, 60])
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--host", action="store_true")
    parser.add_argument("--release")
    options = parser.parse_args()
    if options.players <= 0 or options.players % MATCH_SIZE:
        parser.error(f"--players must be a positive multiple of {MATCH_SIZE}")
    limits = "[limits]\nbytes_per_s = 1_000_000\n" if options.release else ""
    with new_cluster(nodes=1, groups=1, plugins=[HERE / "relay_game"], more=limits) as cluster:
        cluster.up()
        address = f"127.0.0.1:{cluster.ports[0]}"
        if options.host:
            measure_host(address, options.release, cluster.folder / "release")
            return
        if os.environ.get("GODOT"):
            measure_godot(address, options.seconds)
        server = of_cluster(msgspec.convert(cluster.status()["processes"], list[ProcessSummary]))
        for hz in options.hz:
            asyncio.run(measure_bots(address, server, options.players, hz, options.seconds))


if __name__ == "__main__":
    main()
