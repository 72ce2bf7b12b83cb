"""Earlier releases and this one read each other's replicas of a world's state, and messages in flight."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.cluster.feature_levels import OLDEST
from tests.compatibility.releases import Release, output_of, run_python
from tests.support import boards

pytestmark = pytest.mark.parametrize("release", ["0.6.0", "0.7.0", "0.8.0"], indirect=True, scope="session")

PROGRAM = """
from connserver.world import Avatar, TileMap, World, WorldState

plugin = Plugin("game", "1")

@plugin.kind("sky")
class Sky(WorldState):
    day: int = 0

land = World(plugin, "land", TileMap.empty(8, 8), state=Sky)

@land.avatar("hero")
class Hero(Avatar):
    pass

@plugin.method("sky.day")
def read(ctx: Context, me: Object) -> int:
    return land.state.day

def days():
    return sorted({call(world, name, "sky.day")["result"] for name in "abcdefgh"})

world = TestWorld([plugin])
world._cluster.set_level(LEVEL)
if file.exists():
    with world.hold():
        for number, rows in enumerate(msgpack.unpackb(file.read_bytes())[1]):
            world._cluster._replace(number, [Image(*row) for row in rows])
        world.restart(1)
        print(days())
    print(days())
(day,) = days()
world.put(land.state_ref, day=day + 1)
with world.hold():
    world.put(land.state_ref, day=day + 2)
    save(world, file)
world.check()
"""


def test_a_worlds_state_survives_an_upgrade_and_its_rollback(release: Release, tmp_path: Path) -> None:
    program = f"{Path(boards.__file__).read_text()}file = Path({str(tmp_path / 'world')!r})\n"
    program += f"LEVEL = {OLDEST}\n{PROGRAM}"
    seen = [
        output_of(run_python("-P", "-c", program, environment=environment)).splitlines()
        for environment in (release.environment, None, Release.last().environment)
    ]
    assert seen == [[], ["[1, 2]", "[2]"], ["[3, 4]", "[4]"]]
