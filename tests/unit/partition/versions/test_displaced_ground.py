"""Edits of a map that would move the ground under stored tiles and entities."""

from pathlib import Path

import pytest

from connserver import Plugin
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from connserver.world import Avatar, Entity, Marker, TileMap, World
from tests.support.meshes import load_mesh, quad


def game(tiles: TileMap) -> list[Plugin]:
    plugin = Plugin("game", "1")
    world = World(plugin, "land", tiles, editable=True)

    @world.entity("chest")
    class Chest(Entity):
        pass

    @world.avatar("hero")
    class Hero(Avatar):
        pass

    return [plugin]


def infinite(folder: Path, *painted_columns: int) -> list[Plugin]:
    chunks = "".join(f'<chunk x="{x}" y="0" width="2" height="2">1,1,1,1</chunk>' for x in painted_columns)
    path = folder / "land.tmx"
    path.write_text(
        '<map orientation="orthogonal" width="2" height="2" tilewidth="16" tileheight="16" infinite="1">'
        f'<layer name="ground"><data encoding="csv">{chunks}</data></layer></map>'
    )
    return game(TileMap.load(path, solid={}))


def house(folder: Path, *basements_at: int) -> list[Plugin]:
    basements = [quad(x, 0, x + 6, 6, -3) for x in basements_at]
    arrivals = [Marker("arrival", (x + 1, -3, 1)) for x in basements_at]
    return game(load_mesh(folder, quad(0, 0, 30, 10), *basements, markers=arrivals, origin=(0, 0)))


def test_painting_left_of_an_infinite_map_needs_consent_once_it_has_objects(tmp_path: Path) -> None:
    world = TestWorld(infinite(tmp_path, -2, 0))
    world.use(infinite(tmp_path, 0))
    world.spawn("chest", at=(1, 1))
    world.use(infinite(tmp_path, 0, 2))
    with pytest.raises(PluginLoadError, match=r"to \(-2, 0\) in Tiled, which displaces 1 object"):
        world.use(infinite(tmp_path, -2, 0, 2))
    world.use(infinite(tmp_path, -2, 0, 2), allow_harm=True)


def test_a_basement_needs_consent_only_under_built_tiles(tmp_path: Path) -> None:
    world = TestWorld(house(tmp_path))
    world.set_tile("walls", 22, 3, 7)
    world.use(house(tmp_path, 2))
    with pytest.raises(PluginLoadError, match="number of floors changes at 1 stored tile"):
        world.use(house(tmp_path, 2, 20))
    world.use(house(tmp_path, 2, 20), allow_harm=True)
    assert [world.tile("walls", 22, 3, elevation=y) for y in (0, -3)] == [0, 7]


def test_a_map_that_was_edited_while_detached_is_checked_too(tmp_path: Path) -> None:
    world = TestWorld(house(tmp_path))
    world.set_tile("walls", 22, 3, 7)
    world.use([])
    world.use([Plugin("other", "1")])
    with pytest.raises(PluginLoadError, match="number of floors changes at 1 stored tile"):
        world.use(house(tmp_path, 20))
    world.use(house(tmp_path))
