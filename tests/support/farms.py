"""A small farming game, and versions of it that differ by a few edits."""

from __future__ import annotations

from pathlib import Path
from tempfile import mkdtemp

from partition.testing import TestWorld
from partition.testing.world_view import WorldView
from tests.support.idle import fast_forward

SOURCE = """
from math import inf

from connserver import Counted, Context, Object, Plugin, Reply, Result, RoomObject, method, shared
from connserver.world import Avatar, Entity, TileMap, World, WorldState

ROCK, FENCE = 11, 12
plugin = Plugin("acres", "1.0")

def generate(chunk):
    chunk.set_tile("props", 1, 1, ROCK)
    chunk.spawn("well", 3, 3)

@plugin.kind("calendar")
class Calendar(WorldState):
    sown: int = shared(0)

    def count(self, ctx: Context) -> None:
        self.sown += 1

maps = {
    "town": TileMap.from_text("w.......\\n........\\n........", objects={"w": "well"}),
    "farm": TileMap.generated(generate, 16, 16, layers=["props"], solid={ROCK, FENCE}),
}
land = World(plugin, "land", maps, state=Calendar, instance_kept_s={"farm": inf})

@land.entity("well")
class Well(Entity):
    coins: Counted[int] = 0

@land.entity("crop", blocks=True)
class Crop(Entity):
    days: int = 0

    def grow(self, ctx: Context) -> None:
        self.days += 1
        ctx.timer("day", self).set(self.grow, after_s=100)

@land.avatar("farmer", linger_s=0)
class Farmer(Avatar):
    @method("land.home")
    def home(self, ctx: Context) -> None:
        self.teleport(map="farm", instance=self.ref)

    @method("land.sow")
    def sow(self, ctx: Context, x: int) -> str:
        self.tiles.set_tile("props", x, 4, FENCE)
        ctx.call(self.spawn(Crop, at=(x, 5)), Crop.grow)
        ctx.call(land.state, Calendar.count)
        return self.map

@plugin.room("guild", kept_s=inf)
class Guild(RoomObject):
    pass

@plugin.kind("market", index=["orders"])
class Market(Object):
    orders: int = 0
    shipped: int = 0

@plugin.background(durable=True, retries=1000, backoff_s=1)
def ship() -> None:
    raise OSError("the harbor is closed")

@plugin.internal
def arrived(ctx: Context, me: Market, result: Result) -> None:
    me.shipped += 1

@plugin.internal(create=True)
def add_order(ctx: Context, me: Market, ships: bool) -> list[int]:
    me.orders += 1
    if ships:
        ctx.background(ship, then=arrived)
    return [me.orders]

@plugin.method("acres.order")
def order(ctx: Context, me: Object, ships: bool = False) -> Reply:
    return ctx.call(ctx.objects.named(Market, "main"), add_order, ships=ships)
"""
FORGETFUL = {', instance_kept_s={"farm": inf}': ""}


class Farms:
    """Writes versions of the game into a folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def version(self, edits: dict[str, str] | None = None, added: str = "") -> Path:
        """Return the folder of a version with these replacements and additional lines."""
        source, folder = SOURCE, Path(mkdtemp(dir=self._folder))
        for old, new in (edits or {}).items():
            assert old in source, old
            source = source.replace(old, new)
        (folder / "main.py").write_text(f"{source}\n{added}\n")
        (folder / "plugin.toml").write_text(
            'name = "acres"\nversion = "1.0"\nlanguage = "python"\nentry = "main.py"\n'
        )
        return folder

    def settled(self, added: str = "") -> TestWorld:
        """Return a game with three sleeping farms, each of which has a well, a crop and a fence."""
        world = TestWorld([self.version(added=added)], groups=2, open_rooms=True)
        for view in go_home_together(world, "ann", "bob", "cy"):
            assert view.call("land.sow", x=5)["status"] == 0
            view.leave()
        fast_forward(world, 70)
        assert not any(group.worlds.zones.loaded for group in world._cluster.groups)
        return world


def go_home(world: TestWorld, name: str) -> WorldView:
    """Log a farmer in, and return the view of the farm."""
    return go_home_together(world, name)[0]


def go_home_together(world: TestWorld, *names: str) -> list[WorldView]:
    """Log farmers in, and return the views of their farms."""
    views = [world.login(name).world("land") for name in names]
    world.advance(0.5)
    for view in views:
        assert view.call("land.home")["status"] == 0
    world.advance(0.5)
    return views
