"""Kinds, methods, maps and tile IDs keep their stored data through a rename, a restart and a rollback."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from connserver.admin.objects import get_object, list_objects, put_object
from connserver.errors import PluginLoadError
from connserver.world.maps.tile_ids import SAME_IDS
from partition.sql_views.declared_kinds import views_of
from partition.testing import TestWorld
from partition.versions.loading import LoadedPlugins, no_plugins
from tests.support.farms import Farms, go_home
from tests.support.idle import fast_forward
from tests.support.operator import operator

pytestmark = pytest.mark.filterwarnings("error::UserWarning", "ignore:.*the ID [0-9]+ becomes [0-9]+ in")

KINDS = {"crop": "plant", "well": "pond", "farmer": "rancher", "calendar": "almanac", "market": "bazaar"}
EDITS = {f'"{old}"': f'"{new}"' for old, new in KINDS.items()} | {
    '"farm"': '"ranch"',
    '"town"': '"city"',
    "grow": "ripen",
    "11, 12": "12, 300",
}
MIGRATIONS = f"""
plugin.migrate(kinds={KINDS}, methods={{"crop.grow": "plant.ripen"}})
land.migrate(maps={{"farm": "ranch", "town": "city"}}, tiles={{11: 12, 12: 300}}, on="ranch")
"""


@pytest.fixture
def farms(tmp_path: Path) -> Farms:
    return Farms(tmp_path)


def days(world: TestWorld, kind: str) -> list[int]:
    return sorted(crop["days"] for crop in world.all(kind).values())


@pytest.mark.parametrize("restarts", [False, True])
def test_sleeping_farms_survive_renames_and_their_rollback(farms: Farms, restarts: bool) -> None:
    world = farms.settled()
    wells = world.all("well").keys()
    world.use([farms.version(EDITS, MIGRATIONS)])
    if restarts:
        world.restart(1)
    fast_forward(world, 700)
    assert days(world, "plant") == [8, 8, 8]
    for name in ("ann", "newcomer"):
        view = go_home(world, name)
        assert view.call("land.sow", x=6)["result"] == "ranch" == view.map == world.fields(view)["map"]
        world.advance(0.5)
        assert {each["kind"] for each in (view.me, *view.entities())} == {"plant", "pond", "rancher"}
        tiles = [view.map.tile("props", *at) for at in ((1, 1), (6, 4), (5, 4))]
        assert tiles == [12, 300, 300 if name == "ann" else 0]
        assert not view.map.is_free(6, 5) and view.map.is_free(5, 5) == (name != "ann")
        view.leave()
    assert wells < (ponds := world.all("pond").keys()) and len(ponds) == len(wells) + 1

    world.use([farms.version()])
    fast_forward(world, 100)
    assert days(world, "crop") == [2, 2, 9, 9, 9]
    view = go_home(world, "newcomer")
    assert (view.map, view.map.tile("props", 1, 1), view.map.tile("props", 6, 4)) == ("farm", 11, 12)
    assert not view.map.is_free(6, 5) and world.all("well").keys() == ponds
    assert [calendar["sown"] for calendar in world.all("calendar").values()] == [5]
    world.check()


def test_connected_player_sees_the_new_names(farms: Farms) -> None:
    world = farms.settled()
    view = go_home(world, "ann")
    world.use([farms.version(EDITS, MIGRATIONS)])
    world.advance(1)
    assert {each["kind"] for each in (view.me, *view.entities())} == {"plant", "pond", "rancher"}
    assert (view.map, view.map.tile("props", 5, 4)) == ("ranch", 300)


def test_a_tracked_entity_has_the_new_name_of_its_map(farms: Farms) -> None:
    world = farms.settled()
    tracking = {"return self.map": "self.track([self.spawn(Well, at=(7, 7))]); return self.map"}
    world.use([farms.version(EDITS | tracking, MIGRATIONS)])
    view = go_home(world, "ann")
    view.call("land.sow", x=6)
    world.advance(1.5)
    assert [each["map"] for each in view.tracked.values()] == ["ranch"]


def test_named_objects_indexes_views_and_operators_follow_a_kind(farms: Farms) -> None:
    world = TestWorld([farms.version()])
    ann, admin = world.login("ann"), operator(world)
    ann.call("acres.order")
    world.use([farms.version(EDITS, MIGRATIONS)])
    assert ann.call("acres.order")["result"] == [2]
    (listed,) = list_objects(admin, "bazaar").rows
    put_object(admin, listed.oid, "bazaar", {"orders": 7})
    assert get_object(admin, "bazaar:main").fields["orders"] == 7
    loaded = LoadedPlugins(no_plugins().plugin_set, world._cluster.plugins, no_plugins().time_limits)
    views = {view.name: view.stored_kinds for view in views_of([loaded])}
    assert views["bazaar"] == ("market",) and "market" not in views


def test_renames_can_follow_each_other_and_a_schema_migration(farms: Farms) -> None:
    world = farms.settled()
    edits = EDITS | {'"plant"': '"herb", schema=2', "ripen": "mature", '"ranch"': '"estate"', "days": "age"}
    again = """
plugin.migrate("crop", to=2, renamed={"days": "age"})
plugin.migrate(kinds={"plant": "herb"}, methods={"herb.ripen": "herb.mature"})
land.migrate(maps={"ranch": "estate"})
"""
    world.use([farms.version(edits, MIGRATIONS.replace('on="ranch"', 'on="estate"') + again)])
    fast_forward(world, 100)
    assert [(herb["age"], herb["map"]) for herb in world.all("herb").values()] == [(2, "estate")] * 3


@pytest.mark.parametrize("is_rollback", [False, True])
def test_pending_job_and_its_then_follow_a_rename(farms: Farms, is_rollback: bool) -> None:
    renamed = (
        {"ship()": "sail()", "(ship,": "(sail,", "arrived": "landed"},
        'plugin.migrate(methods={"ship": "sail", "arrived": "landed"})',
    )
    first, (edits, added) = (renamed, ({}, "")) if is_rollback else (({}, ""), renamed)
    world = TestWorld([farms.version(*first)])
    world.login("ann").call("acres.order", ships=True)
    world.use([farms.version(edits | {"raise OSError": "str"}, added)])
    world.advance(10)
    assert [market["shipped"] for market in world.all("market").values()] == [1]


def test_renamed_map_still_cannot_change_its_zones(farms: Farms) -> None:
    with pytest.raises(PluginLoadError, match="1 × 1 zones"):
        farms.settled().use([farms.version(EDITS | {"16, 16": "200, 16"}, MIGRATIONS)])


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ('plugin.migrate(kinds={"crop": "plant"})', "'plant', which is not declared"),
        ('plugin.migrate(kinds={"well": "crop"})', "the kind 'well' cannot use that name"),
        ('plugin.migrate(kinds={"a": "crop", "b": "crop"})', "two kinds are renamed"),
        ('plugin.migrate(kinds={"cs.timer": "crop"})', "no plugin can have declared"),
        ('plugin.migrate(kinds={"clan": "guild"})', "belongs to a room"),
        ('plugin.migrate(kinds={"weed": Crop})', "write kinds="),
        ('plugin.migrate(Crop, to=2, kinds={"weed": "crop"})', "a call of their own"),
        ('plugin.migrate(methods={"sprout": "grow"})', "not declared"),
        ('plugin.migrate(methods={"arrived": "add_order"})', "cannot use that name"),
        ('land.migrate(maps={"farm": "ranch"})', "not declared"),
        ('land.migrate(maps={"town": "farm"})', "cannot use that name"),
        ('land.migrate(maps={"a/b": "farm"})', "no map can have had"),
        ("land.migrate(tiles={1: 3, 2: 3})", "the same ID"),
        ("land.migrate(tiles={0: 3})", "IDs from 1"),
        ('land.migrate(tiles={1: 3}, on=["moon"])', "the maps are town, farm"),
    ],
)
def test_invalid_rename_is_refused_with_its_line(farms: Farms, line: str, problem: str) -> None:
    with pytest.raises(PluginLoadError, match=rf"main.py:\d+: .*{problem}"):
        TestWorld([farms.version(added=line)])


@pytest.mark.parametrize("seed", range(10))
def test_renumberings_compose_lose_nothing_and_keep_flips(seed: int) -> None:
    random, ids, flip = Random(seed), SAME_IDS, 256
    stored = {"a": [None, *range(10)]}
    for _ in range(5):
        step = dict(zip(random.sample(range(1, 10), 4), random.sample(range(1, 10), 4), strict=True))
        before, ids = ids.read(stored)["a"], ids.followed_by(step, flip - 1)
        after = ids.read(stored)["a"]
        assert all(after[before.index(old)] == new for old, new in step.items())
        assert ids.to_stored({"a": after}) == stored
        assert ids.read({"a": [9 | flip]}) == {"a": [after[-1] | flip]}
