"""The scenario of all client libraries with a real gate and game state. It needs its own cluster."""

from __future__ import annotations

import asyncio
import json
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.integration.client_drivers import Driver
from tests.integration.client_sign_in import sign_in_cluster
from tests.integration.client_story import STEP_S, check
from tests.support.cluster import Cluster

GATE = """
from connserver import Context, GameState, Refused, shared

@plugin.state("live")
class Live(GameState):
    news: str = shared("welcome")
    closed: str = ""
    min_build: int = 1

@plugin.gate
def gate(ctx: Context) -> None:
    live = ctx.state(Live)
    if ctx.build < live.min_build:
        raise Refused("outdated", f"Build {ctx.build} is too old.")
    if live.closed:
        raise Refused("maintenance", live.closed, retry_after_ms=5000)
"""


def set_live(cluster: Cluster, *, news: str = "welcome", closed: str = "", min_build: int = 1) -> None:
    fields = {"news": news, "closed": closed, "min_build": min_build}
    cluster.ask("object", "put", "live:live", json.dumps(fields))


async def check_gate(driver: Driver) -> None:
    with TemporaryDirectory() as folder, ExitStack() as stack:
        cluster = await asyncio.to_thread(stack.enter_context, sign_in_cluster(Path(folder), more_code=GATE))
        await _play(driver, cluster, folder)


async def _play(driver: Driver, cluster: Cluster, folder: str) -> None:
    async def do(action: str, **step: Any) -> Any:
        result = await asyncio.wait_for(driver.do({"do": action, "as": "console", **step}), STEP_S)
        check({"do": action, **step}, result)
        return result.get("ok")

    async def start(build: int, **expected: Any) -> Any:
        options = {"keep": f"{folder}/console", "build": build, "loginAgain": True}
        gateways = [f"{driver.scheme}127.0.0.1:{cluster.ports[0]}"]
        return await do("open", user="", gateways=gateways, options=options, **expected)

    player = await start(7)
    await do("shared", state="live", gives={"news": "welcome"})
    await do("call", method="game.earn")

    await asyncio.to_thread(set_live, cluster, news="update", min_build=8)
    await do("turned_away", gives={"code": "outdated", "reason": "Build 7 is too old.", "retries": False})
    await do("shared", state="live", gives={"news": "update"})
    await do("call", method="game.earn", fails={"why": "kicked", "mayHaveRun": False})
    await start(7, fails={"code": "outdated"})
    await start(8, gives=player)

    await asyncio.to_thread(set_live, cluster, closed="Back soon.")
    await do("turned_away", gives={"code": "maintenance", "reason": "Back soon.", "retries": True})
    await asyncio.gather(do("call", method="game.earn"), asyncio.to_thread(set_live, cluster, news="back"))
    await do("call", method="ping")
    await do("shared", state="live", gives={"news": "back"})
    await do("shared", gives={"gold": 2})
    await do("close")
