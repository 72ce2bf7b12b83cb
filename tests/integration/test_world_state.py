"""World-wide state and tracking on real processes."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from connserver.client import SyncClient, SyncWorld
from tests.support.cluster import PATIENT, Cluster, new_cluster
from tests.support.plugin_folders import plugin_folder
from tests.support.states import CASTLE, play

pytestmark = pytest.mark.integration


def join(cluster: Cluster, stack: ExitStack) -> list[SyncWorld]:
    addresses = [f"{host}:{port}" for host, port in cluster.gateways]
    return [stack.enter_context(SyncClient(*addresses, user=name)).world("castle") for name in "abcd"]


def test_both_survive_kills_a_split_and_a_restore(tmp_path: Path) -> None:
    game, backup = plugin_folder(tmp_path, "game", CASTLE), str(tmp_path / "game.dump")
    with new_cluster(nodes=1, groups=2, plugins=[game], more=PATIENT) as cluster, ExitStack() as stack:
        worlds = join(cluster.up(), stack)
        for world in worlds:
            world.call("castle.follow", party=[each.me.id for each in worlds])
        for group in (0, 1):
            cluster.kill_primary(group)
            play(worlds, 1 + group)
        cluster.ask("group", "split", "1", "--yes")
        play(worlds, 3)
        cluster.ask("backup", backup)
    with new_cluster(nodes=1, groups=2, plugins=[game], more=PATIENT) as cluster, ExitStack() as stack:
        play(join(cluster.up("--from", backup), stack), 4)
