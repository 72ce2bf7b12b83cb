"""A world's state while release 0.6.0 runs beside this one, and the first state of a game afterwards."""

from __future__ import annotations

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from connserver.client import SyncClient
from tests.failures.releases import run, upgrade
from tests.failures.test_upgrade import running_last_release
from tests.integration import test_game_state, test_world_state
from tests.support.cluster import wait_for
from tests.support.plugin_folders import plugin_folder

pytestmark = [pytest.mark.integration, pytest.mark.ci]


def test_states_work_during_and_after_an_upgrade(tmp_path: Path) -> None:
    game = plugin_folder(tmp_path / "game", "game", test_world_state.GAME)
    with running_last_release(tmp_path, game) as cluster, ExitStack() as stack:
        addresses = [f"{host}:{port}" for host, port in cluster.gateways]
        clients = [stack.enter_context(SyncClient(*addresses, user=name)) for name in "abcd"]
        worlds = [client.world("castle") for client in clients]
        for world in worlds:
            world.call("castle.follow", party=[each.me.id for each in worlds])
        test_world_state.play(worlds, 1)
        for number, node in enumerate(cluster.nodes.values(), 2):
            node.python = sys.executable
            upgrade(node, {})
            wait_for(
                "a primary of each release", lambda: {*cluster.primaries().values()} == {"n1", "n2"}, 120
            )
            test_world_state.play(worlds, number)
        plugin_folder(game, "game", test_world_state.GAME + test_game_state.GAME, "1.1")
        assert "upgrade --finish" in node.run("plugin", "reload", "game").stderr
        run(node, "upgrade", "--finish")
        run(node, "plugin", "reload", "game")
        test_world_state.play(worlds, 5)
        assert [client.call("shop.price")["result"] for client in clients] == [1] * 4
