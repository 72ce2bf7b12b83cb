"""Operators see the zones of a world, with their groups and load."""

import pytest

from connserver.admin.worlds import get_map_outline, list_zones
from connserver.errors import NotFound
from connserver.world import TileMap
from partition.features.worlds.layout import region_at
from partition.testing import TestWorld
from tests.support import builders
from tests.support.operator import operator
from tests.support.realm import ZONE, enter, field, realm


def test_the_busiest_zones_come_first_and_include_instances():
    world = TestWorld([realm(field(start=[(30, 10)], monster=[(34, 10)])).plugin], 4)
    for name in ("ann", "bob"):
        enter(world, name)
    enter(world, "cy").input("realm.jump", x=2, y=2, map="cave", instance="cy")
    world.advance(2)
    first, second, *others = list_zones(operator(world)).zones
    assert (first.map, first.column, first.row, first.players, first.entities, first.ghosts) == (
        "land",
        0,
        0,
        2,
        0,
        1,
    )
    assert (second.instance, second.players, second.entities) == ("cy", 1, 1)
    assert first.load > 0 and not any(zone.players for zone in others)


@pytest.mark.parametrize("groups", [1, 3, 4])
def test_a_map_lists_every_zone_once_with_its_group(groups):
    game = realm(TileMap.empty(5 * ZONE, 3 * ZONE))
    world = TestWorld([game.plugin], groups)
    enter(world, "ann", (40, 8))
    zones = list_zones(operator(world), "realm", "land").zones
    assert sorted((zone.column, zone.row) for zone in zones) == [(x, y) for x in range(5) for y in range(3)]
    for zone in zones:
        region = region_at(game.world._declared, "land", zone.column * ZONE, zone.row * ZONE)
        assert zone.group == world._cluster.group_of(region.address)
    assert zones[0].positions == [(40, 8)]


def test_the_outline_of_a_map_has_its_walls():
    admin = operator(TestWorld([realm(TileMap.from_text("#..\n..#")).plugin]))
    assert get_map_outline(admin, "realm", "land").rows == ["#..", "..#"]
    with pytest.raises(NotFound, match="map 'moon'"):
        get_map_outline(admin, "realm", "moon")


def test_the_outline_of_an_editable_map_has_the_current_walls_near_the_players_of_all_groups():
    def make(chunk):
        chunk.set_tile("ground", chunk.left, chunk.top, builders.WALL)

    tiles = TileMap.generated(make, 512, 32, layers=["ground"], solid={builders.WALL}, start=(10, 10))
    world = TestWorld([builders.quarry(tiles).plugin], 2)
    assert get_map_outline(operator(world), "quarry", "main").rows == ["?" * 128] * 8
    builders.enter(world, "ann").call("quarry.build", x=8, y=0)
    builders.enter(world, "bob", (500, 10)).call("quarry.build", x=508, y=0)
    row = get_map_outline(operator(world), "quarry", "main").rows[0]
    assert (row[:4], row[64], row[-8:]) == ("#.#.", "?", "#......#")
