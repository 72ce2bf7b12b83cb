"""Measures the CPU time and commits that projectiles add to a zone with 200 walking monsters and one player.

    .venv/bin/python scripts/bench/projectiles.py

It runs in a `TestWorld`, so the time includes that player's decoding. Each arrow flies up to 10 tiles.
"""

import sys
from collections import Counter
from pathlib import Path
from random import Random
from time import process_time

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from connserver import Context, Plugin
from connserver.world import Avatar, Entity, Projectile, TileMap, World, nearby
from partition.testing import TestWorld

SIDE, MONSTERS, SECONDS, SHOTS_PER_TICK = 64, 200, 10, 50


def measure(shots: int, *, editable: bool) -> tuple[float, int, Counter[str]]:
    """Return the CPU time, the commits and the counts of a game with this many shots per tick."""
    plugin, random, counts = Plugin("volley", "1.0"), Random(1), Counter[str]()
    rows = ("".join(random.choices(".#", (30, 1), k=SIDE)) for _ in range(SIDE))
    field = World(plugin, "volley", TileMap.from_text("\n".join(rows)), editable=editable)

    @field.entity("monster")
    class Monster(Entity):
        wounds: int = nearby(0, fast=True)

        def think(self, ctx: Context) -> float:
            self.wander(4, speed=2)
            return 1.0

    @field.projectile("arrow", speed=16, range=10)
    class Arrow(Projectile):
        damage: int

        def on_hit(self, ctx: Context, target: Monster) -> None:
            target.wounds += self.damage
            counts["hits"] += 1

    @field.avatar("archer")
    class Archer(Avatar):
        def think(self, ctx: Context) -> float:
            for _ in range(shots):
                self.launch(Arrow, (random.uniform(0, SIDE), random.uniform(0, SIDE)), damage=1)
            counts["arrows"] += shots
            return 0.1

    world = TestWorld([plugin], 1)
    for _ in range(MONSTERS):
        world.spawn(Monster, at=(random.uniform(0, SIDE), random.uniform(0, SIDE)))
    world.login("archer").world("volley")
    world.advance(2)
    counts.clear()
    began, commits = process_time(), len(world.steps)
    world.advance(SECONDS)
    return process_time() - began, len(world.steps) - commits, counts


if __name__ == "__main__":
    for editable in (False, True):
        idle_s, idle_commits, _ = measure(0, editable=editable)
        busy_s, commits, counts = measure(SHOTS_PER_TICK, editable=editable)
        print(
            f"{editable=}: {counts['arrows']} arrows, {counts['hits']} hits, "
            f"{(busy_s - idle_s) / counts['arrows'] * 1e6:.0f} µs each; "
            f"{commits} commits, and {idle_commits} without arrows"
        )
