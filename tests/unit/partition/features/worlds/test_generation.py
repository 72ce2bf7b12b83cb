"""Generated maps in a world: their spawn points, and the thread that a worker uses."""

import random
import sys
import threading
from itertools import count
from math import inf
from unittest.mock import patch

import pytest

from connserver import Context
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from connserver.world import Entity, TileMap
from partition.features.worlds.terrain import generation, generator_thread
from partition.features.worlds.terrain.generation import Generation
from partition.loading import generator_checks
from tests.support.builders import GRASS, WALL, WATER, enter, quarry
from tests.support.realm import field


def game_of(make, *, blocks=False, **options):
    tiles = TileMap.generated(make, 320, 32, solid={WALL}, start=(30, 10)) if callable(make) else make
    game = quarry(tiles, hz=2, **options)

    @game.world.entity("bush", respawn_s=3, blocks=blocks)
    class Bush(Entity):
        berries: list[int] = []

        def pick(self, ctx: Context) -> None:
            self.berries.clear()
            self.remove()

    game.pick = lambda view, bush: game.ask(view, lambda me, ctx: ctx.call(bush, Bush.pick))
    return game


def meadow(*columns, tile=GRASS):
    """A generator with bushes in these columns of row 5, and a tile at the top left of each chunk."""

    def make(chunk):
        chunk.set_tile("ground", chunk.left, 0, tile)
        for x in columns:
            if (x, 5) in chunk:
                chunk.spawn("bush", x, 5, berries=[x])

    return make


def start(make, groups=1, **options):
    game = game_of(make, **options)
    world = TestWorld([game.plugin], groups)
    ann = enter(world, "ann")
    world.advance(1.5)
    return game, world, ann


def bushes(world):
    by_column = {int(fields["x"]): ref for ref, fields in world.all("bush").items()}
    assert len(by_column) == len(world.all("bush"))
    return by_column


def visit(world, view, x, **place):
    world.place(view, (x, 10), **place)
    world.advance(2)


@pytest.mark.parametrize(("zone_size", "blocks"), [(41, False), (41, True), (320, False)])
def test_points_fill_once_when_a_player_comes_near_and_respawn(zone_size, blocks):
    game, world, ann = start(meadow(28, 163, 164), 2, zone_size=zone_size, blocks=blocks)
    assert bushes(world).keys() == {28}
    visit(world, ann, 162)
    before = bushes(world)
    assert before.keys() == {28, 163, 164}
    world.restart(1)
    world.advance(2)
    assert bushes(world) == before
    game.pick(ann, before[164])
    game.pick(ann, before[28])  # in a chunk that the new primary has not generated
    visit(world, ann, 30)
    assert bushes(world).keys() == {163}
    world.advance(2)
    visit(world, ann, 162)
    assert sorted(bush["berries"] for bush in world.all("bush").values()) == [[28], [163], [164]]
    assert not world.incidents


@pytest.mark.parametrize("blocks", [False, True])
def test_an_edited_generator_changes_only_untouched_chunks(blocks):
    _, world, ann = start(meadow(28, 36), zone_size=320, blocks=blocks)
    kept = bushes(world)[28]
    ann.call("quarry.build", x=1, y=1)
    game = game_of(meadow(27, 37, tile=WATER), zone_size=320, blocks=blocks)
    world.use([game.plugin])
    world.advance(1)
    assert (bushes(world).keys(), bushes(world)[28]) == ({28, 37}, kept)
    assert game.ask(ann, lambda me, ctx: [me.tiles.tile(0, x, 0) for x in (0, 32)]) == [GRASS, WATER]
    for chunk in world.all("quarry-chunk"):
        world.put(chunk, ground=b"", changes=b"")
    world.advance(1)
    assert bushes(world).keys() == {27, 37}


def test_a_changed_chunk_at_the_edge_grows_with_the_map():
    def land(width, tile):
        def make(chunk):
            meadow(36, 42)(chunk)
            for x, y in chunk:
                chunk.set_tile("ground", x, y, tile)

        return TileMap.generated(make, width, 20, solid={WALL}, start=(35, 10))

    _, world, ann = start(land(40, GRASS), zone_size=64)
    for row, width, tile in (1, 50, WATER), (2, 64, WALL):
        world.set_tile("ground", 38, row, WALL)
        world.use([game_of(land(width, tile), zone_size=64).plugin])
        world.advance(2)
    assert [world.tile("ground", x, 1) for x in (38, 39, 40, 49, 50)] == [WALL, GRASS, WATER, WATER, WALL]
    assert [ann.map.is_free(x, 1) for x in (49, 50)] == [True, False]
    assert (bushes(world).keys(), world.incidents) == ({36, 42}, {})


def test_an_instance_with_a_chosen_seed_is_populated_and_survives_a_restart():
    _, world, ann = start(lambda chunk: meadow(28)(chunk) if chunk.instance else None)
    visit(world, ann, 30, instance="a@b#moon")
    before = bushes(world)
    world.restart(1)
    world.advance(1)
    assert bushes(world) == before != {}


@pytest.mark.parametrize("is_generated", [True, False])
def test_a_point_that_is_built_over_waits_without_holding_up_others(is_generated):
    tiles = meadow(26, 28) if is_generated else field(start=[(30, 10)], bush=[(26, 5), (28, 5)])
    game, world, ann = start(tiles)
    for bush in bushes(world).values():
        game.pick(ann, bush)
    ann.call("quarry.build", x=28, y=5)
    world.advance(4)
    assert bushes(world).keys() == {26}
    ann.call("quarry.demolish", x=28, y=5)
    world.advance(6)
    assert (bushes(world).keys(), world.incidents) == ({26, 28}, {})


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda chunk: 1 / 0, "ZeroDivisionError"),
        (lambda chunk: sys.exit(), "SystemExit"),
        (lambda chunk: chunk.spawn("bsuh", chunk.left, 0), "choose from ['bush', 'mole']"),
        (lambda chunk: chunk.spawn("bush", chunk.left, 0, beries=[]), "no field 'beries'"),
        (lambda chunk: chunk.spawn("bush", chunk.left, 0, berries=3), "'berries' is not valid"),
    ],
)
def test_a_faulty_generator_is_reported_once_and_loses_nothing(make, message):
    game, world, ann = start(meadow(28, 36))
    before = bushes(world)
    world.use([game_of(make).plugin])
    world.advance(2)
    reply = ann.call("quarry.build", x=1, y=1)
    ((incident, text),) = world.incidents.items()
    assert (reply["error"], reply["incident"]) == ("plugin_error", incident)
    assert message in text
    assert f'"{__file__}", line {make.__code__.co_firstlineno},' in text
    world.use([game.plugin])
    world.advance(1)
    assert bushes(world) == before


def test_the_cache_is_bounded(monkeypatch):
    monkeypatch.setattr(generation, "CACHED_CHUNKS", 3)
    game, world, ann = start(meadow())
    assert game.ask(ann, lambda me, ctx: me.tiles.is_clear(1, 1, 250, 1))
    assert len(terrains_of(world).generation._cache) == 3


# --- with the thread ---


def terrains_of(world):
    return world._cluster.groups[0].worlds.zones.terrains


def join_threads():
    for thread in threading.enumerate():
        if thread.name == "generator":
            thread.join(30)
            assert not thread.is_alive()


def finish(world):
    world.advance(0.5)
    join_threads()
    world.advance(1)


@pytest.fixture
def gate(monkeypatch):
    monkeypatch.setattr(generator_thread, "TIME_LIMIT_S", inf)
    event, interval_s = threading.Event(), sys.getswitchinterval()
    yield event
    event.set()
    join_threads()
    assert sys.getswitchinterval() == interval_s


def gated(gate, make):
    def wait_and_make(chunk):
        assert threading.current_thread().name != "generator" or gate.wait(30)
        make(chunk)

    return wait_and_make


def test_ticks_and_calls_go_on_while_the_thread_works(gate):
    game, world, ann = start(gated(gate, meadow(200)))
    terrains_of(world).generation.uses_thread = True
    visit(world, ann, 205)
    with patch.object(terrains_of(world), "load", side_effect=AssertionError("it asks at every tick")):
        world.advance(1)
    assert game.ask(ann, lambda me, ctx: me.tiles.tile(0, 288, 0)) == GRASS
    assert not bushes(world)
    gate.set()
    finish(world)
    assert bushes(world).keys() == {200}


def test_a_walk_survives_a_failover_and_a_teleport_into_unknown_rock_ends_beside_it(gate):
    game, world, ann = start(gated(gate, meadow(tile=WALL)))
    ben = enter(world, "ben")
    game.ask(ann, lambda me, ctx: me.walk_to(50, 10))
    world.advance(1)
    terrains_of(world).loaded.clear()
    terrains_of(world).generation.uses_thread = True
    world._cluster.groups[0].worlds.load()
    game.ask(ben, lambda me, ctx: me.teleport((192.9, 0.5)))
    world.advance(2)
    gate.set()
    finish(world)
    finish(world)
    assert (world.fields(ann)["x"], int(world.fields(ben)["x"]), world.incidents) == (50, 193, {})


def test_the_chunk_under_an_avatar_comes_first(gate, monkeypatch):
    monkeypatch.setattr(generation, "UNRANKED_JOBS", 0)
    order = []
    game, world, ann = start(lambda chunk: order.append(chunk.left), zone_size=320)
    terrains_of(world).generation.uses_thread = True
    order.clear()

    def travel(me, ctx):
        assert not any(me.tiles.is_known(x, 0) for x in range(160, 320, 32))
        me.teleport((258, 10))

    game.ask(ann, travel)
    finish(world)
    assert order[:2] == [256, 224]
    assert len(order) == len(set(order))


def start_with_thread(make):
    game, world, ann = start(make)
    terrains_of(world).generation.uses_thread = True
    world.use([game.plugin])
    world.advance(0.3)
    finish(world)
    return world, ann


@pytest.mark.slow
def test_a_failover_does_not_wait_for_the_generator_and_leaves_nothing_stored(gate, monkeypatch):
    gate.set()
    world, ann = start_with_thread(gated(gate, meadow(28)))
    gate.clear()
    monkeypatch.setattr(Generation, "uses_thread", property(lambda _: True, lambda *_: None), raising=False)
    world.restart(0)
    world.advance(0.3)
    ann.walk_to(33, 10)
    world.advance(2)
    assert world.fields(ann)["x"] == 33
    gate.set()
    ann.leave()
    finish(world)
    world.advance(65)
    assert not list(world._cluster.groups[0].store.images("cs.chunk.generated"))


def test_players_keep_walking_on_the_former_tiles_during_a_reload(gate):
    world, ann = start_with_thread(meadow(28))
    game = game_of(gated(gate, meadow(27, tile=WATER)))
    world.use([game.plugin])
    ann.walk_to(33, 10)
    world.advance(2)
    assert (world.fields(ann)["x"], bushes(world).keys()) == (33, {28})
    ann.call("quarry.build", x=40, y=1)
    gate.set()
    finish(world)
    assert game.ask(ann, lambda me, ctx: [me.tiles.tile(0, x, 0) for x in (0, 32)]) == [WATER, GRASS]
    assert bushes(world).keys() == {27}


def test_a_stall_of_the_process_does_not_count_against_the_generator(gate, monkeypatch):
    now, running = 0.0, threading.Event()
    monkeypatch.setattr(generator_thread, "monotonic", lambda: now)
    monkeypatch.setattr(generator_thread, "TIME_LIMIT_S", 5)
    thread = generator_thread.GeneratorThread(lambda job: (running.set(), gate.wait(30)))
    thread.assign(["chunk"])
    thread.poll()
    assert running.wait(30)
    for seconds in (60, 1, 1, 1, 1):
        now += seconds
        assert not thread.poll()
    now += 1
    assert isinstance(thread.poll()["chunk"], TimeoutError)


def test_an_endless_loop_is_interrupted_and_its_chunk_is_tried_again(gate, monkeypatch):
    looping = threading.Event()

    def make(chunk):
        while chunk.left == 192 and not gate.is_set():
            looping.is_set() or looping.set()
        meadow(220, 226)(chunk)

    _, world, ann = start(make, zone_size=320)
    terrains = terrains_of(world)
    terrains.generation.uses_thread = True
    visit(world, ann, 222)
    assert looping.wait(30)
    with monkeypatch.context() as briefly:
        briefly.setattr(generator_thread, "TIME_LIMIT_S", -1)
        terrains.generation.advance([])
    finish(world)
    (text,) = world.incidents.values()
    assert "in make\n" in text
    assert "interrupted" in text
    assert bushes(world).keys() == {226}
    gate.set()
    world.advance(31)
    finish(world)
    assert bushes(world).keys() == {220, 226}


@pytest.mark.parametrize(
    ("number", "problem"),
    [(count(1).__next__, "in two different ways"), (lambda: int(random.random() < 0), "the module `random`")],
)
def test_a_generator_that_is_not_deterministic_is_refused(number, problem):
    def make(chunk):
        chunk.set_tile("ground", chunk.left, 0, number())

    with pytest.raises(PluginLoadError, match=rf"test_generation.py:\d+: .* map main .*{problem}"):
        TestWorld([game_of(make).plugin])


def test_a_generator_that_never_returns_does_not_hold_up_the_load(monkeypatch):
    ended = threading.Event()

    def make(chunk):
        try:
            while True:
                str(chunk)
        finally:
            ended.set()

    monkeypatch.setattr(generator_checks, "TIME_LIMIT_S", 0.05)
    TestWorld([game_of(make).plugin])
    assert ended.wait(30)


def test_the_thread_generates_a_lasting_instance_that_no_player_visits(gate):
    world = TestWorld([game_of(gated(gate, meadow()), instance_kept_s=inf).plugin], 1)
    terrains_of(world).generation.uses_thread = True
    world.spawn("bush", at=(30, 10), map="main", instance="home")
    gate.set()
    for _ in range(2):
        finish(world)
    assert sum(bool(chunk["ground"]) for chunk in world.all("quarry-chunk").values()) == 10
    assert not terrains_of(world).keeper.tasks
