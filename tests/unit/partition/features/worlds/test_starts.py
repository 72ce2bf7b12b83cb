"""A solid start keeps no player out, whichever group has their user."""

from collections import Counter

import pytest

from connserver.world import TileMap
from partition.features.worlds.terrain.terrain import Terrain
from partition.testing import TestWorld
from tests.support.builders import WALL, enter, quarry

pytestmark = pytest.mark.slow


def rock(shore, gap=None, *, is_generated=True):
    """Return a game whose map is solid to the left of a column, but for a gap."""
    rows = [["#" if x < shore and (x, y) != gap else "." for x in range(600)] for y in range(9)]

    def make(chunk):
        for x, y in chunk:
            chunk.set_tile("ground", x, y, ord(rows[y][x]))

    if is_generated:
        return quarry(TileMap.generated(make, 600, 9, solid={WALL}))
    return quarry(TileMap.from_text("\n".join(map("".join, rows))))


def columns_after_joining(world):
    views = [enter(world, name) for name in "abcd"]
    world.advance(4)
    return {int(view.me["x"]) for view in views}


@pytest.mark.parametrize("groups", [1, 4])
@pytest.mark.parametrize("is_generated", [False, True])
@pytest.mark.parametrize(
    ("shore", "gap", "column"),
    [(306, (302, 4), 306), (341, None, 341), (550, (302, 4), 550), (600, (302, 4), 302)],
)
def test_avatars_land_on_the_nearest_open_ground(groups, is_generated, shore, gap, column):
    world = TestWorld([rock(shore, gap, is_generated=is_generated).plugin], groups)
    assert columns_after_joining(world) == {column} and not world.incidents


@pytest.mark.parametrize("groups", [1, 4])
def test_a_start_without_ground_is_reported_once_and_a_reload_frees_its_avatars(groups):
    world = TestWorld([rock(600).plugin], groups)
    assert columns_after_joining(world) == {300}
    (incident,) = world.incidents.values()
    assert "move the start" in incident
    world.use([rock(400).plugin])
    world.advance(3)
    assert {int(each["x"]) for each in world.all("mason").values()} == {400}


@pytest.mark.parametrize("groups", [1, 4])
def test_a_teleport_deep_into_rock_ends_at_the_start(groups):
    game = rock(310)
    world = TestWorld([game.plugin], groups)
    view = enter(world, "ann", (400, 4))
    game.ask(view, lambda me, ctx: me.teleport((100, 4)))
    world.advance(1)
    assert int(view.me["x"]) == 310


def test_a_long_search_loads_few_chunks_in_each_tick(monkeypatch):
    world = TestWorld([quarry(TileMap.from_text("\n".join(["#" * 299 + "."] * 300))).plugin], 1)
    view, loads, install = enter(world, "ann"), Counter(), Terrain.install
    monkeypatch.setattr(Terrain, "install", lambda *given: loads.update([world.now]) or install(*given))
    world.advance(4)
    assert int(view.me["x"]) == 299 and max(loads.values()) == 5
