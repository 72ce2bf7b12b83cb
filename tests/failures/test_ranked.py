"""The game of docs/ranked.md on three real nodes, one of which dies while players wait and play."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from connserver.client import Client, DirectEvent
from tests.failures.faults import kill_node
from tests.failures.nodes import new_world
from tests.support.docs import python_blocks

pytestmark = pytest.mark.integration

MANIFEST = 'name = "game"\nversion = "1.0"\nlanguage = "python"\nentry = "main.py"\n'


async def reach(client, state):
    async for event in client.events():
        is_change = isinstance(event, DirectEvent) and event.name.endswith(".changed")
        if is_change and event.fields["state"] != "searching":
            assert event.fields["state"] == state, event
            return event.fields
    raise AssertionError("the session has ended")


async def play(world):
    gateways = [f"{host}:{port}" for host, port in world.gateways]
    async with AsyncExitStack() as stack:
        ann, bob, quitter, latecomer, *waiting = [
            await stack.enter_async_context(
                Client(*gateways[number % 3 :], *gateways[: number % 3], user=f"p{number}", patience_s=60)
            )
            for number in range(13)
        ]
        await quitter.call("league.search")
        await quitter.call("league.cancel")
        for client in (ann, bob, *waiting):
            await client.call("league.search" if client in waiting else "ranked.search")
        duel = ann.room((await reach(ann, "playing"))["room"])
        await reach(bob, "playing")

        await asyncio.to_thread(kill_node, world, world.primaries()[0])

        await duel.call("duel.shoot")
        assert [(await reach(client, "idle"))["rating"] for client in (ann, bob)] == [1658, 1342]
        for client in waiting:
            assert (await client.call("league.status"))["state"] == "searching"
        await latecomer.call("league.search")
        assert len({(await reach(client, "playing"))["room"] for client in (latecomer, *waiting)}) == 1
        assert (await quitter.call("league.status"))["state"] == "idle"
        assert [row["score"] for row in (await ann.call("ranked.top"))["rows"]] == [1658, 1342]


@pytest.mark.timeout(300)
def test_the_queue_and_a_match_survive_a_killed_node(tmp_path):
    (tmp_path / "plugin.toml").write_text(MANIFEST)
    (tmp_path / "main.py").write_text("\n".join(python_blocks("ranked.md")))
    with new_world(groups=1, plugin=tmp_path) as world:
        asyncio.run(play(world.up()))
        assert not world.bugs()
