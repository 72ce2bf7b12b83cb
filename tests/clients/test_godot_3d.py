"""The 3D sample against its own server, and meshes that Godot bakes against its own navigation."""

from __future__ import annotations

import json
import runpy
from pathlib import Path

import pytest

from tests.clients.gems import addresses
from tests.clients.godot import engine, native
from tests.integration.client_languages import START_S
from tests.support.cluster import new_cluster

pytestmark = pytest.mark.integration

COMPARISON = Path(__file__).parents[2] / "scripts/bench/navmesh.py"


def test_two_players_and_a_troll_walk_on_the_hills() -> None:
    files = engine.with_class_list(engine.project(engine.HERE, engine.LIBRARY))
    with new_cluster(nodes=1, gateways=1, groups=1, plugins=[engine.LIBRARY / "hills/plugin"]) as cluster:
        cluster.up()
        with native.started(files, "-s", "hills_player.gd", "--", *addresses(cluster)) as game:
            output = game.communicate(timeout=START_S)[0]
    assert "SCRIPT ERROR" not in output, output
    (drawn,) = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    assert sorted(drawn["names"]) == ["Ann", "Ben", "Troll"]
    assert -0.4 < drawn["lowest"] < drawn["highest"] < 0.4
    assert drawn["above"] > 2.5, "one is on the bridge, and one below it"


def test_paths_agree_with_godot(tmp_path: Path) -> None:
    files = {"project.godot": b"", "bake.gd": COMPARISON.with_suffix(".gd").read_bytes()}
    with native.started(files, "-s", "bake.gd", "--", str(tmp_path), "200") as baker:
        baker.communicate(timeout=START_S)
    compare = runpy.run_path(str(COMPARISON))["compare"]
    for scene in ("hills", "cliffs", "village", "slim", "gorge", "underpass", "storeys", "spiral"):
        row = compare(tmp_path / f"{scene}.tres", 2)
        floors, _, missing, extra, _, median, _, _, off_mesh, *_ = row.split(" | ")
        assert (missing, extra) == ("0", "0") and float(off_mesh) < 0.7 and float(median) < 1.05, row
        assert int(floors) == {"underpass": 2, "storeys": 3, "spiral": 4}.get(scene, 1), row
