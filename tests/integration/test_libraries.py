"""Replicas neither run different libraries unnoticed, nor return with stale globals."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from connserver.client import SyncClient
from tests.support.cluster import new_cluster, wait_for
from tests.support.plugin_folders import install_library, plugin_folder

pytestmark = pytest.mark.integration

GAME = """
    import multiprocessing, sqlite3
    import rulebook
    DATABASE = sqlite3.connect(":memory:")  # works only in the thread that has imported it
    BOARDS = {}
    @plugin.kind("player")
    class Player(Object):
        moves: list[int] = []
    @plugin.method("game.move")
    def move(ctx, me: Player):
        DATABASE.execute("SELECT 1")
        board = BOARDS.setdefault(me.ref, list(me.moves))
        board.append(rulebook.VERSION)
        me.moves = list(board)
        return me.moves
    def name():
        return __name__
    @plugin.background(process=True)
    def think():
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            return pool.apply(name)
    @plugin.method("game.think")
    def start(ctx, me):
        return ctx.background(think)
"""


def test_a_failback_and_a_library_upgrade(tmp_path: Path) -> None:
    site = install_library(tmp_path / "site", "rulebook", 1)
    with new_cluster(groups=1, plugins=[plugin_folder(tmp_path / "game", "game", GAME)]) as cluster:
        cluster.environment["PYTHONPATH"] = str(site)
        cluster.ask("up", "--detach")

        def alerts() -> set[str]:
            return {row["name"] for row in cluster.status()["alerts"] if "rulebook" in row["text"]}

        with closing(SyncClient(f"127.0.0.1:{cluster.ports[0]}", user="ann", timeout_s=60)) as ann:
            assert ann.call("game.think")["result"] == "connserver_plugins.game.main"
            home = cluster.status()["groups"][0]["primary"]
            other = "n2" if home != "n2" else "n3"
            for node in other, home:
                ann.call("game.move")
                cluster.ask("failover", "0", "--to", node)
            assert ann.call("game.move")["result"] == [1, 1, 1] and not alerts()

            install_library(site, "rulebook", 20)
            pids = {row["name"]: row["pid"] for row in cluster.status()["processes"]}
            os.kill(pids[f"w-{other}-0"], signal.SIGKILL)
            wait_for("both alerts", lambda: alerts() == {"libraries-differ", "libraries-outdated"}, 30)
            assert cluster.ask("upgrade", "--yes")["upgraded"]
            assert ann.call("game.move")["result"] == [1, 1, 1, 20] and not alerts()


GATED = """
    import os, pathlib, time
    GATE, CALLS = pathlib.Path(os.environ["IMPORT_GATE"]), []
    while GATE.exists():
        GATE.with_suffix(".reached").touch()
        time.sleep(0.02)
    @plugin.method("game.count")
    def count(ctx, me):
        CALLS.append(1)
        return [os.getpid(), len(CALLS)]
"""


def test_a_failback_waits_for_a_slow_import_while_the_primary_serves(tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    with new_cluster(groups=1, plugins=[plugin_folder(tmp_path / "game", "game", GATED)]) as cluster:
        cluster.environment["IMPORT_GATE"] = str(gate)
        cluster.ask("up", "--detach")
        with closing(SyncClient(f"127.0.0.1:{cluster.ports[0]}", user="ann", timeout_s=60)) as ann:
            home, (pid, _) = cluster.status()["groups"][0]["primary"], ann.call("game.count")["result"]
            gate.touch()
            cluster.ask("failover", "0")
            wait_for("the import", gate.with_suffix(".reached").exists, 30)
            with ThreadPoolExecutor() as pool:
                failback = pool.submit(cluster.ask, "failover", "0", "--to", home)
                for count in range(1, 4):
                    replicas = cluster.status()["groups"][0]["members"]
                    assert [row["node"] for row in replicas if not row["ready"]] == [home]
                    assert ann.call("game.count")["result"][1] == count and not failback.done()
                gate.unlink()
                assert failback.result()["to"] == home
            assert ann.call("game.count")["result"] == [pid, 1]
