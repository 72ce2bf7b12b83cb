"""Entities that cover tiles. The two zones, in two groups, meet at x = 32."""

from functools import cache
from itertools import product

import pytest

from connserver import Context, Plugin, Refused, method
from connserver.errors import PluginLoadError
from connserver.world import Avatar, Entity, Projectile, TileMap, World, nearby
from tests.support.assembled import assembled_world

scripts = {}


@cache
def game(size=(4, 3)):
    plugin = Plugin("game", "1.0")
    rows = [".@" + "." * 62, *["." * 64] * 10, "." * 10 + "B" + "." * 53, *["." * 64] * 3]
    tiles = TileMap.from_text("\n".join(rows), objects={"@": "start", "B": "silo"})
    land = World(plugin, "land", tiles, zone_size=32, sight=8, editable=True)

    class Scripted(Entity):
        hits: int = 0

        def run(self, ctx: Context) -> None:
            scripts["result"] = scripts["next"](self)

    @land.entity("barn", size=size, blocks=True)
    class Barn(Scripted):
        pass

    @land.entity("silo", size=(2, 2), blocks=True)
    class Silo(Scripted):
        pass

    @land.entity("gate", size=(1, 2), blocks="closed")
    class Gate(Scripted):
        closed: bool = nearby(False)

    @land.entity("crop", size=(1, 1))
    class Crop(Scripted):
        pass

    @land.projectile("arrow", speed=16, range=8)
    class Arrow(Projectile):
        def on_hit(self, ctx: Context, target: Scripted) -> None:
            target.hits += 1

    @land.avatar("farmer")
    class Farmer(Scripted, Avatar):
        @method("land.sow")
        def sow(self, ctx: Context, x: int, y: int, neighbor: int) -> None:
            if self.tiles.entity_at(neighbor, y):
                raise Refused("taken")
            assert self.spawn(Crop, at=(x, y)).ref == self.tiles.entity_at(x, y, Crop)

    @plugin.method("game.run")
    def run(ctx: Context, me, target: str):
        return ctx.call(target, Scripted.run)

    plugin.classes = {cls.__name__: cls for cls in (Barn, Gate, Crop, Arrow, Farmer)}
    return plugin


Barn, Gate, Crop, Arrow, Farmer = game().classes.values()


@pytest.fixture
def world():
    world = assembled_world([game()], 2)
    yield world
    world.check()


def join(world, at, name="ann"):
    view = world.login(name).world("land")
    world.place(view, at=at)
    world.advance(0.5)
    return view


def run(world, entity, script):
    scripts["next"] = script
    target = entity if isinstance(entity, str) else entity.me["id"]
    assert world.login("runner").call("game.run", target=target)["status"] == 0
    return scripts["result"]


def solid(view):
    return {at for at in product(range(24, 40), range(10)) if not view.map.is_free(*at)}


def test_an_entity_blocks_all_its_tiles_across_chunks_and_groups(world):
    ann = join(world, (28.5, 8.5))
    tiles = set(product(range(30, 34), range(2, 5)))
    for step in world.steps_of(lambda: run(world, ann, lambda me: me.spawn(Barn, at=(30, 2)).ref)):
        world.advance(2)
        assert solid(ann) == tiles, step
    (barn,) = world.all("barn")
    assert run(world, ann, lambda me: {me.tiles.entity_at(*at) for at in tiles}) == {barn}
    assert run(world, ann, lambda me: [me.tiles.entity_at(x, 2) for x in (-1, 29, 34, 64)]) == [None] * 4
    run(world, barn, lambda me: me.remove())
    world.advance(0.5)
    assert (solid(ann), run(world, ann, lambda me: me.tiles.entity_at(33, 4))) == (set(), None)


def test_passable_entities_are_found_by_class_and_block_nothing(world):
    ann = join(world, (28.5, 8.5))
    gate, crop = world.spawn("gate", at=(30, 2)), world.spawn("crop", at=(30, 3))
    world.advance(0.5)
    assert solid(ann) == set()
    kinds = None, Gate, (Barn, Crop), Barn
    assert run(world, ann, lambda me: [me.tiles.entity_at(30, 3, kind) for kind in kinds]) == [
        crop,
        gate,
        crop,
        None,
    ]
    world.put(gate, closed=True)
    world.advance(0.5)
    assert solid(ann) == {(30, 2), (30, 3)}


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("columns", [(31, 32), (31, 31)])
def test_one_of_two_players_in_different_groups_finds_the_tile_empty(seed, columns):
    world = assembled_world([game()], 2, seed=seed, delay_s=0.05)
    views = join(world, (26.5, 2.5)), join(world, (38.5, 2.5), "bob")
    replies = world.together(
        lambda: views[0].call("land.sow", x=columns[0], y=2, neighbor=columns[1]),
        lambda: views[1].call("land.sow", x=columns[1], y=2, neighbor=columns[0]),
    )
    assert sorted(reply.get("code", "") for reply in replies) == ["", "taken"]
    assert len(world.all("crop")) == 1


def test_distance_and_sight_count_from_the_nearest_tile(world):
    barn, ann = world.spawn("barn", at=(4, 2)), join(world, (15.5, 4.5))

    def look(me):
        found = me.nearest(Barn, 8)
        return found.ref, me.distance_to(found), me.can_see(found), me.find(barn, Barn, within=7.9)

    assert run(world, ann, look) == (barn, 8, True, None)
    assert run(world, barn, lambda me: [me.can_see(each) for each in me.neighbors(Farmer, 8)]) == [True]
    assert run(world, barn, lambda me: me.neighbors(Farmer, 7.9)) == []


def test_following_ends_at_the_nearest_side(world):
    barn, ann = world.spawn("barn", at=(4, 2)), join(world, (12.5, 4.5))
    assert run(world, ann, lambda me: me.follow(me.find(barn, Barn)))
    world.advance(2)
    assert (ann.me["x"], ann.me["y"]) == (8.25, 4.5)


def test_it_is_hit_on_any_tile_and_shoots_out_of_all_of_them(world):
    barn, ann = world.spawn("barn", at=(4, 2)), join(world, (10.5, 4.5))
    run(world, ann, lambda me: me.launch(Arrow, toward=(0, 4.5)))
    run(world, barn, lambda me: me.launch(Arrow, toward=(10.5, 4.5)))
    world.advance(1)
    assert (world.fields(barn)["hits"], world.fields(ann)["hits"]) == (1, 1)


def test_whoever_stands_inside_steps_out(world):
    ann = join(world, (5.5, 3.5))
    run(world, ann, lambda me: me.spawn(Barn, at=(4, 2)).ref)
    world.advance(0.5)
    assert ann.map.is_free(ann.me["x"], ann.me["y"])
    assert abs(ann.me["x"] - 5.5) + abs(ann.me["y"] - 3.5) < 2


def test_a_spawn_point_waits_until_all_its_tiles_are_free(world):
    world.set_tile("ground", 11, 12, ord("#"))
    join(world, (5.5, 8.5))
    assert not world.all("silo")
    world.set_tile("ground", 11, 12, ord("."))
    world.advance(6)
    assert len(world.all("silo")) == 1


def test_a_reload_that_changes_the_size_frees_the_former_tiles(world):
    ann = join(world, (28.5, 8.5))
    world.spawn("barn", at=(30, 2))
    world.spawn("barn", at=(62, 14))  # it extends beyond the map
    for size in (2, 1), (4, 3):
        world.use([game(size)])
        world.advance(2)
        assert solid(ann) == set(product(range(30, 30 + size[0]), range(2, 2 + size[1])))


def test_mistakes_in_handlers_name_the_remedy(world):
    ann, crop = join(world, (5.5, 3.5)), world.spawn("crop", at=(3, 3))

    def error_of(script):
        def attempt(me):
            with pytest.raises(TypeError) as error:
                script(me)
            return str(error.value)

        return attempt

    assert "has a `size`, so it cannot move" in run(world, crop, error_of(lambda me: me.walk_to(9, 9)))
    assert "covers no tiles" in run(world, ann, error_of(lambda me: me.tiles.entity_at(3, 3, Farmer)))


@pytest.mark.parametrize(
    ("size", "editable", "message"),
    [
        ((2, 2), False, "editable=True"),
        (3, True, r"must be \(width, height\)"),
        ((0, 1), True, "each from 1 to 16"),
        ((1.5, 1), True, "each from 1 to 16"),
        ((9, 1), True, "needs sight=18 or more"),
    ],
)
def test_an_impossible_size_is_refused(size, editable, message):
    land = World(Plugin("game", "1.0"), "land", TileMap.empty(8, 8), editable=editable)
    with pytest.raises(PluginLoadError, match=message):
        land.entity("barn", size=size)
