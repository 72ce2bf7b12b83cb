"""A player who stays online logs in again after each step back in time, and only then."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from connserver.client import Client, LoggedInAgain, SessionExpired
from tests.support.cluster import PATIENT, new_cluster, wait_for
from tests.support.restored_game import PLUGIN, Game
from tests.support.voices import names_in_groups

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

REPORT = """
@plugin.method("game.report")
def report(ctx, me: Player):
    ctx.tell(me, "report", gold=me.gold)
"""


async def observe(player: Client) -> tuple[int, int]:
    """Return the gold that a direct event reports, and the number of new logins before it."""
    with suppress(SessionExpired):
        await player.call("game.earn")
    await player.call("game.report")
    logins = 0
    async with asyncio.timeout(60):
        async for event in player.events():
            if not isinstance(event, LoggedInAgain):
                return event.fields["gold"], logins
            logins += 1
    raise AssertionError("the client has closed")


def lose_the_logs(game: Game) -> None:
    game.run("backup", game.backup)  # which waits for the archive
    game.cluster.kill()
    shutil.rmtree(game.state / "n1/log")
    game.cluster.start("--json")
    wait_for("a plan", lambda: "era of the 2 groups" in game.cluster.cli("recover", "--all").stderr, 60)


async def play(game: Game) -> None:
    name = names_in_groups("user", "ann", 2)[0]
    async with Client(
        f"127.0.0.1:{game.cluster.ports[0]}", user=name, login_again=True, patience_s=120
    ) as ann:

        async def after(*command: str) -> tuple[int, int]:
            await asyncio.to_thread(game.run, *command, "--yes")
            return await observe(ann)

        await ann.call("game.earn", gold=5)
        await asyncio.to_thread(game.run, "backup", game.backup)
        await ann.call("game.earn", gold=2)
        assert await observe(ann) == (7, 0)
        assert await after("restore", "--from", game.backup) == (5, 1)
        assert await after("restore", "--before", "restore") == (7, 1)

        await asyncio.to_thread(game.cluster.down)
        await asyncio.to_thread(game.cluster.up)
        assert await observe(ann) == (7, 0)

        await asyncio.to_thread(lose_the_logs, game)
        assert await after("recover", "--all") == (7, 1)

        await asyncio.to_thread(lose_the_logs, game)
        assert await after("recover", "0") == (7, 1)
        await asyncio.to_thread(game.run, "recover", "1", "--yes")
        assert isinstance(await asyncio.wait_for(anext(ann.events()), 60), LoggedInAgain)


def test_restores_and_recoveries_end_a_session_and_a_restart_keeps_it() -> None:
    more = f"handler_timeout_ms = 5000\n{PATIENT}"
    with new_cluster(nodes=1, groups=2, plugins=[Path("plugin")], more=more) as cluster:
        game = Game(cluster)
        game.code.write_text(PLUGIN + REPORT)
        cluster.up()
        asyncio.run(play(game))
