"""Real clients keep their places through a split, a failover and the loss of their gateway."""

import asyncio
import os
import signal

import pytest

from connserver.client import Client
from tests.support.cluster import new_cluster, wait_for

pytestmark = pytest.mark.integration


async def until(what, condition):
    await asyncio.to_thread(wait_for, what, condition, 60)


async def wait_in_line(cluster):
    addresses = [f"{host}:{port}" for host, port in cluster.gateways]
    places = {}

    async def line_up(place):
        client = Client(*addresses, user=f"u{place}", on_waiting=lambda now: places.update({place: now}))
        opening = asyncio.create_task(client.open(60))
        await until(f"place {place}", lambda: places.get(place) == place)
        return opening

    async def whole_line():
        expected = {"limit": 1, "players": 1, "waiting": 4}
        await until("all groups", cluster.in_full)
        await until("the whole line", lambda: cluster.ask("user", "limit") == expected)
        await until("its status", lambda: cluster.status()["occupancy"] == expected)

    player = await Client(*addresses, user="ann").open(60)
    await asyncio.to_thread(cluster.ask, "user", "limit", "1")
    line = [await line_up(place) for place in range(1, 5)]
    await until("the alert", lambda: "game-full" in [each["name"] for each in cluster.status()["alerts"]])

    await asyncio.to_thread(cluster.ask, "group", "grow", "2", "--yes")
    await whole_line()
    os.kill(cluster.pid("gw-n1-0"), signal.SIGKILL)
    await player.call("ping")
    await whole_line()
    await asyncio.to_thread(cluster.kill_primary, 0)
    await whole_line()

    while line:
        await player.close()
        done, _ = await asyncio.wait(line, return_when=asyncio.FIRST_COMPLETED)
        assert done == {line[0]}
        player = await line.pop(0)
    await player.close()


def test_the_line_keeps_its_order():
    with new_cluster(nodes=3, groups=1) as cluster:
        asyncio.run(wait_in_line(cluster.up()))
