"""`recover` conserves the gold of trades between groups that a failure has interrupted."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from connserver.client import Client, SyncClient
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.plugin_folders import plugin_folder
from tests.support.voices import names_in_groups

pytestmark = pytest.mark.integration

GAME = """
@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0
@plugin.method("game.gold")
def gold(ctx, me: Player): return me.gold
@plugin.internal
def receive(ctx, me: Player, amount: int): me.gold += amount
@plugin.method("game.pay")
def pay(ctx, me: Player, to: Ref, amount: int):
    me.gold -= amount
    ctx.call(to, receive, amount=amount)
"""
NAMES = [name for prefix in "abcd" for name in names_in_groups("user", prefix, 2)]


def address(cluster: Cluster) -> str:
    host, port = cluster.gateways[0]
    return f"{host}:{port}"


def balances(cluster: Cluster) -> list[int]:
    amounts = []
    for name in NAMES:
        with SyncClient(address(cluster), user=name) as client:
            amounts.append(client.call("game.gold")["result"])
    return amounts


async def kill_during_trades(cluster: Cluster) -> None:
    is_busy = asyncio.Event()

    async def trade(number: int) -> None:
        async with Client(address(cluster), user=NAMES[number]) as client:
            while True:
                await client.call("game.pay", to=f"user:{NAMES[number - 1]}", amount=10**number)
                is_busy.set()

    traders = [asyncio.create_task(trade(number)) for number in range(len(NAMES))]
    await is_busy.wait()
    await asyncio.to_thread(cluster.ask, "backup", str(cluster.folder / "backup"))  # waits for a snapshot
    await asyncio.to_thread(cluster.kill)
    for trader in traders:
        trader.cancel()
    await asyncio.gather(*traders, return_exceptions=True)


def test_groups_that_are_recovered_one_by_one_conserve_gold(tmp_path: Path) -> None:
    game = plugin_folder(tmp_path / "game", "game", GAME)
    with new_cluster(nodes=3, groups=2, plugins=[game]) as cluster:
        cluster.up()
        assert not any(balances(cluster))
        for lost in (["n1", "n2", "n3"], ["n1", "n2"]):
            asyncio.run(kill_during_trades(cluster))
            (cluster.folder / "backup").unlink()
            for node in lost:
                shutil.rmtree(cluster.folder / "state/test" / node / "log")
            cluster.start("--json")
            wait_for("a plan", lambda: "era of the 2 groups" in cluster.cli("recover", "--all").stderr, 60)
            for group in "01":
                done = cluster.cli("recover", group, "--yes", timeout_s=180)
                assert done.returncode == 0, done.stderr
                assert "restore --at" not in done.stdout, done.stdout + done.stderr
            wait_for("the payments in flight", lambda: sum(balances(cluster)) == 0, 30)
            assert any(balances(cluster))
