"""A blocking client for code without asyncio. It runs an asyncio `Client` in a background thread."""

from __future__ import annotations

import asyncio
import copy
import os
import threading
from collections.abc import Coroutine
from types import TracebackType
from typing import Any, Self, TypeVar

from connserver.client.effects import State
from connserver.client.shell import Client
from connserver.client.worlds.sync import SyncWorld
from connserver.protocol.model import Message, Value

T = TypeVar("T")


class SyncClient:
    """A blocking, thread-safe client for code that does not use asyncio, such as the views of a web app.

    Example:

        game = SyncClient("127.0.0.1:9000", "127.0.0.1:9001", user="shop")
        print(game.call("shop.deliver", to="ann", coins=5))

    It takes the same arguments as `Client`, plus `timeout_s`, the time limit for each call. It connects on
    the first call, keeps the connection open, and logs in again if the session ends. Create one instance for
    the whole application; in a web server that forks, each process gets its own connection.
    """

    def __init__(self, *gateways: str, timeout_s: float = 10.0, **options: Any) -> None:
        self._gateways, self._options = gateways, {"login_again": True, **options}
        self._timeout_s = timeout_s
        Client(*gateways, **self._options)  # validate the arguments now, not on the first call
        self._lock = threading.Lock()
        self._pid = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._client: Client | None = None
        self._opening: asyncio.Lock
        self._worlds: dict[str, SyncWorld] = {}

    def call(self, method: str, /, **fields: Value) -> Message:
        """Call a method and return the fields of its result.

        The method runs exactly once, even if connections drop or processes crash in the meantime. Raises the
        same exceptions as `Client.call`, `Unreachable` if no gateway is available, and `TimeoutError` if no
        reply arrives in time. After a timeout, the method may have run or may still run.
        """
        return self._wait(self._call(method, fields), f"{method}: no answer")

    def sign_in(self, method: str, /, **fields: Value) -> Message:
        """Sign in to an account, like `Client.sign_in`. It raises as `call` does."""
        return self._wait(self._sign_in(method, fields), f"{method}: no answer")

    def world(self, name: str, *, chunks: bool = True) -> SyncWorld:
        """Join a world, like `Client.world`. It raises as `call` does."""
        return self._wait(self._world(name, chunks=chunks), f"world {name}: no answer")

    def game_state(self, name: str) -> dict[str, Any]:
        """Return a copy of the shared fields of one of the game's states. It raises as `call` does."""
        return self._wait(self._game_state(name), f"state {name}: no answer")

    def close(self) -> None:
        """Log out and close the connection. The next call reconnects."""
        with self._lock:
            loop, thread, self._loop = self._loop, self._thread, None
        if loop is not None and thread is not None and self._pid == os.getpid():
            asyncio.run_coroutine_threadsafe(self._close_client(), loop).result()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _wait(self, work: Coroutine[Any, Any, T], what: str) -> T:
        future = asyncio.run_coroutine_threadsafe(work, self._running_loop())
        try:
            return future.result(self._timeout_s)
        except TimeoutError:
            if future.done():
                raise
            future.cancel()
            raise TimeoutError(f"{what} within {self._timeout_s:g} s") from None

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None or self._pid != os.getpid():  # threads do not survive a fork
                self._pid, self._client, self._opening = os.getpid(), None, asyncio.Lock()
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(target=self._loop.run_forever, name="connserver", daemon=True)
                self._thread.start()
            return self._loop

    async def _open_client(self) -> Client:
        async with self._opening:
            if self._client is None or self._client.state is State.OVER:
                self._client = await Client(*self._gateways, **self._options).open(self._timeout_s)
            return self._client

    async def _call(self, method: str, fields: Message) -> Message:
        return await (await self._open_client()).call(method, **fields)

    async def _sign_in(self, method: str, fields: Message) -> Message:
        client = await self._open_client()
        result = await client.sign_in(method, **fields)
        self._options["user"] = client.user
        return result

    async def _world(self, name: str, *, chunks: bool) -> SyncWorld:
        world = await (await self._open_client()).world(name, chunks=chunks)
        if name not in self._worlds or self._worlds[name]._world is not world:
            self._worlds[name] = SyncWorld(world, self._wait)
        return self._worlds[name]

    async def _game_state(self, name: str) -> dict[str, Any]:
        shared: dict[str, Any] = (await self._open_client()).game_state(name).shared
        return copy.deepcopy(shared)

    async def _close_client(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            await client.close()
