"""The netcode of the JavaScript library. The tests themselves are in tests/clients/javascript."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.clients import slow_lines
from tests.clients.floor_cases import TIMES, slanted_bridge, steered_walks
from tests.clients.world_scenarios import PUSHED, check_results

CLIENTS = Path(__file__).parents[3] / "clients"
NODE = shutil.which("node")

pytestmark = [pytest.mark.slow, pytest.mark.ci, pytest.mark.skipif(NODE is None, reason="no node in PATH")]


def run(script: str, stdin: str = "") -> str:
    command = [str(NODE), str(CLIENTS / "javascript" / script)]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.parametrize("script", ["netcode.test.mjs", "wire.test.mjs", "world.test.mjs"])
def test_in_node(script: str) -> None:
    run(script)


@pytest.mark.parametrize(
    ("script", "vectors"),
    [("record_vectors.mjs", "netcode_vectors.json"), ("record_world_vectors.mjs", "world_vectors.json")],
)
def test_the_library_produces_the_test_vectors(script: str, vectors: str) -> None:
    expected = json.loads((CLIENTS / vectors).read_text(encoding="utf-8"))
    actual = json.loads(run(script), parse_float=lambda text: pytest.approx(float(text), abs=1e-5))
    assert actual == expected


@pytest.mark.parametrize("scenario", slow_lines.SCENARIOS)
def test_slow_lines(scenario: slow_lines.Scenario) -> None:
    slow_lines.play(scenario, [str(NODE), "--expose-gc", str(CLIENTS / "javascript/slow_line.mjs")])


def test_the_avatar_is_predicted_on_its_floor() -> None:
    walks = steered_walks(tiles := slanted_bridge())
    chunk = {"digest": tiles.describe()["digest"], **tiles.chunk(0, 0)}
    given = {"map": tiles.describe(), "chunk": chunk, "times": TIMES, "walks": walks}
    result = json.loads(run("floor_walks.mjs", json.dumps(given)))
    assert result["click"] == {"x": 1, "y": 2, "elevation": 3}
    for walk, positions in zip(walks, result["positions"], strict=True):
        for (x, y, z), expected in zip(positions, walk["positions"], strict=True):
            assert (x, z) == pytest.approx(expected[::2], abs=1e-4) and abs(y - expected[1]) < 0.3, walk


def test_frames_carry_tiles_state_and_tracked_entities() -> None:
    check_results([json.loads(run("pushed_steps.mjs", json.dumps(PUSHED)))], {"pushed": PUSHED})
