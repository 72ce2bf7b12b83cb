"""Entities see, reach and follow each other across the borders of zones and groups."""

import random

import pytest

from connserver.protocol.ids import even_groups
from connserver.protocol.routes import pack_route, read_route
from connserver.world import TileMap
from partition.features.worlds.layout import region_at
from partition.testing import TestWorld
from tests.support.assembled import assembled_world
from tests.support.realm import LOOT, PURSE, ZONE, Options, enter, field, realm, shared_realm, total_gold


def start(tiles=None, groups=4, **options):
    game = realm(tiles, options=Options(**options)) if tiles or options else shared_realm()
    return assembled_world([game.plugin], groups), game


def group_of(world, view):
    return next(
        group.group for group in world._cluster.groups if view._state.zone in group.worlds.zones.awake
    )


@pytest.mark.parametrize("groups", [1, 4])
def test_an_avatar_crosses_a_border_without_flickering(groups):
    world, _ = start(groups=groups)
    ann, west, east = (
        enter(world, "ann", (28, 10)),
        enter(world, "west", (30, 12)),
        enter(world, "east", (38, 12)),
    )
    assert groups == 1 or group_of(world, west) != group_of(world, east)
    ann.walk_to(38, 10)
    for _ in range(60):
        world.advance(0.05)
        assert [len(view.entities()) for view in (ann, west, east)] == [2, 2, 2]
    assert ann._state.zone == east._state.zone and ann.me["x"] == 38
    world.check()


def test_an_input_between_a_crossing_and_the_next_tick_causes_no_flicker():
    world, _ = start()
    ann, west = enter(world, "ann", (30, 10)), enter(world, "west", (30, 12))
    ann.walk_to(40, 10)
    world.advance(1.4)
    world._cluster.now += 0.2
    ann.walk_to(39, 10)
    assert world.fields(ann.me["id"])["zone"] != west._state.zone
    for _ in range(10):
        world.advance(0.05)
        assert len(west.entities()) == 1


def test_an_avatar_seen_from_a_third_zone_does_not_flicker():
    world, _ = start()
    ann, south = enter(world, "ann", (28, 30)), enter(world, "south", (30, 34))
    ann.walk_to(38, 30)
    for _ in range(100):
        world.advance(0.05)
        assert len(south.entities()) == 1


def test_pacing_over_a_border_causes_no_handover():
    world, _ = start()
    ann = enter(world, "ann", (30, 10))
    epoch = world.fields(ann.me["id"])["epoch"]
    for x in (35, 29, 35, 29):
        ann.walk_to(x, 10)
        world.advance(2)
    assert world.fields(ann.me["id"])["epoch"] == epoch


def test_a_zone_survives_a_route_that_starts_in_its_future():
    world, _ = start()
    ann, bob = enter(world, "ann", (30, 10)), enter(world, "bob", (30, 12))
    zone = world._cluster.groups[group_of(world, ann)].worlds.zones.awake[ann._state.zone]
    entry = zone.entries[bob.me["id"]]
    entry.route = read_route(pack_route(world.now + 0.001, 0, (37, 12)))
    zone.place(entry, world.now)
    assert entry.id in zone.leaving and entry.id not in zone.moving


def test_a_hero_kills_and_loots_across_a_border_between_groups():
    world, _ = start(field(start=[(30, 10)], monster=[(34, 10)]))
    ann = enter(world, "ann")
    (monster,) = ann.entities("monster")
    ann.input("realm.hit", target=monster["id"])
    world.advance(0.3)
    (loot,) = ann.entities()
    assert ann.call("realm.take", loot=loot["id"])["result"] == LOOT
    assert ann.call("realm.take", loot=loot["id"])["error"] == "not_found"
    world.advance(0.3)
    assert (ann.entities(), ann.me["gold"], world.all("player").popitem()[1]["kills"]) == (
        [],
        PURSE + LOOT,
        1,
    )
    world.check()


def test_a_monster_chases_a_hero_into_another_zone():
    world, _ = start(field(start=[(29, 10)], monster=[(28, 10)]), roams=True)
    ann = enter(world, "ann")
    (monster,) = ann.entities("monster")
    for x in range(30, 45):
        ann.walk_to(x, 10)
        world.advance(1)
    assert world.fields(monster["id"])["zone"] == ann._state.zone
    assert [each["id"] for each in ann.entities()] == list(world.all("monster")) == [monster["id"]]
    world.check()


def test_timers_and_transient_fields_travel_with_an_entity():
    world, game = start()
    game.scripts["rage"] = lambda me, ctx: setattr(me, "mood", "furious")
    ann = enter(world, "ann")
    ann.call("realm.run", script="rage")
    ann.call("realm.alarm", after_s=2)
    ann.input("realm.jump", x=50, y=50)
    world.advance(5)
    assert (ann.me["rings"], world.fields(ann.me["id"])["mood"]) == (1, "furious")
    world.check()


def test_a_result_follows_an_entity_that_has_left_meanwhile():
    world, game = start()
    ann = enter(world, "ann")
    loot = ann.call("realm.drop", gold=30)["result"]

    def take_and_flee(me, ctx):
        me.teleport((50, 50))
        return ctx.call(loot, game.Loot.lift, then=me.pocket)

    game.scripts["flee"] = take_and_flee
    for step in world.steps_of(lambda: ann.call("realm.run", script="flee")):
        assert (world.fields(ann.me["id"])["gold"], world.all("loot")) == (PURSE, {}), step
    world.check()


@pytest.mark.parametrize("gateway", [False, True])
def test_a_crash_at_any_step_of_a_crossing_with_a_payment_loses_nothing(gateway):
    world, _ = start()
    ann, bob = enter(world, "ann", (34, 10)), enter(world, "bob", (28, 10))
    world.advance(1)

    def cross_and_pay():
        bob.input("realm.jump", x=40, y=40)
        assert ann.call("realm.give", to=bob.me["id"], gold=10)["status"] == 0
        world.advance(0.3)

    for step in world.steps_of(cross_and_pay, gateway=gateway):
        assert sorted(hero["gold"] for hero in world.all("hero").values()) == [PURSE - 10, PURSE + 10], step
    world.check()


def test_an_input_that_reaches_the_old_zone_runs_once_in_the_new_one():
    world, _ = start()
    ann, bob = enter(world, "ann"), enter(world, "bob")
    ann.input("realm.give", to=bob.me["id"], gold=1)
    ann.input("realm.jump", x=50, y=50)
    ann.input("realm.give", to=bob.me["id"], gold=10)
    assert world.fields(ann.me["id"])["gold"] == PURSE - 1
    world.advance(1)
    assert ann.me["gold"] == PURSE - 11


def test_ghosts_return_after_either_side_has_crashed():
    world, _ = start()
    ann, bob = enter(world, "ann", (28, 10)), enter(world, "bob", (36, 10))
    for number, view in enumerate((ann, bob, ann)):
        world._cluster._crash(group_of(world, view), [])
        bob.walk_to(36, 11 + number)
        world.advance(2)
        assert [hero["y"] for hero in ann.entities()] == [11 + number] and len(bob.entities()) == 1


@pytest.mark.parametrize("groups", [1, 4])
def test_a_neighbor_across_a_border_is_seen_right_after_a_reload_and_in_each_run_of_steps_of(groups):
    tiles = field(start=[(30, 10)], monster=[(34, 10)])
    world, game = start(tiles, groups)
    ann, game = enter(world, "ann"), realm(tiles)
    game.scripts["look"] = lambda me, ctx: setattr(me, "rings", len(me.neighbors(game.Monster, 5)))
    world.use([game.plugin])
    steps = [
        world.fields(ann.me["id"])["rings"]
        for _ in world.steps_of(lambda: ann.call("realm.run", script="look"))
    ]
    assert set(steps) == {1}
    world.use([game.plugin])
    for _ in range(6):
        world.advance(0.05)
        assert len(ann.entities()) == 1


def test_dense_scenery_stays_in_view_at_a_crossing():
    fences = {(x, y) for x in range(28, 44) for y in range(2, 18)}
    world = TestWorld([realm(field(start=[(20, 1)], monster=fences), bytes_per_s=4_000).plugin], 1)
    ann = enter(world, "ann", (30, 10))
    ann.walk_to(35.5, 10)
    world.advance(6)
    zone, count = ann._state.zone, len(ann.entities())
    ann.walk_to(36.2, 10)
    for _ in range(10):
        world.advance(0.05)
        assert len(ann.entities()) == count > 200
    assert ann._state.zone != zone


def test_splits_divide_the_map_into_compact_halves():
    declared = realm(TileMap.empty(8 * ZONE, 8 * ZONE)).world._declared
    for count, columns, rows in ((2, 4, 8), (4, 4, 4), (8, 2, 4)):
        blocks = {}
        for x in range(8):
            for y in range(8):
                address = region_at(declared, "land", x * ZONE, y * ZONE).address
                blocks.setdefault(even_groups(count).of(address), set()).add((x // columns, y // rows))
        assert len(blocks) == count and all(len(block) == 1 for block in blocks.values())


def test_the_names_of_zones_never_change():
    declared = realm(TileMap.empty(3 * ZONE, 2 * ZONE)).world._declared
    assert [region_at(declared, "land", x * ZONE, ZONE).name for x in range(3)] == [
        "realm:land:0,1.2",
        "realm:land:1,1.2",
        "realm:land:2,1.5",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_crowd_at_a_corner_keeps_every_coin_through_crashes_and_splits(seed):
    rng = random.Random(seed)
    monsters = [(rng.randrange(26, 38), rng.randrange(26, 38)) for _ in range(12)]
    world, _ = start(field(start=[(31, 31)], monster=set(monsters) - {(31, 31)}), 2, roams=True, respawn_s=1)
    clients = [world.login(f"hero{number}") for number in range(6)]
    views = [client.world("realm") for client in clients]
    ids = [view.me["id"] for view in views]
    for step in range(400):
        number = rng.randrange(len(views))
        client, view, roll = clients[number], views[number], rng.random()
        if step in (130, 260):
            world._cluster.split(rng.randrange(2))
        if rng.random() < 0.2:
            world.crash_after(rng.randint(1, 4), gateway=rng.random() < 0.2)
        if not client.connected:
            world.resume(client)
        elif roll < 0.03:
            world.drop(client)
        elif roll < 0.2:
            view.input("realm.jump", x=rng.uniform(24, 40), y=rng.uniform(24, 40))
        elif roll < 0.4:
            view.walk_to(rng.uniform(24, 40), rng.uniform(24, 40))
        elif roll < 0.6:
            view.input("realm.give", to=rng.choice(ids), gold=rng.randint(1, 20))
        elif loot := view.entities("loot"):
            for taker in rng.sample(views, 2):
                taker.input("realm.take", loot=loot[0]["id"])
        elif monster := view.entities("monster"):
            view.input("realm.hit", target=monster[0]["id"])
        world.advance(0.1)
        bodies = [image for group in world._cluster.groups for image in group.store.images("hero")]
        assert len(bodies) == len(views) and sorted(world.all("hero")) == sorted(ids), step
        assert total_gold(world) == PURSE * len(views), step
        points = [monster["spawn_point"] for monster in world.all("monster").values()]
        assert len(points) == len(set(points)), step
    assert world.all("mint").popitem()[1]["minted"] > 10 * LOOT
    world.check()
