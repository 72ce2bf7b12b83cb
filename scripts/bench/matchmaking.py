#!/usr/bin/env python3
"""Measures what a long queue of `Ranked` costs its primary worker, on three local nodes with one group.

    .venv/bin/python scripts/bench/matchmaking.py [--waiting 10000] [--team-size 5] [--arrivals 10]

The waiting players are solo tickets without sessions, whose ratings are just too far apart for a match.
Arrivals are real clients, whose matches end at once. The CPU time is that of the whole worker process, so it
includes commits and the archive, and the arrivals' sessions, rooms, ratings and leaderboard.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

import psutil

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from connserver.client import Client, DirectEvent
from tests.support.cluster import Cluster, new_cluster

CLIENTS = 400
BATCH = 100
MANIFEST = 'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
PLUGIN = """
import functools, time
from connserver import Context, Object, Plugin
from connserver.parts import Blocks, Ranked, RankedMatch
from connserver.parts.ranked.queues import Queues

match_page, durations = Queues._match_page, []

@functools.wraps(match_page)
def timed(*arguments, **keywords):
    began = time.thread_time()
    try:
        match_page(*arguments, **keywords)
    finally:  # also if the time limit interrupts it
        durations.append(time.thread_time() - began)

Queues._match_page = timed
plugin = Plugin("game", version="1")
options = {"blocks": Blocks(plugin, "blocks"), "max_blocks": BLOCKS} if BLOCKS else {}
ranked = Ranked(plugin, "ranked", team_size=TEAM_SIZE, max_window=400, **options)

@ranked.room("arena")
class Arena(RankedMatch):
    def on_start(self, ctx: Context) -> None:
        self.finish(ctx)

@plugin.method("bench.fill")
def fill(ctx: Context, me: Object, first: int, end: int) -> None:
    queue = ctx.objects.named(ranked._queues.Queue, "default")
    for number in range(first, end):
        key, rating = f"{number:020}", 5000 + number * 401 / TEAM_SIZE
        entrant = {"record": me.ref, "search": key, "rating": rating, "online": True}
        if BLOCKS:
            entrant["player"], *avoided = (f"{number + step:016x}" for step in range(1 + BLOCKS))
            entrant["avoided"] = " ".join(avoided)
        ctx.call(queue, ranked._queues.enqueue, key=key, size=1, entrant=entrant)

@plugin.method("bench.longest")
def longest(ctx: Context, me: Object) -> float:
    seconds, durations[:] = max(durations, default=0.0), []
    return seconds
"""


async def report(title: str, cluster: Cluster, me: Client, seconds: float) -> None:
    """Print the worker's CPU use over this time, and its longest page since the last report."""
    worker = psutil.Process(await asyncio.to_thread(lambda: cluster.pid(f"w-{cluster.primary(0)}-0")))
    worker.cpu_percent()
    await asyncio.sleep(seconds)
    percent, longest_s = worker.cpu_percent(), (await me.call("bench.longest"))["result"]
    print(f"{title:32} {percent:4.1f} % of a core, longest handler {longest_s * 1000:3.0f} ms", flush=True)


async def arrive(clients: list[Client], per_s: float, waits: list[float]) -> None:
    """Let idle clients search at this rate, and record the time until each is rated."""

    async def play(client: Client) -> None:
        began = time.monotonic()
        await client.call("ranked.search")
        async for event in client.events():
            if isinstance(event, DirectEvent) and event.fields.get("outcome") == "finished":
                break
        waits.append(time.monotonic() - began)
        clients.append(client)

    async with asyncio.TaskGroup() as tasks:
        due = time.monotonic()
        while clients:
            tasks.create_task(play(clients.pop(0)))
            due += 1 / per_s
            await asyncio.sleep(due - time.monotonic())
        print(f"arrivals have stopped, because all {CLIENTS} clients are waiting")


async def measure(cluster: Cluster, options: argparse.Namespace) -> None:
    """Run the phases one after another."""
    async with AsyncExitStack() as stack:
        gateway = f"127.0.0.1:{cluster.ports[0]}"
        me, *clients = [
            await stack.enter_async_context(Client(gateway, user=f"player-{number}", patience_s=60))
            for number in range(1 + (CLIENTS if options.arrivals else 0))
        ]
        await report("empty queue", cluster, me, 5)
        for first in range(0, options.waiting, BATCH):
            await me.call("bench.fill", first=first, end=min(first + BATCH, options.waiting))
            if sys.stderr.isatty():
                print(f"{first:,} tickets", end="\r", file=sys.stderr)
        await report(f"{options.waiting:,} waiting", cluster, me, options.seconds)
        if options.arrivals:
            waits: list[float] = []
            arrivals = asyncio.create_task(arrive(clients, options.arrivals, waits))
            await report("warming up", cluster, me, 20)
            waits.clear()
            await report(f"and {options.arrivals:g} arrivals a second", cluster, me, options.seconds)
            arrivals.cancel()
            print(f"  {len(waits)} players were rated, after at most {max(waits, default=0):.1f} s")
        cluster.kill_primary(0)
        await me.call("ranked.status")
        await report("after a failover", cluster, me, options.seconds)


def main() -> None:
    """Measure on a temporary cluster."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--waiting", type=int, default=10_000)
    parser.add_argument("--team-size", type=int, default=5)
    parser.add_argument("--arrivals", type=float, default=10, help="searches per second")
    parser.add_argument("--blocks", type=int, default=0, help="neighbours that each waiting player blocks")
    parser.add_argument("--seconds", type=float, default=27, help="the length of each phase")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        (Path(folder) / "plugin.toml").write_text(MANIFEST)
        source = PLUGIN.replace("TEAM_SIZE", str(options.team_size)).replace("BLOCKS", str(options.blocks))
        (Path(folder) / "main.py").write_text(source)
        with new_cluster(groups=1, plugins=[Path(folder)]) as cluster:
            cluster.up()
            asyncio.run(measure(cluster, options))
            cluster.down()


if __name__ == "__main__":
    main()
