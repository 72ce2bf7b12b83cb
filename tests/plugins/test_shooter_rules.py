"""The client of the shooter template predicts exactly what its server does."""

from __future__ import annotations

import json
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from connserver.devtools.scaffold import Game, scaffold
from partition.testing import TestWorld

NODE = shutil.which("node")

REPLAY = """
const [ship, inputs] = JSON.parse(process.argv[2]);
console.log(JSON.stringify(inputs.map(input => (step(ship, input), { ...ship }))));
"""


@pytest.mark.slow
@pytest.mark.skipif(NODE is None, reason="no node in PATH")
def test_both_step_functions_agree(tmp_path: Path) -> None:
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "shooter")
    world = TestWorld([tmp_path / "game" / "plugin"])
    ann = world.login("ann")
    arena = ann.join("arena")
    draw = random.Random(1)
    inputs = [{name: draw.uniform(-4, 4) for name in ("dx", "dy", "angle")} for _ in range(20)]
    inputs += [{"dx": -0.9, "dy": 0.1, "angle": 0}] * 170 + [
        {"dx": 0, "dy": 0, "angle": 1}
    ] * 30  # to the wall
    ships = [dict(ann.shared(arena)["ships"]["ann"])]
    for fields in inputs:
        ann.input("arena.move", room=arena, **fields)
        world.advance(0.07)
        ships.append(dict(ann.shared(arena)["ships"]["ann"]))

    script = tmp_path / "replay.mjs"
    script.write_text((tmp_path / "game" / "web" / "rules.js").read_text() + REPLAY)
    predicted = subprocess.check_output([str(NODE), script, json.dumps([ships[0], inputs])])
    assert json.loads(predicted) == ships[1:]
    assert (ships[-1]["x"], ships[-1]["vx"]) == (0, 0)
