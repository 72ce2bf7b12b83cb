"""Entities that make their tiles solid."""

from functools import partial

import pytest

from connserver import Plugin, Refused
from connserver.errors import PluginLoadError
from connserver.world import Avatar, Entity, TileMap, World, nearby
from partition.features.administration.objects import delete_object
from partition.messages.callers import OPERATOR
from partition.testing import TestWorld
from tests.unit.partition.features.worlds.yard import FIELD, Yard

SPOT = 32.5, 5.5


def is_free(yard):
    """Ask both groups, which must agree."""
    yard.advance(0.1)
    answers = set()
    for group in (0, 1):
        yard.client = yard.client_in(group)
        answers.add(yard.is_free(SPOT))
    (answer,) = answers
    return answer


def spawn_across_border(yard, kind):
    return yard.run(yard.spawn("flower", at=(30, 5)), lambda me: str(me.spawn(kind, at=(32, 5)).ref))


def delete(yard, target):
    oid = yard.world._stored_id(target)
    yard.world._cluster.write(oid, lambda dispatcher: delete_object(dispatcher, oid), OPERATOR)


def test_a_gate_blocks_while_it_is_closed():
    yard = Yard()
    gate = spawn_across_border(yard, yard.Gate)
    assert yard.position(gate) == SPOT and not is_free(yard)
    assert yard.with_tiles(lambda tiles: tiles.line_of_sight(30, 5.5, 35, 5.5))
    yard.client.call("game.open", gate=gate)
    assert is_free(yard)
    yard.world.put(gate, closed=True)
    yard.world.restart(0)
    assert not is_free(yard)
    for _ in yard.world.steps_of(lambda: yard.run(gate, lambda me: setattr(me, "closed", False))):
        assert yard.is_free(SPOT)


def test_a_gate_stops_and_releases_an_avatar():
    yard = Yard()
    gate, hero = yard.spawn("gate", at=SPOT, closed=False), yard.join((29.5, 5.5))
    hero.steer(1, 0)
    yard.world.put(gate, closed=True)
    yard.advance(1)
    assert hero.me["x"] == 31.75
    yard.world.put(gate, closed=False)
    yard.advance(0.6)
    assert hero.me["x"] > 33


def test_a_gate_opens_while_its_chunk_is_lent():
    yard = Yard()
    gate, builder = yard.spawn("gate", at=SPOT), yard.client_in(0)
    yard.script = lambda tiles: yard.land.spawn(yard.Tower, at=(40, 5))
    with yard.world.hold(0):
        builder.start("game.tiles")
        yard.advance(0.01)
        assert yard.world._cluster.groups[1].store.lent
        yard.world.put(gate, closed=False)
    assert is_free(yard) and not yard.is_free((40, 5))


@pytest.mark.parametrize(
    "remove",
    [
        delete,
        lambda yard, tower: yard.run(tower, lambda me: me.remove()),
        lambda yard, tower: yard.client_in(1).call("game.demolish", tower=tower),
    ],
)
@pytest.mark.slow(after=1)
def test_a_tile_is_free_when_its_last_blocker_is_removed(remove):
    yard = Yard()
    for tower in [spawn_across_border(yard, yard.Tower) for _ in range(2)]:
        yard.world.restart(0)
        assert not is_free(yard)
        remove(yard, tower)
    assert is_free(yard)


def test_a_blocker_outlasts_changes_and_the_deletion_of_its_chunk():
    yard = Yard()
    spawn_across_border(yard, yard.Tower)
    for tile in "#.":
        yard.build(SPOT, tile=tile)
    assert not is_free(yard)
    delete(yard, *yard.world.all("land-chunk"))
    assert not is_free(yard)


def test_reloads_add_and_remove_blocks():
    yard = Yard()
    yard.join((30.5, 5.5))
    tower = spawn_across_border(yard, yard.Tower)
    for blocks in (False, True, False):
        yard.world.use([yard.plugin(blocks)])
        assert is_free(yard) != blocks
    delete(yard, tower)
    yard.world.use([yard.plugin()])
    assert is_free(yard)


@pytest.mark.parametrize("is_deleted", [True, False])
@pytest.mark.parametrize("missing", ["editable", "map", "world"])
@pytest.mark.slow(after=1)
@pytest.mark.filterwarnings("ignore:kind .* is no longer declared")
@pytest.mark.filterwarnings("ignore:Removing the map main")
@pytest.mark.filterwarnings("ignore:Released clients can no longer")
def test_reverting_a_reload_restores_only_the_blockers_that_still_exist(missing, is_deleted):
    yard = Yard()
    tower = spawn_across_border(yard, yard.Tower)
    yard.editable = missing != "editable"
    edited = yard.plugin(map_name="other" if missing == "map" else "main")
    yard.world.use([Plugin("game", "1.0") if missing == "world" else edited], allow_harm=True)
    if is_deleted:
        delete(yard, tower)
    yard.editable = True
    yard.world.use([yard.plugin()])
    yard.join((30.5, 5.5))
    assert is_free(yard) == is_deleted


def test_reloads_turn_editable_on_and_off_during_a_walk():
    yard = Yard(editable=False)
    hero, cart = yard.join((10.5, 8.5)), yard.spawn("flower", at=(10.5, 5.5))
    for yard.editable in (True, False):
        yard.run(cart, lambda me: me.walk_to(me.x + 2, 5.5))
        yard.world.use([yard.plugin()])
        yard.advance(1)
    assert hero.entities("flower")[0]["x"] == 14.5 and not yard.world.incidents


def test_spawn_points_block_in_each_instance():
    yard = Yard(FIELD.replace("@..", "@.T", 1))
    hero = yard.join((1.5, 0.5))
    yard.world.place(hero, instance="own")
    for _ in range(2):
        yard.advance(0.3)
        assert not yard.run(hero, lambda me: me.tiles.is_free(3, 0))
        yard.run(hero, lambda me: yard.land.clear_instance("main", "own"))


def test_a_handler_sees_the_blockers_that_it_spawns_and_removes():
    yard, paths = Yard(), []
    yard.build(*[(32, y) for y in range(12) if y != 5])

    def build(me):
        tower = me.spawn(yard.Tower, at=SPOT)
        paths.append(me.tiles.find_path(30, 5, 35, 5) is not None)
        tower.remove()
        paths.append(me.tiles.find_path(30, 5, 35, 5) is not None)
        me.spawn(yard.Tower, at=SPOT)
        raise Refused("no_path")

    yard.script = build
    assert yard.join((30.5, 5.5)).call("land.act")["code"] == "no_path"
    assert paths == [False, True] and is_free(yard)


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("seed", range(8))
def test_one_of_two_players_gets_a_tile(seed):
    yard = Yard(seed=seed)
    heroes = yard.join((27.5, 5.5)), yard.join((37.5, 5.5), "cy")
    assert {yard.world.group_of(hero) for hero in heroes} == {0, 1}
    yard.script = lambda me: me.tiles.is_free(*SPOT) and bool(me.spawn(yard.Tower, at=SPOT))
    replies = yard.world.together(*(partial(hero.call, "land.act") for hero in heroes))
    assert sum(reply["result"] for reply in replies) == len(yard.world.all("tower")) == 1


def test_a_blocker_sees_and_is_seen_but_hides_what_is_behind_it():
    yard = Yard()
    towers = [yard.spawn("tower", at=(x, 5)) for x in (10, 11, 12)]
    hero = yard.join((7.5, 5.5))

    def visible(me):
        return sorted(other.x for other in me.neighbors(Entity, 6) if me.can_see(other))

    seen = [yard.run(entity, visible) for entity in (hero, *towers)]
    assert seen == [[10.5], [7.5, 11.5], [10.5, 12.5], [11.5]]


@pytest.mark.parametrize("distance", [0.5, 1])
def test_a_follower_reaches_the_open_side_of_a_blocker(distance):
    yard = Yard()
    yard.build((9, 5), (10, 4), (10, 6))
    yard.spawn("tower", at=(10, 5))
    yard.join((7.5, 5.5))
    yard.think = lambda me: me.follow(me.nearest(yard.Tower, 6), distance=distance) and 0.1
    wolf = yard.spawn("wolf", at=(7.5, 5.5))
    yard.advance(3.5)
    assert yard.arrivals(wolf) == [pytest.approx((11.25, 5.5), abs=0.5)]


@pytest.mark.parametrize("clicks", [False, True])
def test_walking_up_to_a_solid_tile(clicks):
    yard, tree = Yard(), (10.9, 5.5)
    yard.build(*[(10, y) for y in range(12)], (11, 7))
    hero = yard.join((7.5, 5.5))
    assert yard.run(hero, lambda me: (me.can_see(tree), me.can_see((11.5, 7.5)))) == (True, False)
    hero.walk_to(*tree) if clicks else yard.run(hero, lambda me: me.follow(tree))
    yard.advance(1)
    assert yard.arrivals(hero) == [(9.75, 5.5)]


def test_a_tower_shoots_and_is_hit():
    yard = Yard()
    tower, hero = yard.spawn("tower", at=SPOT), yard.join((28.5, 5.5))
    for shooter, target in ((tower, hero), (hero, tower)):
        yard.run(shooter, lambda me: me.launch(yard.Arrow, toward=me.nearest(Entity, 6)))
        yard.advance(0.7)
        assert yard.fields(target)["hits"] == 1


def test_a_blocker_cannot_move():
    yard = Yard()
    with pytest.raises(TypeError, match="cannot move; remove it"):
        yard.world.place(yard.spawn("tower", at=SPOT), at=(3, 3))


@pytest.mark.parametrize(
    ("editable", "blocks", "problem"),
    [(False, True, "editable=True"), (True, 1, "must be a bool")]
    + [(True, name, "must name a `nearby` field") for name in ("", "missing", "hidden", "fast")],
)
def test_invalid_declarations(editable, blocks, problem):
    plugin = Plugin("game", "1.0")
    world = World(plugin, "land", TileMap.empty(8, 8), editable=editable)
    world.avatar("hero")(type("Hero", (Avatar,), {}))

    class Door(Entity):
        hidden: bool = True
        fast: bool = nearby(True, fast=True)

    with pytest.raises(PluginLoadError, match=problem):
        world.entity("door", blocks=blocks)(Door)
        TestWorld([plugin])
