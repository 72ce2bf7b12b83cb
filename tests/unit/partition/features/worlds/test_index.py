"""A zone's index agrees with the entities, whichever path has updated it."""

import random
from math import dist

import pytest

from connserver.protocol.routes import read_route
from partition.testing import TestWorld
from tests.support.realm import SIGHT, enter, field, realm


def start(groups, tiles=None):
    """Return a world, its game, and a function that evaluates `script(hero)` in a handler."""
    game = realm(tiles)

    def run(view, script):
        results = []
        game.scripts["script"] = lambda me, ctx: results.append(script(me))
        assert view.call("realm.run", script="script")["status"] == 0
        return results[-1]

    return TestWorld([game.plugin], groups), game, run


@pytest.mark.slow
@pytest.mark.parametrize("groups", [1, 4])
def test_queries_and_views_agree_with_the_bodies(groups):
    (world, game, run), rng = start(groups), random.Random(1)

    def anywhere():
        return rng.uniform(15, 49), rng.uniform(15, 49)

    changes = [
        lambda me: me.walk_to(*anywhere(), speed=rng.uniform(1, 8)),
        lambda me: me.walk_to(*anywhere()),
        lambda me: me.teleport(anywhere()),
        lambda me: setattr(me, "hp", me.hp - 1),
        lambda me: setattr(me, "name", me.name + "!"),
        lambda me: me.visits.append("inn"),
    ]
    views = [enter(world, f"hero{number}", anywhere()) for number in range(10)]
    for _ in range(40):
        for view in rng.sample(views, 4):
            run(view, rng.choice(changes))
        world.advance(rng.uniform(0.3, 0.5))
        heroes = world.all("hero")
        points = {key: read_route(hero["route"]).position(world.now) for key, hero in heroes.items()}
        for view in views:
            own = view.me["id"]
            by_distance = sorted((dist(point, points[own]), key) for key, point in points.items())[1:]
            near = [(key, heroes[key]["hp"], heroes[key]["name"]) for far, key in by_distance if far <= SIGHT]
            copies = run(view, lambda me: me.neighbors(game.Hero, SIGHT))
            assert [(copy.ref, copy.hp, copy.name) for copy in copies] == near
            assert {(hero["id"], hero["hp"], hero["name"]) for hero in view.entities()} >= set(near)
            assert view.me["visits"] == heroes[own]["visits"]
    world.check()


@pytest.mark.parametrize(("groups", "x"), [(1, 31.6), (1, 32.5), (4, 32.5)])
def test_a_query_finds_a_fast_entity_that_has_left_its_cell_since_the_last_tick(groups, x):
    world, game, run = start(groups)
    ann, bob = enter(world, "ann", (31.6, 20)), enter(world, "bob", (10 if x < 32 else 50, 2))
    run(bob, lambda me: (me.teleport((x, 2)), me.walk_to(x, 30, speed=40)))
    world.advance(0.2)
    route = read_route(world.fields(bob.me["id"])["route"])
    for _ in range(20):
        world.advance(0.01)
        radius = dist(route.position(world.now), (31.6, 20)) + 0.01
        if radius <= SIGHT:
            assert run(ann, lambda me, radius=radius: me.nearest(game.Hero, radius)) is not None


@pytest.mark.parametrize("groups", [1, 4])
def test_an_avatar_at_the_end_of_the_margin_sees_all_of_its_cells(groups):
    world, _, _ = start(groups, field(96, start=[(10, 10)], monster=[(80, 10)]))
    ann = enter(world, "ann", (60, 10))
    zone = ann._state.zone
    ann.input("realm.jump", x=67.9, y=10)
    world.advance(0.5)
    assert ann._state.zone == zone and len(ann.entities("monster")) == 1


def test_a_copy_keeps_the_fields_that_it_had_when_it_was_made():
    world, game, run = start(1)
    ann, bob = enter(world, "ann"), enter(world, "bob")
    copy = run(ann, lambda me: me.nearest(game.Hero, SIGHT))
    run(bob, lambda me: setattr(me, "hp", 1))
    assert repr(copy).startswith(f"<Hero {bob.me['id']} ") and repr(copy).endswith("hp=100, name='bob'>")
    assert copy.user.oid == run(bob, lambda me: me.user.oid)
