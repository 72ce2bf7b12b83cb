"""Measures how generating a map affects its players, on three nodes with one group.

    .venv/bin/python scripts/bench/generation.py --players 300 --chunk-ms 5

Players are spread over 1,024 × 1,024 tiles, and click twice a second. They join, the plugin is reloaded, and
the primary is killed. Each row has the time until their clicks move them, and the intervals between the ticks
of the first seconds, in which the generator is busy.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise
from math import inf
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from realm.bots import INPUT_PERIOD_S, Bot, Bots, Frame, clock

from tests.support.cluster import new_cluster

MEASURED_S = 6.0
MANIFEST = 'name = "realm"\nversion = "1.0.0"\nlanguage = "python"\nentry = "main.py"\n'
GAME = """
import time
from connserver import Context, Plugin, method
from connserver.world import Avatar, Entity, TileMap, World, own

def make(chunk):
    until = time.thread_time() + {chunk_ms} / 1000
    for x, y in chunk:
        chunk.set_tile("ground", x, y, 1 + (chunk.noise(x, y, 12) > 0.6))
    chunk.spawn("bush", chunk.left, chunk.top)
    while time.thread_time() < until:
        sum(range(1000))

plugin = Plugin("realm", "1.0.0")
world = World(plugin, "realm", TileMap.generated(make, 1024, 1024, seed={seed}))

@world.entity("bush")
class Bush(Entity):
    pass

@world.avatar("hero")
class Hero(Avatar):
    bag: dict[str, int] = own(dict())

    def on_spawn(self, ctx: Context) -> None:
        self.teleport((ctx.random.uniform(9, 1015), ctx.random.uniform(9, 1015)))

    @method("realm.stroll", fast=True)
    def stroll(self, ctx: Context) -> None:
        x, y = self.x + ctx.random.uniform(-3, 3), self.y + ctx.random.uniform(-3, 3)
        if all(self.tiles.is_known(i, j) for i in (x, self.x) for j in (y, self.y)):  # as for a click
            self.walk_to(x, y)
"""


class Strollers:
    """Implements `Game`. `frames` has the times of the observers' frames."""

    def __init__(self) -> None:
        self.frames: list[float] = []

    def credentials(self, bot: Bot) -> dict[str, str]:
        """See `Game`."""
        return {"user": f"bot{bot.number}"}

    def act(self, bots: Bots, bot: Bot, due: float) -> float:
        """See `Game`."""
        bots.input(bot, b'"realm.stroll",{}', due)
        return INPUT_PERIOD_S

    def observe(self, bot: Bot, frame: Frame) -> None:
        """See `Game`."""
        self.frames.append(frame.t)


def measure(title: str, bots: Bots, game: Strollers, event: Callable[[], object]) -> None:
    """Cause an event, play until every bot has moved after it, and print a row."""
    game.frames.clear()
    event()
    recording, moved = bots.record(), dict.fromkeys(bots.all, inf)
    while clock() < recording.since + (90 if inf in moved.values() else MEASURED_S):
        bots.play(0.5)
        for bot, route in recording.routes:
            if route[1] and (delay := route[0] / 1000 - recording.since) > 0:
                moved[bot] = min(moved[bot], delay)
        recording.routes.clear()
    times = sorted(time for time in game.frames if time < recording.since + MEASURED_S)
    ticks = len({int(time * 10) for time in times if time > recording.since}) / MEASURED_S
    gap, delays = max(b - a for a, b in pairwise(times)), sorted(moved.values())
    moves = " / ".join(f"{delays[int(part * (len(delays) - 1))]:.1f}" for part in (0.5, 0.95, 1))
    print(f"| {title} | {moves} | {ticks:.1f} | {gap * 1000:.0f} |", flush=True)


def main() -> None:
    """Measure, and print a table as Markdown."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--players", type=int, default=300)
    parser.add_argument("--chunk-ms", type=float, default=5, help="the generator's CPU time per chunk")
    options, game = parser.parse_args(), Strollers()
    with (
        tempfile.TemporaryDirectory() as folder,
        new_cluster(
            groups=1,
            plugins=[Path(folder)],
            more="[limits]\nconnections_per_address = 20_000",
            database=False,
        ) as cluster,
        closing(Bots(cluster.ports, game, chunks=True)) as bots,
        ThreadPoolExecutor() as pool,
    ):

        def write_game(seed: int) -> None:
            Path(folder, "plugin.toml").write_text(MANIFEST)
            Path(folder, "main.py").write_text(GAME.format(chunk_ms=options.chunk_ms, seed=seed))

        def reload() -> None:
            write_game(2)
            command = pool.submit(cluster.ask, "plugin", "reload", "realm")
            bots.play_until(command.done)
            command.result()

        write_game(1)
        cluster.up()
        print("| Event | Until players move: median / p95 / all (s) | Ticks/s | Longest pause (ms) |")
        print("|---|---|---|---|")
        measure("All join", bots, game, lambda: bots.join(options.players))
        bots.play(options.chunk_ms)  # about as long as the whole map takes
        measure("None", bots, game, lambda: None)
        measure("Reload", bots, game, reload)
        measure("Failover", bots, game, lambda: cluster.kill_primary(0))
        for error, count in bots.errors.items():
            print(f"{count} × {error}", file=sys.stderr)


if __name__ == "__main__":
    main()
