"""Spawn points, AI updates, areas, instances and reloads, and what a handler may do with other entities."""

import math

import pytest

from connserver import ClientError, Context, Plugin
from connserver.errors import PluginLoadError
from connserver.world import Avatar, Entity, TileMap, World, nearby
from partition.features.administration.objects import put_object
from partition.testing import TestWorld
from tests.support.assembled import assembled_world
from tests.support.idle import fast_forward
from tests.support.realm import PURSE, Options, enter, field, realm, shared_realm

ARENA = field(start=[(10, 10)], monster=[(12, 10), (60, 60)])


def kill(world, view):
    view.input("realm.hit", target=view.entities("monster")[0]["id"])
    world.advance(0.3)


def test_spawn_points_fill_only_near_players_and_respawn_through_a_restart():
    world = assembled_world([shared_realm(ARENA).plugin])
    assert world.all("monster") == {}
    ann = enter(world, "ann")
    (first,) = world.all("monster")
    kill(world, ann)
    world.restart(seconds=1)
    world.advance(2)
    assert world.all("monster") == {}
    world.advance(3)
    assert len(ann.entities("monster")) == 1 and list(world.all("monster")) != [first]
    world.check()


def test_without_respawn_a_spawn_point_stays_empty_and_a_reload_can_add_points():
    options = Options(respawn_s=None)
    world = TestWorld([realm(ARENA, options=options).plugin])
    ann = enter(world, "ann")
    kill(world, ann)
    world.use([realm(field(start=[(10, 10)], monster=[(12, 10), (12, 12)]), options=options).plugin])
    world.advance(30)
    assert [monster["y"] for monster in ann.entities("monster")] == [12.5]


@pytest.mark.parametrize("moved_to", [(14, 10), (34, 10)])
def test_editing_the_map_neither_duplicates_nor_resets_other_entities(moved_to):
    world = TestWorld([realm(field(start=[(28, 10)], monster=[(27, 10), (27, 12)])).plugin], 4)
    enter(world, "ann")
    kept = next(key for key, monster in world.all("monster").items() if monster["y"] == 12.5)
    with pytest.warns(UserWarning, match="deletes 1 monster"):
        world.use([realm(field(start=[(28, 10)], monster=[(1, 1), moved_to, (27, 12)])).plugin])
    world.advance(10)
    monsters = world.all("monster")
    assert sorted((int(each["x"]), int(each["y"])) for each in monsters.values()) == sorted(
        [(1, 1), moved_to, (27, 12)]
    )
    assert kept in monsters
    world.check()


def test_ai_updates_sleep_while_unseen():
    game = realm(field(start=[(2, 2)], monster=[(28, 2)]))
    world = TestWorld([game.plugin])
    ann = enter(world, "ann")
    world.advance(5)
    assert len(world.all("monster")) == 1 and game.calls == []
    ann.input("realm.jump", x=25, y=2)
    world.advance(5)
    assert len(game.calls) == 5


def test_frames_do_not_wait_for_a_burst_of_slow_ai_updates():
    game = realm(field(start=[(10, 10)], monster=[(x, 12) for x in range(8, 14)]))

    def think(self, ctx):
        group = world._cluster.groups[0]
        game.calls.append(group.worlds.zones.awake[self.zone].published_at)
        group.set_time(group.now + 0.012)

    game.Monster.think = think
    world = TestWorld([game.plugin], 1)
    enter(world, "ann")
    world.advance(1)
    before_frames, after_frames = sorted(set(game.calls))
    assert game.calls == 2 * [before_frames] + 4 * [after_frames]


def test_a_failing_ai_update_is_rolled_back_and_paused():
    game = realm(ARENA)

    def think(self, ctx):
        self.hp = 1
        self.walk_to(20, 20)
        game.calls.append(1 / 0)

    game.Monster.think = think
    world = TestWorld([game.plugin])
    ann = enter(world, "ann")
    world.advance(3)
    assert [(monster["hp"], monster["x"]) for monster in ann.entities()] == [(10, 12.5)]
    assert len(world.incidents) == 1


def test_an_ai_update_that_returns_none_waits_to_be_woken():
    game = realm(ARENA)
    game.Monster.think = lambda self, ctx: game.calls.append(ctx.now)
    game.Monster.hurt = lambda self, ctx, by, damage: self.wake()
    world = TestWorld([game.plugin])
    ann = enter(world, "ann")
    world.advance(5)
    kill(world, ann)
    assert len(game.calls) == 2


def test_a_world_without_players_goes_to_sleep_and_is_unloaded():
    world = assembled_world([shared_realm(ARENA).plugin], 1)
    enter(world, "ann").leave()
    world.advance(80)
    (group,) = world._cluster.groups
    assert group.worlds.zones.loaded == {} and group.worlds.ticks.next_due() == math.inf


def test_an_area_is_entered_once_even_if_a_handover_happens_inside_it():
    world = TestWorld([realm(field(start=[(30, 10)], shrine=[(36, 10)])).plugin], 4)
    ann = enter(world, "ann")
    ann.walk_to(40.5, 10.5)
    world.advance(4)
    assert ann.me["visits"] == ["in", "out"]


def test_a_teleport_leaves_an_area():
    world = TestWorld([realm(field(start=[(10, 10)], shrine=[(12, 10)])).plugin])
    ann = enter(world, "ann")
    ann.walk_to(12.5, 10.5)
    world.advance(1)
    ann.input("realm.jump", x=5, y=5)
    world.advance(0.3)
    assert ann.me["visits"] == ["in", "out"]


def test_an_avatar_that_has_walked_into_an_area_during_an_outage_enters_it():
    world = TestWorld([realm(field(start=[(10, 10)], shrine=[(14, 10)])).plugin])
    ann = enter(world, "ann")
    ann.walk_to(14.5, 10.5)
    world.advance(0.6)
    world.restart(seconds=1)
    world.advance(0.3)
    assert ann.me["visits"] == ["in"]


def test_areas_work_without_a_player_nearby():
    game = realm(field(shrine=[(8, 5)]))
    game.Loot.on_enter_area = lambda self, ctx, area: game.calls.append(area.type)
    game.scripts["cart"] = lambda me, ctx: game.world.spawn(game.Loot, at=(1.5, 5.5)).walk_to(
        12.5, 5.5, speed=1
    )
    world = TestWorld([game.plugin])
    world.login("god").call("game.run", script="cart")
    world.advance(12)
    assert game.calls == ["shrine"]


@pytest.mark.parametrize(("away_s", "x"), [(5, 14), (20, 2.5)])
def test_a_player_returns_to_the_start_of_an_instance_that_was_reset_meanwhile(away_s, x):
    world = TestWorld([realm(instance_kept_s=10).plugin])
    ann = enter(world, "ann")
    ann.input("realm.jump", x=14, y=14, map="cave", instance="a")
    ann.leave()
    world.advance(away_s)
    assert world.login("ann").world("realm").me["x"] == x


def test_handlers_that_keep_answering_each_other_are_stopped_with_an_incident():
    game = realm()

    def hurt(self, ctx, by, damage):
        game.calls.append(by)
        for _ in range(2):
            self.send(by, self.hurt, by=self, damage=1)

    game.Hero.hurt = hurt
    world = TestWorld([game.plugin])
    ann, bob = enter(world, "ann"), enter(world, "bob")
    ann.input("realm.hit", target=bob.me["id"])
    world.advance(1)
    assert 100 < len(game.calls) <= 257 and "can lead to at most 256" in str(world.incidents)


def test_a_reload_cannot_rename_the_kind_of_the_avatars():
    world = assembled_world([shared_realm().plugin])
    enter(world, "ann")
    plugin = Plugin("game", "2")
    World(plugin, "realm", field(), zone_size=32, sight=8).avatar("knight")(type("Knight", (Avatar,), {}))
    with pytest.raises(PluginLoadError, match="stored as the kind"):
        world.use([plugin])


def test_each_instance_has_its_own_entities_until_it_is_abandoned():
    world = TestWorld([realm(field(start=[(10, 10)], portal=[(12, 10)]), instance_kept_s=5).plugin], 4)
    ann, bob = enter(world, "ann"), enter(world, "bob")
    for view in (ann, bob):
        view.walk_to(14.5, 10.5)
    world.advance(2)
    kill(world, ann)
    assert (ann.map, [e["kind"] for e in ann.entities()], [e["kind"] for e in bob.entities()]) == (
        "cave",
        ["loot"],
        ["monster"],
    )
    ann.input("realm.jump", x=10, y=10, map="land")
    world.advance(8)
    assert world.all("loot") == {} and len(world.all("monster")) == 1
    ann.walk_to(14.5, 10.5)
    world.advance(1)
    assert [entity["kind"] for entity in ann.entities()] == ["monster"]
    world.check()


def test_a_cleared_instance_is_as_new_and_keeps_its_players():
    game = realm(options=Options(respawn_s=None))
    game.scripts["reset"] = lambda me, ctx: game.world.clear_instance("cave", "a")
    world = TestWorld([game.plugin], 4)
    ann = enter(world, "ann")
    ann.input("realm.jump", x=2, y=2, map="cave", instance="a")
    world.advance(0.5)
    kill(world, ann)
    ann.call("realm.run", script="reset")
    world.advance(0.5)
    assert (ann.map, [entity["kind"] for entity in ann.entities()]) == ("cave", ["monster"])
    world.check()


def test_the_instance_of_an_erased_user_does_not_go_to_the_next_of_that_name():
    game = realm(instance_kept_s=math.inf)
    game.scripts["erase"] = lambda me, ctx: ctx.erase_user(me)
    game.Hero.on_delete = lambda self, ctx: game.calls.append(self.name)
    world = TestWorld([game.plugin], 4)
    client = world.login("ann")
    ann = client.world("realm")
    ann.input("realm.jump", x=2, y=2, map="cave", instance=ann.me["id"])
    ann.call("realm.drop", gold=50)
    client.call("game.run", script="erase")
    world.advance(1)
    assert world.all("loot") == {} and "ann" in game.calls
    world.check()


def test_a_change_to_a_list_of_another_entity_has_no_effect():
    plugin, seen = Plugin("game", "1"), []

    @World(plugin, "realm", TileMap.empty(8, 8)).avatar("hero")
    class Hero(Avatar):
        tags: list[str] = nearby([])

        def think(self, ctx: Context) -> float:
            for other in self.neighbors(Avatar, 4):
                seen.append(len(other.tags))
                other.tags.append("phantom")
            return 0.1

    world = TestWorld([plugin])
    enter(world, "ann"), enter(world, "bob")
    assert set(seen) == {0}


def test_a_reload_cannot_rename_a_world_and_reports_entities_on_a_removed_map():
    game = realm()
    world = TestWorld([game.plugin], 1)
    enter(world, "ann").input("realm.jump", x=2, y=2, map="cave", instance="a")
    world.advance(0.5)
    plugin = Plugin("game", "2")
    World(plugin, "other", TileMap.empty(8, 8)).avatar("hero")(type("Hero", (Avatar,), {}))
    with pytest.raises(PluginLoadError, match="stored entities in the world 'realm'"):
        world.use([plugin])
    with pytest.warns(UserWarning, match="Removing the map cave"):
        world.use([realm(options=Options(has_cave=False)).plugin])
    assert "no longer has the map 'cave', on which this group stores 1 object" in str(world.incidents)


def test_any_handler_can_spawn_and_an_entity_can_expire():
    game = shared_realm()
    game.scripts["gift"] = lambda me, ctx: game.world.spawn(game.Loot, at=(11, 11), gold=3).ref
    world = assembled_world([game.plugin], 4)
    ann = enter(world, "ann")
    loot = world.login("god").call("game.run", script="gift")["result"]
    world.advance(0.2)
    assert [(each["id"], each["gold"]) for each in ann.entities()] == [(loot, 3)]
    ann.leave()
    fast_forward(world, 600)
    assert world.all("loot") == {}
    world.check()


def test_an_entity_does_not_find_itself_as_a_target():
    world = assembled_world([shared_realm().plugin])
    ann = enter(world, "ann")
    ann.input("realm.hit", target=ann.me["id"])
    world.advance(0.3)
    assert ann.me["hp"] == 100


def test_a_failed_handler_spawns_nothing():
    game = shared_realm()
    game.scripts["fail"] = lambda me, ctx: (me.spawn(game.Loot), me.teleport((50, 50)), me.remove(), 1 / 0)
    world = assembled_world([game.plugin])
    ann = enter(world, "ann")
    assert ann.call("realm.run", script="fail")["error"] == "plugin_error"
    world.advance(1)
    assert world.all("loot") == {} and ann.me["x"] == 10.5


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (lambda me, ctx: setattr(me.nearest(Entity, 5), "hp", 0), "is read-only here"),
        (lambda me, ctx: me.nearest(Entity, 5).secret, "cannot see the field 'secret'"),
        (lambda me, ctx: me.nearest(Entity, 5).remove(), "another entity cannot be removed"),
        (lambda me, ctx: ctx.objects.get(me.nearest(Entity, 5)), "cannot reach entities"),
        (lambda me, ctx: ctx.objects.where(type(me)), "cannot reach entities"),
        (lambda me, ctx: ctx.objects.get(me.user), "an entity moves between partitions"),
        (lambda me, ctx: setattr(me, "name", "x" * 3000), "its `nearby` fields have 3"),
        (lambda me, ctx: me.neighbors(Entity, 9), "from 0 to the world's `sight`"),
        (lambda me, ctx: me.spawn(type(me)), "is an avatar"),
        (lambda me, ctx: me.teleport((99, 0)), "outside the map"),
        (lambda me, ctx: me.teleport(map="moon"), "has no map 'moon'"),
        (lambda me, ctx: me.teleport("well"), "no object with the name 'well'"),
        (lambda me, ctx: me.walk_to(11, 11, speed=math.nan), "the speed must be"),
        (lambda me, ctx: me.emit("big", text="x" * 2000), "at most 1024"),
    ],
)
def test_a_mistake_in_a_handler_is_explained(script, message):
    game = shared_realm(ARENA)
    game.scripts["mistake"] = script
    world = assembled_world([game.plugin])
    enter(world, "ann").call("realm.run", script="mistake")
    assert message in "".join(world.incidents.values())


def test_operators_can_edit_an_entity_but_not_move_or_create_one():
    world = assembled_world([shared_realm().plugin])
    ann = enter(world, "ann")
    with pytest.raises(ClientError, match="the server manages the field 'zone'"):
        world.put(ann.me["id"], zone="elsewhere")
    with pytest.raises(ClientError, match="must be spawned"):
        world._cluster.write(
            0, lambda run: put_object(run, None, "loot", {"entity_id": ann.me["id"]}, near=0)
        )


def test_a_reload_cannot_change_the_zones_of_a_map():
    world = assembled_world([shared_realm().plugin])
    enter(world, "ann")
    with pytest.raises(PluginLoadError, match="a width of 33 to 64"):
        world.use([realm(field(100, 64)).plugin])
    world.use([realm(field(50, 64)).plugin])


def small_game(schema, maps=("land", "cave")):
    plugin = Plugin("game", str(schema))
    world = World(plugin, "realm", {name: TileMap.empty(40, 40) for name in maps})
    fields = (
        {"gold": PURSE, "hp": nearby(7, fast=True)}
        if schema == 1
        else {"coins": nearby(0), "life": nearby(0, fast=True)}
    )

    def enter_cave(self: Avatar, ctx: Context) -> None:
        self.teleport((3, 3), map="cave")

    on_join = {"on_join": enter_cave} if "cave" in maps else {}
    hero = type("Hero", (Avatar,), {"__annotations__": dict.fromkeys(fields, int), **fields, **on_join})
    world.avatar("hero", schema=schema)(hero)
    if schema == 2:
        plugin.migrate("hero", to=2, renamed={"gold": "coins", "hp": "life"})
    return plugin


@pytest.mark.filterwarnings("ignore:Released clients may misread")
def test_entities_migrate_and_avatars_leave_a_removed_map():
    world = TestWorld([small_game(1)], 4)
    ann = enter(world, "ann")
    assert ann.map == "cave"
    world.use([small_game(2, ["land"])], allow_harm=True)
    world.advance(0.3)
    assert (ann.map, ann.me["x"], ann.me["coins"], ann.me["life"]) == ("land", 20, PURSE, 7)
    world.check()


def with_misspelt_hook(world):
    @world.entity("bat")
    class Bat(Entity):
        def on_spawned(self, ctx: Context) -> None: ...


def with_reserved_field(world):
    @world.entity("bat")
    class Bat(Entity):
        x: int = 0


def with_untyped_field(world):
    @world.entity("bat")
    class Bat(Entity):
        hp = nearby(1)


def with_required_field(world):
    @world.entity("monster")
    class Monster(Entity):
        hp: int


@pytest.mark.parametrize(
    ("declare", "message"),
    [
        (with_misspelt_hook, "never calls on_spawned"),
        (with_reserved_field, "every entity has an attribute 'x'"),
        (with_untyped_field, "its type is missing"),
        (with_required_field, "lacks a property"),
    ],
)
def test_a_mistake_in_a_declaration_names_its_line(declare, message):
    plugin = Plugin("game", "1")
    world = World(plugin, "realm", ARENA)
    world.avatar("hero")(type("Hero", (Avatar,), {}))
    declare(world)
    with pytest.raises(PluginLoadError, match=rf"test_entities.py:\d+: .*{message}"):
        TestWorld([plugin])
