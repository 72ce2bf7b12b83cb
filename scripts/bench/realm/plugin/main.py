"""Heroes who hunt monsters and pick up their gold. scripts/bench/world writes map.txt."""

import os
from collections import Counter
from pathlib import Path

from connserver import Context, Plugin, Result, method
from connserver.world import Avatar, Entity, TileMap, World, nearby, own

PLAYED_TILES = 512
"""Heroes start in a square of this size, however large the map is."""
REACH = 4

plugin = Plugin("realm", "1.0.0")
tiles = TileMap.from_text(Path(__file__).with_name("map.txt").read_text(), objects={"m": "monster"})
realm = World(plugin, "realm", tiles)
in_this_worker: Counter[str] = Counter()


@realm.entity("loot", lasts_s=60)
class Loot(Entity):
    """What a monster drops."""

    gold: int = nearby(0)

    def take(self, ctx: Context) -> dict[str, int]:
        """Give the gold to the first hero who asks."""
        self.remove()
        return {"gold": self.gold}


@realm.avatar("hero", linger_s=0)
class Hero(Avatar):
    """A player."""

    name: str = nearby("")
    hp: int = nearby(100, fast=True)
    gold: int = own(0)
    report: str = own("", fast=True)

    def on_spawn(self, ctx: Context) -> None:
        """Start anywhere."""
        self.name = ctx.user_name
        self.teleport((ctx.random.uniform(0, PLAYED_TILES), ctx.random.uniform(0, PLAYED_TILES)))

    @method("realm.visit", fast=True)
    def visit(self, ctx: Context, x: float, y: float) -> None:
        """Teleport, to form a crowd or to populate a distant zone."""
        self.teleport((x, y))

    @method("realm.count", fast=True)
    def count(self, ctx: Context) -> None:
        """Report how often this worker's monsters ran `think`, which shows whether they keep up."""
        self.report = f"{os.getpid()} {ctx.now} {in_this_worker['think_calls']}"

    @method("realm.act", fast=True, rate_hz=5)
    def act(self, ctx: Context) -> None:
        """Pick up the nearest loot, or else hit the nearest monster."""
        if loot := self.nearest(Loot, REACH):
            ctx.call(loot, Loot.take, then=self.pocket)
        elif monster := self.nearest(Monster, REACH):
            self.send(monster, monster.hurt, damage=10)

    def pocket(self, ctx: Context, result: Result) -> None:
        """Keep the gold, unless another hero was faster."""
        if result.ok:
            self.gold += result["gold"]

    def hurt(self, ctx: Context, damage: int) -> None:
        """Lose hit points. A hero who has none left recovers on the spot."""
        self.hp = self.hp - damage if self.hp > damage else 100


@realm.entity("monster", respawn_s=15)
class Monster(Entity):
    """Wanders until a hero comes near."""

    hp: int = nearby(40, fast=True)

    def think(self, ctx: Context) -> float:
        """Wander, chase or hit, once a second."""
        in_this_worker["think_calls"] += 1
        hero = self.nearest(Hero, REACH)
        if hero is None:
            self.wander(4, speed=1)
        elif self.distance_to(hero) <= 1.5:
            self.send(hero, hero.hurt, damage=2)
        else:
            self.follow(hero, speed=3)
        return 1.0

    def hurt(self, ctx: Context, damage: int) -> None:
        """Lose hit points, and drop one coin after the last."""
        self.hp -= damage
        if self.hp <= 0:
            self.remove()
            self.spawn(Loot, gold=1)
