"""A generated map on a real worker."""

import pytest

from connserver.client import SyncClient
from tests.support.cluster import new_cluster, wait_for

pytestmark = pytest.mark.integration

STUCK_GAME = """
import time
from connserver import Plugin
from connserver.world import Avatar, Entity, TileMap, World

def make(chunk):
    if not chunk.left:
        time.sleep(1000)
    chunk.spawn("bush", chunk.left, 5)

plugin = Plugin("game", "1")
world = World(plugin, "meadow", TileMap.generated(make, 64, 32, start=(30, 5)))
world.entity("bush")(type("Bush", (Entity,), {}))
world.avatar("walker")(type("Walker", (Avatar,), {}))
"""


def test_a_real_worker_outlives_a_function_that_never_returns(tmp_path):
    (tmp_path / "plugin.toml").write_text(
        'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"'
    )
    (tmp_path / "main.py").write_text(STUCK_GAME)
    with (
        new_cluster(nodes=1, groups=1, plugins=[tmp_path]) as cluster,
        SyncClient(f"127.0.0.1:{cluster.up().ports[0]}", user="ann") as client,
    ):
        view = client.world("meadow")
        wait_for("the bush", lambda: any(each.kind == "bush" for each in view.entities.values()), 30)
        logs = [*cluster.log_dir.glob("w-*.log")]
        wait_for("the incident", lambda: any("line 8, in make" in log.read_text() for log in logs))
        assert cluster.crashes(0) == 0
