"""A world whose handlers run the test's functions. Its two zones, in two groups, meet at x = 32."""

from contextlib import contextmanager
from functools import cache

from connserver import Context, Plugin, method
from connserver.world import Avatar, Entity, MapObject, Projectile, TileMap, World, nearby
from tests.support.assembled import assembled_world

FIELD = "\n".join([".@" + "." * 62, *["." * 64] * 11])


def game(text, editable, blocks=True, map_name="main"):
    """Return a new plugin, its world and its classes. Its handlers run the functions of the latest `Yard`."""
    plugin = Plugin("game", "1.0")
    tiles = TileMap.from_text(text, objects={"@": "start", "m": "mud", "T": "tower"})
    land = World(plugin, "land", {map_name: tiles}, zone_size=32, sight=6, editable=editable)

    class Scripted(Entity):
        hits: int = 0

        def run(self, ctx: Context) -> None:
            Yard.latest.result = Yard.latest.script(self)

    class Walker(Scripted):
        arrivals: list[list[float]] = []

        def on_arrive(self, ctx: Context) -> None:
            self.arrivals.append([*self.position])
            Yard.latest.on_arrive(self)

    @land.entity("wolf")
    class Wolf(Walker):
        def think(self, ctx: Context) -> float | None:
            return Yard.latest.think(self)

    @land.avatar("hero", linger_s=0)
    class Hero(Walker, Avatar):
        areas: int = 0

        def on_enter_area(self, ctx: Context, area: MapObject) -> None:
            self.areas += 1

        @method("land.act")
        def act(self, ctx: Context) -> dict:
            return {"result": Yard.latest.script(self)}

    @land.entity("flower")
    class Flower(Scripted):
        pass

    @land.entity("tower", blocks=editable and blocks)
    class Tower(Scripted):
        pass

    @land.entity("gate", blocks=editable and "closed", opaque=False)
    class Gate(Scripted):
        closed: bool = nearby(True)

    @land.projectile("arrow", speed=16, range=6)
    class Arrow(Projectile):
        def on_hit(self, ctx: Context, target: Scripted) -> None:
            target.hits += 1

    @plugin.method("game.tiles")
    def use_tiles(ctx: Context, me) -> None:
        Yard.latest.result = Yard.latest.scripts.get(me.named, Yard.latest.script)(land.tiles())

    @plugin.method("game.demolish")
    def demolish(ctx: Context, me, tower: Tower) -> None:
        tower.remove()

    @plugin.method("game.open")
    def open_gate(ctx: Context, me, gate: Gate) -> None:
        gate.closed = False

    @plugin.method("game.run")
    def run(ctx: Context, me, target: str):
        return ctx.call(target, Scripted.run)

    @plugin.method("game.borrow")
    def borrow(ctx: Context, me, wolf: Wolf) -> None:
        pass

    return plugin, land, Tower, Gate, Arrow


shared_game = cache(game)


class Yard:
    latest = None

    def __init__(self, text=FIELD, editable=True, **options):
        self.editable = editable
        self.text, self.script, self.result = text, None, None
        self.scripts = {}  # what `game.tiles` runs for particular users
        self.on_arrive = self.think = lambda entity: None
        Yard.latest = self
        plugin, self.land, self.Tower, self.Gate, self.Arrow = shared_game(text, editable)
        self.world = assembled_world([plugin], 2, **options)
        self.advance, self.fields, self.spawn = self.world.advance, self.world.fields, self.world.spawn
        self.client = self.world.login("ann")

    def plugin(self, blocks=True, map_name="main"):
        """Return a new version of the plugin, for a reload."""
        plugin, self.land, self.Tower, self.Gate, self.Arrow = game(
            self.text, self.editable, blocks, map_name
        )
        return plugin

    def join(self, at, name="bob"):
        view = self.world.login(name).world("land")
        self.world.place(view, at=at)
        self.advance(0.3)
        return view

    def run(self, entity, script):
        """Call a function with an entity, in a handler of that entity."""
        self.script = script
        reply = self.client.call("game.run", target=entity if isinstance(entity, str) else entity.me["id"])
        assert reply["status"] == 0, reply
        return self.result

    def with_tiles(self, script):
        self.script = script
        assert self.client.call("game.tiles")["status"] == 0
        return self.result

    def build(self, *points, tile="#"):
        self.with_tiles(lambda tiles: [tiles.set_tile("ground", x, y, ord(tile)) for x, y in points])

    def is_free(self, point):
        return self.with_tiles(lambda tiles: tiles.is_free(*point))

    def client_in(self, group):
        clients = (self.world.login(f"user{number}") for number in range(99))
        return next(client for client in clients if client.group == group)

    def walker(self, start, goal, speed=4):
        wolf = self.spawn("wolf", at=start)
        assert self.run(wolf, lambda me: me.walk_to(*goal, speed=speed))
        return wolf

    def position(self, entity):
        fields = self.fields(entity)
        return fields["x"], fields["y"]

    def arrivals(self, entity):
        return [tuple(point) for point in self.fields(entity)["arrivals"]]

    @contextmanager
    def lent(self, wolf):
        borrower = self.client_in(1 - self.world.group_of(wolf))
        with self.world.hold(borrower.group):
            reply = borrower.start("game.borrow", wolf=wolf)
            self.advance(0.01)
            assert any(group.store.lent for group in self.world._cluster.groups)
            yield
        assert reply()["status"] == 0
