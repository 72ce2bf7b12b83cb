"""Handlers that change tiles. With two groups, the border between them is at x = 32."""

from contextlib import suppress
from functools import partial
from operator import methodcaller
from random import Random

import pytest

from connserver import ClientError, Refused
from connserver.testing import TestWorld
from connserver.world import TileMap
from tests.support.assembled import assembled_world
from tests.support.builders import GRASS, WALL, WATER, WOOD, enter, quarry, shared_quarry, walls
from tests.support.realm import field


@pytest.fixture(params=[1, 2], ids=["one group", "two groups"])
def groups(request):
    return request.param


def start(groups, tiles=None, **options):
    game = quarry(tiles, **options) if tiles or options else shared_quarry()
    world = assembled_world([game.plugin], groups)
    return game, world, enter(world, "ann")


def tile_at(game, view, x, y):
    return game.ask(view, lambda me, ctx: me.tiles.tile("ground", x, y))


def test_a_wall_blocks_paths_and_sight_on_both_sides_of_a_border(groups):
    game, world, ann = start(groups)
    ben = enter(world, "ben", (40.5, 10.5))
    assert (world.group_of(ann) != world.group_of(ben)) == (groups == 2)

    def look(me, ctx):
        line = 29.5, 10.5, 36.5, 10.5
        return [me.tiles.line_of_sight(*line), me.tiles.is_clear(*line), len(me.tiles.find_path(*line)) == 4]

    for x in (31, 33):
        assert game.ask(ann, look) == game.ask(ben, look) == [True] * 3
        ann.call("quarry.build", x=x, y=10)
        assert game.ask(ann, look) == game.ask(ben, look) == [False] * 3
        ben.call("quarry.demolish", x=x, y=10)
    game.ask(ann, lambda me, ctx: me.tiles.set_tile(0, 33, 10, WATER))
    assert game.ask(ben, look) == [True, False, False]


def test_a_handler_sees_its_own_changes_and_a_refusal_removes_them(groups):
    game, world, ann = start(groups)

    def close_the_maze(me, ctx):
        me.wood = 0
        for y in range(64):
            me.tiles.set_tile("ground", 33, y, WALL)
        if me.tiles.tile("ground", 33, 5) == WALL and me.tiles.find_path(30, 10, 36, 10) is None:
            raise Refused("closed")

    game.scripts["script"] = close_the_maze
    assert ann.call("quarry.script")["code"] == "closed"
    assert (walls(world), world.fields(ann)["wood"]) == ([], WOOD)
    assert game.ask(ann, lambda me, ctx: me.tiles.is_clear(30, 10, 36, 10))


def test_of_two_players_on_one_tile_one_succeeds(groups):
    _, world, ann = start(groups)
    views = ann, enter(world, "ben", (40, 10))
    for name, expected in (("quarry.build", [(33, 10)]), ("quarry.demolish", [])):
        replies = world.together(*(partial(view.call, name, x=33, y=10) for view in views))
        assert sum(reply["status"] == 0 for reply in replies) == 1
        assert walls(world) == expected
        assert sum(world.fields(view)["wood"] for view in views) == 2 * WOOD - len(expected)


def test_the_tiles_that_a_handler_has_only_read_are_checked_too():
    """Each builds in the own group, unless the other has."""
    game, world, ann = start(2)
    ben = enter(world, "ben", (40, 10))
    assert tile_at(game, ann, 32, 5) == tile_at(game, ben, 31, 5) == GRASS

    def build_alone(me, ctx):
        if me.tiles.is_free(31, 5) and me.tiles.is_free(32, 5):
            me.tiles.set_tile("ground", 31 if me.x < 32 else 32, 5, WALL)

    game.scripts["script"] = build_alone
    lose_subscriptions(world)
    ann.call("quarry.script")
    ben.call("quarry.script")
    assert walls(world) == [(31, 5)]


def test_a_replica_that_has_missed_a_change_is_repaired():
    game, world, ann = start(2)
    lose_subscriptions(world)
    enter(world, "ben", (40, 10)).call("quarry.build", x=33, y=5)
    assert tile_at(game, ann, 33, 5) == GRASS
    world.advance(1)
    assert tile_at(game, ann, 33, 5) == WALL


def lose_subscriptions(world):
    """Stop the updates of replicas until their renewal, as the failover of their owner does."""
    for group in world._cluster.groups:
        group.worlds.zones.terrains.replicas._subscribers.clear()


@pytest.mark.parametrize("seed", range(4))
def test_two_players_cannot_close_the_last_two_gaps_at_once(seed):
    game = quarry(
        TileMap.from_text("\n".join(["." * 64, "#" * 20 + "." + "#" * 23 + "." + "#" * 19, "." * 64]))
    )
    world = TestWorld([game.plugin], 2, seed=seed)
    views = enter(world, "ann", (20, 0)), enter(world, "ben", (44, 0))

    def close_gap(me, ctx):
        me.build(ctx, me.x, 1)
        if me.tiles.find_path(32, 0, 32, 2) is None:
            raise Refused("closed")

    game.scripts["script"] = close_gap
    world.together(*(partial(view.input, "quarry.script") for view in views))
    assert len(walls(world)) == 1


def test_a_long_walk_finds_its_way_around_a_new_wall():
    game, world, ann = start(1, field(128, 8, start=[(2, 4)]), zone_size=128)
    assert game.ask(ann, lambda me, ctx: me.walk_to(120.5, 4.5, speed=40, max_distance=128))
    world.set_tile("ground", 20, 4, WATER)
    assert game.ask(ann, lambda me, ctx: me.tiles.first_obstacle(2.5, 4.5, 120.5, 4.5)) == [20.5, 4.5]
    world.advance(3.5)
    assert world.fields(ann)["x"] == 120.5


@pytest.mark.slow
def test_a_change_of_two_groups_survives_a_crash_at_every_step():
    game, world, ann = start(2)
    game.scripts["script"] = lambda me, ctx: [me.build(ctx, x, 12) for x in (31, 32)]
    for _ in world.steps_of(lambda: ann.call("quarry.script")):
        assert (walls(world), world.fields(ann)["wood"]) == ([(31, 12), (32, 12)], WOOD - 2)


CAUSES = {
    "timer": lambda me, ctx: ctx.timer("t", me).set(me.build, after_s=0.2, x=34, y=12),
    "call": lambda me, ctx: ctx.call(me, me.build, x=34, y=12),
    "message": lambda me, ctx: me.send(me, me.build, x=34, y=12),
    "then": lambda me, ctx: ctx.call(me, me.echo, value=7, then=me.finish),
    "area": lambda me, ctx: me.walk_to(28.5, 10.5),
}


@pytest.mark.parametrize("cause", [*CAUSES, "input"])
def test_every_kind_of_handler_can_build_across_a_border(cause):
    game, world, ann = start(2, field(start=[(30, 10)], plate=[(29, 10)]))
    game.scripts["finish"] = game.scripts["on_enter_area"] = lambda me, ctx: me.build(ctx, 34, 12)
    result = game.ask(ann, CAUSES[cause]) if cause in CAUSES else ann.input("quarry.build", x=34, y=12)
    world.advance(0.8)
    assert (walls(world), world.fields(ann)["wood"]) == ([(34, 12)], WOOD - 1)
    assert cause != "then" or result == 7


def test_an_ai_update_that_builds_keeps_its_schedule(groups):
    game, world, _ = start(groups)

    def extend_wall(mole, ctx):
        mole.tiles.set_tile("ground", next(x for x in range(33, 60) if mole.tiles.is_free(x, 3)), 3, WALL)
        return 1.0

    game.scripts["think"] = extend_wall
    world.spawn("mole", at=(29, 8))
    world.advance(2.6)
    assert walls(world) == [(33, 3), (34, 3), (35, 3)]


def test_a_then_that_fails_when_it_is_repeated_is_parked():
    game, world, ann = start(2)
    game.scripts["finish"] = lambda me, ctx: me.tiles.set_tile("ground", 60, 60, WALL) or 1 / 0
    game.scripts["script"] = CAUSES["then"]
    assert ann.call("quarry.script")["error"] == "plugin_error"
    assert sum(group.retries.parked for group in world._cluster.groups) == 1


def test_a_handler_that_catches_every_error_still_reads_the_right_tile():
    game, world, ann = start(2, field(256, 64, start=[(5, 5)]))
    enter(world, "ben", (250, 50)).call("quarry.build", x=251, y=51)

    def peek(me, ctx):
        with suppress(Exception):
            return me.tiles.tile("ground", 251, 51)

    assert game.ask(ann, peek) == WALL


def test_a_handler_that_picks_tiles_at_random_comes_to_an_end():
    game, world, ann = start(4, field(2048, 64, start=[(5, 5)]))
    runs = []

    def scatter(me, ctx):
        runs.append(ctx.now)
        assert len(runs) < 15
        for _ in range(WOOD):
            me.build(ctx, ctx.random.randrange(2048), ctx.random.randrange(64))

    game.ask(ann, scatter)
    assert len(walls(world)) == WOOD


def test_a_test_arranges_and_reads_tiles_anywhere():
    world = TestWorld([quarry().plugin], 2)
    for x in (3, 60):
        assert world.tile("ground", x, 3) == GRASS
        world.set_tile("ground", x, 3, WALL)
        assert (world.tile("ground", x, 3), world.tile("ground", x, 3, instance="house")) == (WALL, GRASS)
    assert walls(world) == [(3, 3), (60, 3)]


@pytest.mark.parametrize("name", ["ground", "changes", "blockers"])
def test_a_chunk_that_an_operator_has_spoiled_does_not_stop_the_world(name):
    game, world, ann = start(1)
    ann.call("quarry.build", x=1, y=1)
    world.put(*world.all("quarry-chunk"), **{name: b"nonsense"})
    world.advance(0.3)
    assert tile_at(game, ann, 2, 2) == GRASS


def test_changed_tiles_stay_when_the_map_is_edited_and_the_others_follow_it():
    game, world, ann = start(1, TileMap.from_text("....#..."))
    ann.call("quarry.build", x=0, y=0)
    ann.call("quarry.build", x=1, y=0)
    ann.call("quarry.demolish", x=1, y=0)
    ann.call("quarry.demolish", x=4, y=0)
    game = quarry(TileMap.from_text("~~~.~...#"))
    world.use([game.plugin])
    assert "".join(chr(tile_at(game, ann, x, 0)) for x in range(9)) == "#~~.....#"
    assert game.ask(ann, lambda me, ctx: me.tiles.is_free(4, 0))


def test_an_instance_has_its_own_tiles_until_it_is_cleared(groups):
    game, world, ann = start(groups)
    ben = enter(world, "ben", instance="house")
    ben.call("quarry.build", x=3, y=3)
    ann.call("quarry.build", x=4, y=4)
    assert (tile_at(game, ann, 3, 3), tile_at(game, ben, 3, 3)) == (GRASS, WALL)
    assert game.ask(ann, lambda me, ctx: game.world.tiles(instance="house").tile(0, 3, 3)) == WALL
    game.ask(ann, lambda me, ctx: game.world.clear_instance("main", "house"))
    assert (walls(world), tile_at(game, ben, 3, 3)) == ([(4, 4)], GRASS)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda tiles: tiles.set_tile("roof", 1, 1, WALL), "no layer 'roof'; its layers are ground"),
        (lambda tiles: tiles.set_tile(0, 1, 1, "#"), "must be an integer ID"),
        (lambda tiles: tiles.set_tile(0, -1, 1, WALL), "outside the map"),
        (lambda tiles: [tiles.set_tile(0, x, 1, WALL) for x in range(0, 2100, 32)], "at most 64 chunks"),
    ],
)
def test_mistakes_name_their_remedy(mistake, message):
    game, world, ann = start(1, field(2100, 8, start=[(3, 3)]))
    game.scripts["script"] = lambda me, ctx: mistake(me.tiles)
    ann.call("quarry.script")
    assert message in "".join(world.incidents.values())
    assert walls(world) == []


def test_fixed_worlds_and_on_join_can_read_tiles_but_not_change_them():
    game, world, ann = start(1, editable=False)
    assert tile_at(game, ann, 1, 1) == GRASS
    ann.call("quarry.build", x=1, y=1)
    assert "editable=True" in "".join(world.incidents.values())
    game, world, ann = start(2)
    game.scripts["on_join"] = lambda me, ctx: me.build(ctx, 1, 1)
    with pytest.raises(ClientError):
        enter(world, "ben")
    assert "on_join cannot change tiles" in "".join(world.incidents.values())


@pytest.mark.slow
def test_queries_agree_with_those_of_a_fixed_map_with_the_same_tiles():
    random, size = Random(1), 150
    rows = [random.choices(".#~", (8, 1, 1), k=size) for _ in range(size)]
    game, world, ann = start(1, TileMap.from_text("\n".join(map("".join, rows))), zone_size=50)
    for y in range(size):
        changes = {x: random.choice("..#~") for x in random.sample(range(size), 30)}
        rows[y] = [changes.get(x, tile) for x, tile in enumerate(rows[y])]
        game.ask(ann, partial(set_row, y, changes))
    fixed = TileMap.from_text("\n".join(map("".join, rows)))
    for _ in range(20):
        world.restart(0)  # so that each query has to load its chunks
        x, y = random.uniform(-2, size + 2), random.uniform(-2, size + 2)
        line = x, y, x + random.uniform(-30, 30), y + random.uniform(-30, 30)
        queries = [(name, line) for name in ("find_path", "is_clear", "line_of_sight")]
        queries += [("slide", (x, y, 1, -1, 40)), ("nearest_free", (x, y)), ("is_free", (x, y))]
        for name, arguments in random.sample(queries, len(queries)):
            query = methodcaller(name, *arguments)
            assert game.ask(ann, lambda me, ctx, query=query: query(me.tiles) == query(fixed)), query


def set_row(y, changes, me, ctx):
    for x, tile in changes.items():
        me.tiles.set_tile("ground", x, y, ord(tile))


@pytest.mark.slow
def test_chunks_are_unloaded_when_the_players_have_gone():
    game, world, ann = start(2)
    ann.call("quarry.build", x=33, y=10)
    ann.leave()
    world.advance(130)
    for group in world._cluster.groups:
        terrains = group.worlds.zones.terrains
        assert not terrains.loaded and not terrains.replicas
    assert tile_at(game, enter(world, "ben"), 33, 10) == WALL
