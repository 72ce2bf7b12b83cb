"""Players who pass coins and send room messages while a cluster changes, and account for all of them.

No call may fail, which exposes any error that `connserver.client` does not retry by itself. Nothing may be
lost, duplicated or reordered.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from connserver.client import Client, RoomMessage
from connserver.protocol.ids import format_oid, named_id
from tests.support.cluster import wait_for

PLAYERS = 8
ROOMS = ("park", "lobby")
"""They are in different groups if a cluster has two."""
END = -1
"""The number of the last message in a room."""
SERVED_S = 60.0
MANIFEST = 'name = "bank"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
BANK = """
from connserver import Context, Object, Plugin, Ref, Reply, Result

plugin = Plugin("bank", version="1")


@plugin.kind("purse")
class Purse(Object):
    coins: list[int] = []
    given: int = 0


@plugin.method("bank.mint")
def mint(ctx: Context, me: Purse, coin: int) -> None:
    me.coins.append(coin)


@plugin.method("bank.show")
def show(ctx: Context, me: Purse) -> dict[str, list[int]]:
    return {"coins": me.coins, "given": [me.given]}


@plugin.method("bank.give")
def give(ctx: Context, me: Purse, coin: int, to: Ref[Purse]) -> Reply:
    me.coins.remove(coin)
    return ctx.call(to, receive, coin=coin, then=received)


@plugin.internal
def receive(ctx: Context, me: Purse, coin: int) -> None:
    me.coins.append(coin)


@plugin.internal
def received(ctx: Context, me: Purse, result: Result) -> Result:
    me.given += 1
    return result
"""


def write_bank(folder: Path) -> Path:
    """Write the plugin that the players need into this folder."""
    folder.mkdir(exist_ok=True)
    (folder / "main.py").write_text(BANK)
    (folder / "plugin.toml").write_text(MANIFEST)
    return folder


class Players:
    """Users who keep giving away all their coins. In each room, one user sends and another one listens.

    `pause_s` is the delay between two calls of a user.
    """

    def __init__(self, addresses: Sequence[str], pause_s: float) -> None:
        self.given = [0] * PLAYERS
        self.said = dict.fromkeys(ROOMS, 0)
        self._addresses = addresses
        self._pause_s = pause_s
        self._coins = {number: [number] for number in range(PLAYERS)}
        self._is_over = threading.Event()
        self._playing: Future[None] = Future()

    def _client(self, user: str) -> Client:
        return Client(*self._addresses, user=user)

    @contextlib.contextmanager
    def playing(self) -> Iterator[None]:
        """Run the players in a thread, and check the totals at the end. Re-raises any client's error."""
        with ThreadPoolExecutor(1) as pool:
            self._playing = pool.submit(lambda: asyncio.run(self._play()))
            try:
                self.wait_until_served()
                yield
            finally:
                self._is_over.set()
            self._playing.result()
        self.check()

    def wait_until_served(self) -> None:
        """Wait until every player has been served again."""
        before = [*self.given, *self.said.values()]

        def served() -> bool:
            if self._playing.done():
                self._playing.result()
            return all(now > old for now, old in zip([*self.given, *self.said.values()], before, strict=True))

        wait_for("calls of all players", served, SERVED_S)

    async def _play(self) -> None:
        begun = asyncio.Barrier(PLAYERS + 2 * len(ROOMS))
        async with asyncio.TaskGroup() as tasks:
            for number in range(PLAYERS):
                tasks.create_task(self._give(number, begun))
            for room in ROOMS:
                tasks.create_task(self._speak(room, begun))
                tasks.create_task(self._listen(room, begun))

    async def _give(self, number: int, begun: asyncio.Barrier) -> None:
        dice = random.Random(number)
        async with self._client(f"user{number}") as me:
            await me.call("bank.mint", coin=number)
            await begun.wait()
            while not self._is_over.is_set():
                if self._coins[number]:
                    coin, to = self._coins[number].pop(), dice.randrange(PLAYERS)
                    await me.call("bank.give", coin=coin, to=format_oid(named_id("user", f"user{to}")))
                    self._coins[to].append(coin)
                    self.given[number] += 1
                await asyncio.sleep(self._pause_s)

    async def _speak(self, name: str, begun: asyncio.Barrier) -> None:
        async with self._client(f"speaker in {name}") as me:
            room = await me.join(name)
            await begun.wait()
            while not self._is_over.is_set():
                await room.send(number=self.said[name])
                self.said[name] += 1
                await asyncio.sleep(self._pause_s)
            await room.send(number=END)

    async def _listen(self, name: str, begun: asyncio.Barrier) -> None:
        async with self._client(f"listener in {name}") as me:
            room = await me.join(name)
            await begun.wait()
            heard = 0
            async for event in room.events():
                assert isinstance(event, RoomMessage), event
                if event.fields["number"] == END:
                    break
                assert event.fields["number"] == heard, event
                heard += 1
            assert heard == self.said[name]

    def check(self) -> None:
        """Check that each player holds the coins received, and gave each coin away only once."""
        asyncio.run(self._check())

    async def _check(self) -> None:
        for number in range(PLAYERS):
            async with self._client(f"user{number}") as me:
                shown = await me.call("bank.show")
            assert sorted(shown["coins"]) == sorted(self._coins[number]), number
            assert shown["given"] == [self.given[number]], number
