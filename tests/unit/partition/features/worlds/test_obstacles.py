"""Routes respect changed tiles, and nobody ends up in or behind a new wall."""

from itertools import product
from math import dist, floor
from random import Random

import pytest
from pytest import approx

from connserver.protocol.routes import read_route
from tests.unit.partition.features.worlds.yard import FIELD, Yard

START = 1.5, 0.5


def wall(x, rows=12):
    return [(x, y) for y in range(rows)]


def square(x, y, reach=1):
    return list(product(range(x - reach, x + reach + 1), range(y - reach, y + reach + 1)))


def route_of(yard, entity):
    return read_route(yard.fields(entity)["route"])


def send_key(yard, hero, number, dx, dy, age_s):
    frame = [yard.fields(hero)["zone"], number, "avatar.steer", {"dx": dx, "dy": dy}, yard.world.now - age_s]
    yard.world._cluster.send_input(hero._client, frame)


@pytest.mark.parametrize("column", [30, 33, 38])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.slow(after=1)
def test_a_walk_goes_around_a_new_wall(column, restarts):
    yard = Yard()
    wolf = yard.walker((26.5, 2.5), (42.5, 2.5), speed=10)
    yard.build(*wall(column, 9))
    if restarts:
        yard.world.restart(5)
    yard.advance(0.25)
    assert route_of(yard, wolf).bounds()[3] > 9
    yard.advance(3)
    assert yard.arrivals(wolf) == [(42.5, 2.5)]


def test_a_walk_without_a_path_stops_and_wakes_think():
    yard, thoughts = Yard(), []
    yard.join((10.5, 8.5))
    wolf = yard.walker((10.5, 5.5), (20.5, 5.5), speed=1)
    yard.advance(1.1)
    yard.think = lambda me: thoughts.append(me.is_moving)
    yard.build(*wall(15))
    yard.advance(0.2)
    assert thoughts == [False] and not yard.arrivals(wolf)


def test_the_fastest_entity_does_not_pass_a_wall_between_two_ticks():
    yard = Yard()
    wolf = yard.walker((10.5, 5.5), (20.5, 5.5), speed=40)
    yard.build(*wall(11))
    yard.advance(0.07)
    assert yard.position(wolf)[0] < 11


@pytest.mark.parametrize("restarts", [False, True])
def test_a_wall_behind_an_entity_does_not_bring_it_back(restarts):
    yard = Yard()
    wolf = yard.walker((28.5, 5.5), (40.5, 5.5))
    yard.advance(0.65)
    yard.build(*wall(30))
    if restarts:
        yard.world.restart(0)
    yard.advance(3)
    assert yard.arrivals(wolf) == [(40.5, 5.5)]


def test_a_wall_that_was_built_during_a_handover_counts():
    yard = Yard()
    yard.client = yard.client_in(1)
    wolf = yard.walker((30.5, 5.5), (44.5, 5.5), speed=10)
    with yard.world.hold():
        yard.advance(0.7)
        yard.build(*wall(40))
        yard.advance(1)
    yard.advance(1)
    assert 39 < yard.position(wolf)[0] < 40 and not yard.arrivals(wolf)


@pytest.mark.parametrize("goal", [35.5, 36.5])
def test_a_wall_whose_message_is_held_up_counts_whether_or_not_the_route_leaves_the_zone(goal):
    yard = Yard()
    wolf = yard.walker((30.5, 5.5), (goal, 5.5))
    yard.client = yard.client_in(1)
    with yard.world.hold(0):
        yard.build(*wall(33))
        yard.advance(2)
    yard.advance(1.2)
    assert floor(yard.position(wolf)[0]) == 32


def test_nobody_arrives_behind_a_wall_that_a_new_primary_has_not_heard_of():
    yard = Yard()
    yard.client = yard.client_in(1)
    wolf = yard.walker((30.5, 5.5), (35.5, 5.5))
    with yard.world.hold(0):
        yard.build(*wall(33))
        yard.world.restart(0)
        yard.advance(2)
    yard.advance(1.2)
    assert 32 < yard.position(wolf)[0] < 33 and not yard.arrivals(wolf)


def test_a_lent_entity_stops_at_a_new_wall():
    yard = Yard()
    yard.client = yard.client_in(0)
    wolf = yard.walker((10.5, 5.5), (16.5, 5.5))
    with yard.lent(wolf):
        yard.build(*wall(12))
        yard.advance(1.5)
        assert yard.position(wolf)[0] < 12


@pytest.mark.parametrize(("idle_s", "restarts", "passes"), [(40, False, 0), (0, True, 0), (200, False, 1)])
@pytest.mark.slow(after=1)
def test_walls_count_in_sleeping_and_unloaded_zones(idle_s, restarts, passes):
    yard = Yard()
    cart = yard.spawn("flower", at=(10.5, 5.5))
    yard.run(cart, lambda me: me.walk_to(16.5, 5.5, speed=0.1))
    yard.advance(idle_s)
    if restarts:
        yard.world.restart(0)
    yard.build(*wall(15))
    yard.advance(65)
    assert (yard.run(cart, lambda me: me.x) > 15) == passes


def test_a_steered_avatar_slides_as_its_client_predicts():
    yard = Yard()
    hero = yard.join((10.5, 2.5))
    hero.steer(1, 1)
    start = route_of(yard, hero).start
    yard.advance(0.2)
    yard.build(*wall(13))
    predicted = yard.with_tiles(lambda tiles: tiles.slide(10.5, 2.5, 1, 1, 8))
    yard.advance(2)
    assert [hero.me["x"], hero.me["y"]] == predicted[-2:] and route_of(yard, hero).start == start


@pytest.mark.parametrize(("wait_s", "stops", "x"), [(1, False, 14.75), (1, True, 10.75), (2.1, False, 10.75)])
@pytest.mark.slow(after=1)
def test_a_held_key_continues_when_the_wall_is_dug_away(wait_s, stops, x):
    yard = Yard()
    yard.build((11, 5))
    hero = yard.join((10.5, 5.5))
    hero.steer(1, 0)
    yard.advance(wait_s)
    if stops:
        yard.run(hero, lambda me: me.stop())
    yard.build((11, 5), tile=".")
    yard.advance(1.5)
    assert hero.me["x"] == approx(x, abs=0.05)


def test_a_backdated_key_does_not_return_through_a_new_wall():
    yard = Yard()
    hero = yard.join((10.5, 5.5))
    hero.steer(1, 0)
    yard.advance(0.4)
    yard.build(*wall(11))
    send_key(yard, hero, 2, -1, 0, 0.3)
    yard.advance(1)
    assert 12 <= hero.me["x"] < 12.3


def test_a_repaired_route_enters_no_area_again():
    yard = Yard(FIELD.replace("@...", "@.m.", 1))
    hero = yard.join((2.5, 0.5))
    hero.steer(1, 0)
    yard.advance(0.7)
    yard.build((8, 0))
    yard.advance(1)
    assert (hero.me["x"], yard.fields(hero)["areas"]) == (7.75, 1)


@pytest.mark.parametrize(
    ("earlier", "built", "expected"),
    [
        ([], [(10, 5)], (11.25, 5.5)),
        (wall(11), [(x, y) for x in range(7, 11) for y in range(12)], (6.75, 5.5)),
        ([(9, 5), (11, 5), (10, 4), (10, 6)], [(10, 5)], None),
    ],
    ids=["nearest side", "not through an older wall", "not diagonally"],
)
def test_standing_where_a_wall_is_built(earlier, built, expected):
    yard, spot = Yard(), (10.7, 5.5)
    hero, wolf, flower = yard.join(spot), yard.spawn("wolf", at=spot), yard.spawn("flower", at=spot)
    yard.build(*earlier)
    yard.build(*built)
    yard.advance(0.2)
    assert (hero.me["x"], hero.me["y"]) == (expected or START)
    assert (yard.position(wolf), yard.position(flower)) == (expected or spot, spot)
    assert not yard.run(flower, lambda me: me.walk_to(14.5, 5.5))
    if expected is None:
        yard.build((9, 5), tile=".")
        yard.advance(0.1)
        assert yard.position(wolf) == (9.75, 5.5)


def test_an_entity_in_a_closing_gap_returns_to_its_side():
    yard = Yard()
    wolf = yard.walker((10.5, 5.5), (16.5, 5.5))
    yard.advance(0.6)
    yard.build(*wall(12))
    yard.advance(0.5)
    assert yard.position(wolf) == (11.75, 5.5)


@pytest.mark.parametrize(
    ("built", "expected"),
    [([(33, 5)], (34.25, 5.5)), (wall(33), START), (wall(32) + wall(33), START), (square(33, 5), START)],
)
@pytest.mark.slow(after=1)
def test_logging_in_inside_a_wall(built, expected):
    yard = Yard()
    yard.join((33.7, 5.5)).leave()
    yard.advance(1.2)
    yard.build(*built)
    yard.world.restart(0)
    hero = yard.world.login("bob").world("land")
    yard.advance(0.5)
    assert (hero.me["x"], hero.me["y"]) == expected


def test_an_avatar_waits_in_solid_rock_until_a_tile_is_dug():
    yard = Yard(".@.\n...")
    hero = yard.join((2.5, 1.5))
    yard.build(*product(range(3), range(2)))
    hero.steer(1, 0)
    yard.advance(0.3)
    assert yard.position(hero) == START
    yard.build((0, 0), tile=".")
    yard.advance(0.1)
    assert yard.position(hero) == (0.75, 0.5)


def test_landing_in_a_chunk_that_was_not_known():
    yard = Yard()
    yard.build(*square(50, 5))
    yard.world.restart(0)
    flower = yard.spawn("flower", at=(50.7, 5.5))
    yard.advance(0.2)
    assert yard.position(flower) == (52.25, 5.5)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_nobody_is_in_a_wall_or_crosses_one_whatever_is_built(seed):
    yard, random, fence = Yard(), Random(seed), [(x, 8) for x in range(64)]
    yard.build(*fence)
    hero, solid = yard.join((31.5, 5.5)), set(fence)
    yard.think = lambda me: me.wander(7, speed=8) or 0.2
    wolves = [yard.spawn("wolf", at=(x, 6.5)) for x in range(27, 38, 2)]
    for step in range(1, 200):
        send_key(yard, hero, step, random.randint(-1, 1), random.randint(-1, 1), random.uniform(0, 0.3))
        before = {entity: yard.position(entity) for entity in (hero, *wolves)}
        x, y = random.choice([*before.values()])
        tile = max(floor(x) + random.randint(-1, 1), 3), min(max(floor(y) + random.randint(-1, 1), 0), 7)
        if len(solid) > len(fence) + 20:
            tile = random.choice(sorted(solid.difference(fence)))
        yard.build(tile, tile="." if tile in solid else "#")
        solid ^= {tile}
        yard.advance(seconds := random.choice((0.03, 0.1, 0.3)))
        for entity, former in before.items():
            x, y = yard.position(entity)
            sides = {(floor(x + dx), floor(y + dy)) for dx, dy in ((1, 0), (-1, 0), (0, 1), (0, -1))}
            is_buried = all(side in solid or side[1] < 0 for side in sides)
            assert y < 8 and ((floor(x), floor(y)) not in solid or is_buried)
            assert dist(former, (x, y)) < 8 * seconds + 2 or (x, y) == START
