"""Heroes who hunt monsters and pick up their loot. scripts/bench/world writes map.txt.

The game also runs on 0.4.0, so that it can be compared with that release. Only its trades differ there.
"""

import os
import time
from collections import Counter
from itertools import product
from pathlib import Path
from typing import Any

from connserver import Context, Object, Plugin, Ref, Reply, Result, method
from connserver.cluster.feature_levels import FeatureLevel
from connserver.world import Avatar, Entity, TileMap, World, nearby, own

PLAYED_TILES = 512
"""Heroes start in a square of this size in the middle of the map, which two groups share evenly."""
REACH = 4
THINK_S = 1.0
HAS_TRANSACTIONS = hasattr(FeatureLevel, "CLUSTER_TIME")
IS_EDITABLE = Path(__file__).with_name("editable").exists()
WALL, FLOORS = ord("W"), b"abcdefgh"
ITEMS = ("jelly", "pelt", "potion", "gem")

plugin = Plugin("realm", "1.0.0")
tiles = TileMap.from_text(
    Path(__file__).with_name("map.txt").read_text(), solid="#W", objects={"m": "monster"}
)
realm = World(plugin, "realm", tiles, **({"editable": True} if IS_EDITABLE else {}))
in_this_worker: Counter[str] = Counter()
lateness: Counter[int] = Counter()
"""How many `think` calls were late by each number of ticks."""
due: dict[str, tuple[int, float]] = {}
"""The epoch and next `think` of the monsters near a hero. Others may be asleep rather than late."""


@realm.entity("loot", lasts_s=60)
class Loot(Entity):
    """What a monster drops."""

    goods: dict[str, int] = nearby({})

    def take(self, ctx: Context) -> dict[str, dict[str, int]]:
        """Give the goods to the first hero who asks."""
        self.remove()
        return {"goods": self.goods}


@realm.avatar("hero")
class Hero(Avatar):
    """A player."""

    name: str = nearby("")
    hp: int = nearby(100, fast=True)
    bag: dict[str, int] = own({"gold": 0})
    purse: int = own(100)
    """Gold that only trades change, so that its sum is constant."""

    def on_spawn(self, ctx: Context) -> None:
        """Start anywhere."""
        self.name = ctx.user_name
        low = max(tiles.width - PLAYED_TILES, 0) / 2
        high = tiles.width - low
        self.teleport((ctx.random.uniform(low, high), ctx.random.uniform(low, high)))

    @method("realm.visit")
    def visit(self, ctx: Context, x: float, y: float) -> None:
        """Teleport, to form a crowd or to populate a distant zone."""
        self.teleport((x, y))

    @method("realm.forget")
    def forget(self, ctx: Context) -> None:
        """Forget which monsters are due, because those that a teleport has left behind are asleep."""
        due.clear()

    @method("realm.report")
    def report(self, ctx: Context) -> dict[str, Any]:
        """Say whether this worker's monsters keep up. Some that are `waiting` may have left the worker."""
        late = {f"{key} {epoch}": round((ctx.now - at) * 10) for key, (epoch, at) in due.items()}
        return {
            "worker": os.getpid(),
            "at": ctx.now,
            "thoughts": in_this_worker["think_calls"],
            "lateness": list(lateness.items()),
            "waiting": [(monster, ticks) for monster, ticks in late.items() if ticks > 0],
        }

    if HAS_TRANSACTIONS:

        @method("realm.give")
        def give(self, ctx: Context, to: Hero) -> None:
            """Give a coin to any other hero, in one transaction."""
            self.purse -= 1
            to.purse += 1

    else:

        @method("realm.give")
        def give(self, ctx: Context, to: Ref[Object]) -> Reply:
            """Give a coin to any other hero, with a call."""
            self.purse -= 1
            return ctx.call(to, Hero.receive)

        def receive(self, ctx: Context) -> None:
            """Accept a coin."""
            self.purse += 1

    @method("realm.build", fast=True, rate_hz=5)
    def build(self, ctx: Context, x: int, y: int) -> None:
        """Build a wall, or demolish it, and count the wood."""
        is_wall = self.tiles.tile("ground", x, y) == WALL
        self.tiles.set_tile("ground", x, y, FLOORS[0] if is_wall else WALL)
        self.bag["wood"] = self.bag.get("wood", 0) + (1 if is_wall else -1)

    @method("realm.pave")
    def pave(self, ctx: Context, left: int, top: int) -> None:
        """Replace a chunk's rocks with walls, and the rest with random floors, which compress badly."""
        for x, y in product(range(left, left + 32), range(top, top + 32)):
            self.tiles.set_tile("ground", x, y, ctx.random.choice(FLOORS) if tiles.is_free(x, y) else WALL)

    @method("realm.race")
    def race(self, ctx: Context) -> dict[str, float]:
        """Return the time of the same paths on the changed map and on the fixed one."""
        (x, y), uniform, seconds = self.position, ctx.random.uniform, Counter[str]()
        for _ in range(50):
            goal = x + uniform(-8, 8), y + uniform(-8, 8)
            for name, each in ctx.random.sample([("built", self.tiles), ("fixed", tiles)], 2):
                began = time.perf_counter()
                each.find_path(x, y, *goal)
                seconds[name] += time.perf_counter() - began
        return dict(seconds)

    @method("realm.toil", fast=True, rate_hz=5)
    def toil(self, ctx: Context, seconds: float) -> None:
        """Act like a heavier game, whose rules take this much CPU time."""
        until = time.thread_time() + seconds
        while time.thread_time() < until:
            pass
        self.act(ctx)

    @method("realm.act", fast=True, rate_hz=5)
    def act(self, ctx: Context) -> None:
        """Pick up the nearest loot, or else hit the nearest monster."""
        if loot := self.nearest(Loot, REACH):
            ctx.call(loot, Loot.take, then=self.pocket)
        elif monster := self.nearest(Monster, REACH):
            self.emit("swing", at=monster.ref)
            self.send(monster, monster.hurt, damage=10)

    def pocket(self, ctx: Context, result: Result) -> None:
        """Put the goods into the bag, unless another hero was faster."""
        if result.ok:
            for item, count in result["goods"].items():
                self.bag[item] = self.bag.get(item, 0) + count

    def hurt(self, ctx: Context, damage: int) -> None:
        """Lose hit points. A hero who has none left recovers on the spot."""
        self.hp = self.hp - damage if self.hp > damage else 100
        self.emit("hurt", damage=damage)


@realm.entity("monster", respawn_s=0.1)
class Monster(Entity):
    """Wanders until a hero comes near."""

    hp: int = nearby(40, fast=True)

    def think(self, ctx: Context) -> float:
        """Wander, chase or hit, once a second."""
        in_this_worker["think_calls"] += 1
        epoch, due_at = due.pop(self.entity_id, (-1, 0.0))
        if epoch == self.epoch:
            lateness[round((ctx.now - due_at) * 10)] += 1
        hero = self.nearest(Hero, REACH)
        if hero is None:
            self.wander(4, speed=1)
            return THINK_S
        due[self.entity_id] = self.epoch, ctx.now + THINK_S
        if self.distance_to(hero) <= 1.5:
            self.emit("swing", at=hero.ref)
            self.send(hero, hero.hurt, damage=2)
        else:
            self.follow(hero, speed=3)
        return THINK_S

    def hurt(self, ctx: Context, damage: int) -> None:
        """Lose hit points, and after the last drop one coin and perhaps an item."""
        self.hp -= damage
        self.emit("hurt" if self.hp > 0 else "died", damage=damage)
        if self.hp <= 0:
            item = {ctx.random.choice(ITEMS): 1} if ctx.random.random() < 0.5 else {}
            self.spawn(Loot, goods={"gold": 1, **item})
            self.remove()
            due.pop(self.entity_id, None)
