"""Games with world-wide and game-wide state, for real clusters."""

from __future__ import annotations

from connserver.client import SyncWorld
from tests.support.cluster import wait_for

SHOP = """
from connserver import GameState, shared

@plugin.state("live")
class Live(GameState):
    price: int = shared(1)
    cost: int = 3

@plugin.method("shop.price")
def price(ctx: Context, me: Object) -> int:
    return ctx.state(Live).price
"""
CASTLE = """
from connserver import Ref, method, shared
from connserver.world import Avatar, TileMap, World, WorldState

@plugin.kind("siege")
class Siege(WorldState):
    wave: int = shared(0)

    def on_start(self, ctx: Context) -> None:
        self.wave += 100

    def advance(self, ctx: Context) -> None:
        self.wave += 1

world = World(plugin, "castle", TileMap.empty(256, 256), state=Siege)

@world.avatar("knight")
class Knight(Avatar):
    @method("castle.follow")
    def follow_all(self, ctx: Context, party: list[Ref[Object]]) -> None:
        self.track(party)

    @method("castle.jump")
    def jump(self, ctx: Context, x: int, y: int):
        self.teleport((x, y))
        return ctx.call(world.state, Siege.advance)
"""
CORNERS = [(10, 10), (10, 200), (200, 10), (200, 200)]


def play(worlds: list[SyncWorld], number: int) -> None:
    """Move each player on to the next corner, and wait until all know that and the new wave."""
    points = {world.me.id: CORNERS[(index + number) % 4] for index, world in enumerate(worlds)}
    for world, (x, y) in zip(worlds, points.values(), strict=True):
        world.call("castle.jump", x=x, y=y)

    def is_current(world: SyncWorld) -> bool:
        seen = {key: (each.x, each.y) for key, each in {**world.tracked, world.me.id: world.me}.items()}
        return seen == points and world.state == {"wave": 100 + 4 * number}

    wait_for(f"round {number}", lambda: all(map(is_current, worlds)), 60)
