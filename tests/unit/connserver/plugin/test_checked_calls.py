"""Type checkers find wrong arguments of calls, messages, timers and `spawn`."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from connserver import Plugin
from connserver.testing import TestWorld
from connserver.world import Avatar, CheckedEntity, TileMap, World

PROGRAM = Path(__file__).with_name("typed_calls.py")
CHECKERS = {"mypy": [sys.executable, "-m", "mypy"]}
if pyright := shutil.which("pyright"):  # not among the development tools, because it needs Node.js
    CHECKERS["pyright"] = [pyright, "--pythonpath", sys.executable]


@pytest.mark.slow
@pytest.mark.parametrize("checker", CHECKERS)
def test_exactly_the_wrong_lines_are_reported(checker: str, pytestconfig: pytest.Config) -> None:
    command = [*CHECKERS[checker], str(PROGRAM)]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    reported = {int(line) for line in re.findall(r"typed_calls\.py:(\d+):[\d -]+error", done.stdout)}
    lines = enumerate(PROGRAM.read_text().splitlines(), start=1)
    assert reported == {number for number, line in lines if line.endswith("# wrong")}, done.stdout


def test_a_checked_entity_is_an_ordinary_one_at_run_time() -> None:
    plugin = Plugin("game", "1.0")
    land = World(plugin, "land", TileMap.empty(16, 16))
    land.avatar("hero")(type("Hero", (Avatar,), {}))

    @land.entity("chest")
    class Chest(CheckedEntity):
        gold: int = 0

    world = TestWorld([plugin])
    fields = world.fields(world.spawn(Chest, at=(2, 2), gold=5))
    assert (fields["gold"], fields["speed"]) == (5, 4.0)
