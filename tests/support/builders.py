"""A small editable world for tests: masons who turn wood into walls, and walls into wood."""

from functools import cache
from types import SimpleNamespace

from connserver import Context, Plugin, Refused, Result, method
from connserver.world import Avatar, Entity, MapObject, World, own
from connserver.world.maps.chunks import read_changes
from tests.support.realm import field

GRASS, WALL, WATER = map(ord, ".#~")
WOOD = 10


def quarry(tiles=None, **options):
    """Return a namespace with a new `plugin`, its `world` and its classes. Zones have 32 tiles.

    The handlers `script`, `think`, `on_join`, `on_enter_area` and `finish` run the function of their name in
    `scripts`, with the entity and `ctx`.
    """
    plugin, scripts = Plugin("game", "1"), {}
    options = {"zone_size": 32, "sight": 8, "editable": True, **options}
    world = World(plugin, "quarry", tiles or field(start=[(30, 10)]), **options)

    def run(name, entity, ctx):
        return scripts[name](entity, ctx) if name in scripts else None

    @world.entity("mole")
    class Mole(Entity):
        def think(self, ctx: Context):
            return run("think", self, ctx)

    @world.avatar("mason")
    class Mason(Avatar):
        wood: int = own(WOOD)

        def on_join(self, ctx: Context) -> None:
            run("on_join", self, ctx)

        def on_enter_area(self, ctx: Context, area: MapObject) -> None:
            if area.type != "start":
                run("on_enter_area", self, ctx)

        @method("quarry.build", fast=True)
        def build(self, ctx: Context, x: int, y: int) -> None:
            if not self.wood or not self.tiles.is_free(x, y):
                raise Refused("cannot_build")
            self.wood -= 1
            self.tiles.set_tile("ground", x, y, WALL)

        @method("quarry.demolish", fast=True)
        def demolish(self, ctx: Context, x: int, y: int) -> None:
            if self.tiles.tile("ground", x, y) != WALL:
                raise Refused("no_wall")
            self.wood += 1
            self.tiles.set_tile("ground", x, y, GRASS)

        @method("quarry.script", fast=True)
        def script(self, ctx: Context):
            return run("script", self, ctx)

        def echo(self, ctx: Context, value: int) -> int:
            return value

        def finish(self, ctx: Context, result: Result):
            run("finish", self, ctx)
            return result

    def ask(view, function):
        """Run a function of the avatar and `ctx` as a client's call, and return its result."""
        scripts["script"] = function
        reply = view.call("quarry.script")
        assert reply["status"] == 0, reply
        return reply.get("result")

    return SimpleNamespace(plugin=plugin, world=world, scripts=scripts, ask=ask, Mason=Mason, Mole=Mole)


_cached_quarry = cache(quarry)


def shared_quarry():
    """Return a `quarry` for `assembled_world`, without scripts. Tests must not modify its classes."""
    game = _cached_quarry()
    game.scripts.clear()
    return game


def enter(world, name, at=None, **place):
    """Log in, join the world, and go to a point."""
    view = world.login(name).world("quarry")
    if at or place:
        world.place(view, at, **place)
    world.advance(0.3)
    return view


def walls(world):
    """The stored walls as (x, y), in all places."""
    return sorted(
        (chunk["x"] * 32 + index % 32, chunk["y"] * 32 + index // 32)
        for chunk in world.all("quarry-chunk").values()
        for index, tile in enumerate(read_changes(chunk["changes"]).get("ground", ()))
        if tile == WALL
    )
