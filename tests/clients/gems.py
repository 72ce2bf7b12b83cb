"""The game that `cs-cluster new` creates, for testing the client libraries' samples."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path

from connserver.client import Client, RoomMessage, SharedChange
from connserver.devtools.scaffold import Game, scaffold
from tests.integration.client_drivers import HERE
from tests.integration.client_languages import START_S
from tests.integration.client_story import GROUPS
from tests.support.cluster import Cluster, new_cluster, wait_for


@contextlib.contextmanager
def cluster_with_gems(folder: Path, settings: str = "") -> Iterator[Cluster]:
    """One node with two gateways, one of which can be killed. A match begins with its second player."""
    game = folder / "game"
    scaffold(Game(name="game", gateway_port=9000), game)
    rules = game / "plugin" / "main.py"
    rules.write_text(rules.read_text().replace("members=(1, 4), wait_s=5", "members=(2, 2)"))
    plugins = [HERE / "counter", game / "plugin"]
    with new_cluster(nodes=1, gateways=2, groups=GROUPS, plugins=plugins, more=settings) as made:
        made.up()
        wait_for("a call to be carried out", made.serves)
        yield made
        assert made.down() == 0


def addresses(cluster: Cluster) -> list[str]:
    return [f"{host}:{port}" for host, port in cluster.gateways]


async def meet(cluster: Cluster) -> str:
    """Play a match with a sample, and see it walk to the middle of the field. Returns its name."""
    arrived: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def seen(change: SharedChange) -> None:
        if change.key != room.key and change.value == {"x": 50, "y": 50} and not arrived.done():
            arrived.set_result(str(change.key))

    async with Client(*addresses(cluster), user="ann") as ann, asyncio.timeout(START_S):
        room = await ann.join("match")
        room.on("pawns", seen)
        try:
            return str(room.shared["players"][await arrived]["name"])
        finally:
            print("the match:", room.shared)  # after a timeout, it shows how far the sample has come


def program_in_readme(page: Path, language: str, cluster: Cluster) -> str:
    """The README's example program, with this cluster's addresses substituted."""
    (program,) = re.findall(f"```{language}\n(.*?)```", page.read_text(), re.DOTALL)
    here = ", ".join(map(json.dumps, addresses(cluster)))
    changed, count = re.subn(r'"127.0.0.1:9000".*"127.0.0.1:9002"', here, program)
    assert count == 1
    return changed


async def said_in_lobby(cluster: Cluster, room: str = "lobby") -> str:
    """The last message in the lobby, or the next one if there is none."""
    async with Client(*addresses(cluster), user="bob") as bob, asyncio.timeout(START_S):
        lobby = await bob.join(room, history=1)
        async for event in lobby.events():
            if isinstance(event, RoomMessage):
                return str(event.fields["text"])
    raise AssertionError("the lobby has ended")
