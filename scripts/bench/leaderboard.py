#!/usr/bin/env python3
"""Fills a leaderboard with many players' scores on three local nodes, and verifies every rank.

    .venv/bin/python scripts/bench/leaderboard.py [--players 100000]

Prints the scores submitted per second, and the latency of reading the top ten.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from connserver.client import Client
from tests.support.cluster import new_cluster

PLACES = 1000
TOGETHER = 50
"""Scores submitted per call, as at the end of several matches."""
CALLERS = 4
ASKED = 100

MANIFEST = 'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
PLUGIN = f"""
from connserver import Context, Object, Plugin
from connserver.parts import Leaderboard

plugin = Plugin("game", version="1")
best = Leaderboard(plugin, "best", places={PLACES})

@plugin.method("game.enter")
def enter(ctx: Context, me: Object, players: list[int]) -> None:
    for player in players:
        best.submit(ctx, f"player-{{player}}", player * 7919 % 1_000_003)
"""


async def measure(port: int, players: int) -> None:
    """Submit the scores, and compare the board with the expected ranking."""
    async with Client(f"127.0.0.1:{port}", user="bench", patience_s=60) as me:
        begun = time.monotonic()
        starts = iter(range(0, players, TOGETHER))

        async def call() -> None:
            for start in starts:
                await me.call("game.enter", players=list(range(start, min(start + TOGETHER, players))))

        await asyncio.gather(*[call() for _ in range(CALLERS)])
        scores = {f"player-{player}": player * 7919 % 1_000_003 for player in range(players)}
        expected = sorted(scores.items(), key=lambda item: -item[1])[:PLACES]
        found: list[tuple[str, int]] = []
        while found != expected:  # the last scores are still on their way
            found = []
            for after in range(0, PLACES, 100):
                rows = (await me.call("best.top", count=100, after=after))["rows"]
                found += [(row["name"], row["score"]) for row in rows]
        print(f"{players / (time.monotonic() - begun):,.0f} scores a second; all {PLACES} places are right")
        begun = time.monotonic()
        for _ in range(ASKED):
            await me.call("best.top")
        print(f"the best ten: {(time.monotonic() - begun) / ASKED * 1000:.1f} ms")


def main() -> None:
    """Measure on a temporary cluster."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--players", type=int, default=100_000)
    players = parser.parse_args().players
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        (Path(folder) / "plugin.toml").write_text(MANIFEST)
        (Path(folder) / "main.py").write_text(PLUGIN)
        with new_cluster(groups=4, plugins=[Path(folder)]) as cluster:
            cluster.up()
            asyncio.run(measure(cluster.ports[0], players))
            cluster.down()


if __name__ == "__main__":
    main()
