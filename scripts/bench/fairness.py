"""Measures how long other players wait while one user floods a method, on three nodes with two groups.

    .venv/bin/python scripts/bench/fairness.py [--ms 5] [--seconds 10] TREE...

The user has eight connections with 100 calls in flight on each, which the default limits allow. The method
uses CPU time in the user's own group, or through `ctx.call` in the other one. Players of the busy group start
a stored call 50 times a second and a login 10 times, whether or not earlier ones have been answered.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import side_by_side
from trades import latency, print_header, print_row, timed

from connserver.protocol.ids import even_groups, named_id

PORTS = (9_760, 9_761, 9_762)
CONNECTIONS, IN_FLIGHT = 8, 100
CALLS_PER_S, CALLS_PER_LOGIN = 50, 5
MANIFEST = 'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
GAME = """
import time
from connserver import Context, Object, Plugin, Reply
plugin = Plugin("game", "1")

@plugin.kind("player")
class Player(Object):
    gold: int = 0

@plugin.internal
def think(ctx: Context, me: Player, ms: float) -> None:
    until = time.thread_time() + ms / 1000
    while time.thread_time() < until:
        pass

@plugin.method("game.search")
def search(ctx: Context, me: Player, ms: float, at: str) -> Reply | None:
    return ctx.call(ctx.objects.user(at), think, ms=ms) if at else think(ctx, me, ms)

@plugin.method("game.earn")
def earn(ctx: Context, me: Player) -> None:
    me.gold += 1
"""


class Player:
    """A client that speaks JSON lines, and expects its replies in order."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.replies = 0
        self._reader, self._writer, self._turn = reader, writer, asyncio.Lock()

    async def call(self, msg: str, **fields: object) -> None:
        self._writer.write(json.dumps({"msg": msg, **fields}).encode() + b"\n")
        async with self._turn:
            while "status" not in (reply := json.loads(await self._reader.readline())):
                pass
        if reply["status"]:
            raise SystemExit(f"a call has failed: {reply}")
        self.replies += 1

    async def flood(self, ms: float, at: str) -> None:
        while True:
            await self.call("game.search", ms=ms, at=at)


async def log_in(name: str, number: int) -> Player:
    player = Player(*await asyncio.open_connection("127.0.0.1", PORTS[number % len(PORTS)]))
    await player.call("login", user=name)
    return player


def names_in(group: int, prefix: str) -> Iterator[str]:
    names = (f"{prefix}{number}" for number in itertools.count())
    return (name for name in names if even_groups(2).of(named_id("user", name)) == group)


async def measure(group: int, options: argparse.Namespace) -> list[str]:
    """Return the cells for a flood from group 0 whose work is done in `group`."""
    names = names_in(group, "player")
    at = next(names_in(group, "player")) if group else ""
    others = [await log_in(next(names), number) for number in range(30)]
    busy = [await log_in(next(names_in(0, "busy")), number) for number in range(CONNECTIONS)]
    floods = [asyncio.create_task(each.flood(options.ms, at)) for each in busy * IN_FLIGHT]
    calls, logins, began = [], [], time.monotonic()
    for number in range(options.seconds * CALLS_PER_S):
        await asyncio.sleep(began + number / CALLS_PER_S - time.monotonic())
        calls.append(asyncio.create_task(timed(others[number % len(others)].call("game.earn"))))
        if number % CALLS_PER_LOGIN == 0:
            logins.append(asyncio.create_task(timed(log_in(next(names), number))))
    rate = sum(each.replies for each in busy) / options.seconds
    for flood in floods:
        flood.cancel()
    return [latency(await asyncio.gather(*calls)), latency(await asyncio.gather(*logins)), f"{rate:.0f}"]


def write_game(folder: Path) -> Path:
    folder.chmod(0o711)  # under root, PostgreSQL runs as another user
    (folder / "plugin").mkdir()
    (folder / "plugin/plugin.toml").write_text(MANIFEST)
    (folder / "plugin/main.py").write_text(GAME)
    nodes = "".join(f'[[nodes]]\nname = "n{port}"\ngateways = ["127.0.0.1:{port}"]\n' for port in PORTS)
    file = folder / "cluster.toml"
    file.write_text(f'[cluster]\npartition_groups = 2\n[[plugins]]\npath = "plugin"\n{nodes}')
    return file


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="+", type=Path, metavar="TREE")
    parser.add_argument("--ms", type=float, default=5.0, help="the CPU time of the flooded method")
    parser.add_argument("--seconds", type=int, default=10)
    options = parser.parse_args()
    print_header("Tree", "Work in", "Calls, p50 / p99", "Logins, p50 / p99", "Flooded calls/s")
    for group, tree in itertools.product((0, 1), options.trees):
        side_by_side.use_source(tree.resolve())
        with tempfile.TemporaryDirectory() as folder, side_by_side.cluster(write_game(Path(folder))):
            where = "another group" if group else "the user's group"
            print_row(tree, where, *asyncio.run(measure(group, options)))


if __name__ == "__main__":
    main()
