"""The sign-in scenario of all client libraries. It needs its own cluster, in which a plugin checks logins."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.integration.client_drivers import Driver
from tests.integration.client_story import STEP_S, check
from tests.support.cluster import Cluster, new_cluster

GAME = """
from connserver import Context, Object, Plugin, shared
from connserver.parts import Accounts, Moderation
from connserver.providers.discord import DiscordSignIn
from connserver.testing import FakeSignIn

plugin = Plugin("game", "1.0")
Accounts(plugin, "account", providers=[FakeSignIn("steam"), {more}])
Moderation(plugin, "moderation")

@plugin.kind("player")
class Player(Object):
    gold: int = shared(0)

@plugin.method("game.earn")
def earn(ctx: Context, me: Player) -> None:
    me.gold += 1
    ctx.tell(me, "game.earned", gold=me.gold)
"""


@contextmanager
def sign_in_cluster(folder: Path, more_providers: str = "", more_code: str = "") -> Iterator[Cluster]:
    game = folder / "game"
    game.mkdir()
    manifest = 'name = "game"\nversion = "1.0"\nlanguage = "python"\nentry = "main.py"\n'
    (game / "plugin.toml").write_text(manifest)
    (game / "main.py").write_text(GAME.format(more=more_providers) + more_code)
    with new_cluster(nodes=1, groups=1, plugins=[game], more='[auth]\nprovider = "plugin"\n') as cluster:
        cluster.up()
        yield cluster
        assert cluster.down() == 0


async def check_sign_in(driver: Driver) -> None:
    with TemporaryDirectory() as folder, ExitStack() as stack:
        cluster = await asyncio.to_thread(stack.enter_context, sign_in_cluster(Path(folder)))
        async with asyncio.timeout(STEP_S):
            await _play(driver, cluster, folder)


async def _play(driver: Driver, cluster: Cluster, folder: str) -> None:
    async def do(device: str, action: str, **step: Any) -> Any:
        result = await driver.do({"do": action, "as": device, **step})
        check({"do": action, **step}, result)
        return result.get("ok")

    async def start(device: str) -> Any:
        options = {"keep": f"{folder}/{device}", "patienceMs": 60_000}
        gateways = [f"{driver.scheme}127.0.0.1:{cluster.ports[0]}"]
        return (await do(device, "open", user="", gateways=gateways, options=options))["user"]

    async def sign_in(device: str, switch: bool = False, **expected: Any) -> None:
        fields = {"provider": "steam", "token": "fake-steam:1", "switch": switch}
        await do(device, "sign_in", method="account.connect", fields=fields, **expected)

    async def earn(device: str, gold: int) -> None:
        await do(device, "call", method="game.earn")
        await do(device, "told", count=1, gives=[{"fields": {"gold": gold}}])

    ann = await start("laptop")
    await do("laptop", "join", room="hall")
    await earn("laptop", 1)
    await sign_in("laptop", gives={"user": ann})
    await earn("laptop", 2)

    await start("phone")
    await do("phone", "join", room="hall")
    await earn("phone", 1)
    await sign_in("phone", fails={"code": "has_progress"})
    await sign_in("phone", switch=True, gives={"user": ann})
    await do("phone", "call", method="account.show", gives={"providers": ["steam"]})
    await do("phone", "shared", gives={"gold": 2})
    await earn("phone", 3)
    while await do("laptop", "who", room="hall") != [ann]:  # until the guest's logout has arrived
        await asyncio.sleep(0.05)
    await do("phone", "join", room="hall")
    await do("phone", "send", room="hall", text="hi")
    await do("phone", "read", room="hall", count=1, gives=[{"sender": ann}])
    await do("phone", "close")
    assert await start("phone") == ann
    for device in ("laptop", "phone"):
        await do(device, "close")

    await asyncio.to_thread(cluster.ask, "user", "ban", ann, "--for", "1h")
    guest = await start("tablet")
    await sign_in("tablet", fails={"code": "banned"})
    assert await start("tablet") == guest
    await do("tablet", "close")
