"""Runs a `SyncClient`'s asyncio `Client` in a background thread, and hands its results to other threads.

Only that thread touches the client, and it never waits for the application. A game loop that stalls
therefore keeps its session, and no messages pile up: state is copied when the loop asks for it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, cast

from connserver.client.effects import State
from connserver.client.events import TurnedAway
from connserver.client.pending import Pending
from connserver.client.shell import Client
from connserver.errors import Refused, SessionClosed
from connserver.limits import CLIENT_EVENTS

T = TypeVar("T")
Callback = Callable[[], object]
Wait = Callable[[Coroutine[Any, Any, Any], str], Any]
"""Runs a coroutine in the client's thread, and returns its result. The string describes a timeout."""

_log = logging.getLogger("connserver.client")


class Bridge:
    """The thread and its current `client`, which `connect` replaces after it has ended."""

    def __init__(
        self, gateways: tuple[str, ...], options: dict[str, Any], timeout_s: float, game_loop: bool
    ) -> None:
        self.options, self.game_loop = options, game_loop
        self.watchers: list[Callback] = []
        """Called in each `update`."""
        self._gateways, self._timeout_s = gateways, timeout_s
        self.client = self._new_client()  # validates the arguments now, not on the first call
        self._lock = threading.Lock()
        """Guards the replacement of `client`, `_loop`, `_thread` and `_opening`."""
        self._pid = 0
        """The process that has started the thread, which reveals a fork; 0 before the first request."""
        self._is_unused = True
        """True until the first login is started."""
        self._loop: asyncio.AbstractEventLoop | None = None
        """None before the first request and after `close`. `_submit` then starts a new thread."""
        self._thread: threading.Thread | None = None
        self._opening: asyncio.Lock
        """Held during a login. `_submit` creates one for each event loop."""
        self._values: dict[Hashable, object] = {}
        """What `read` returns until the next `update`."""
        self._readers: dict[Hashable, Callback] = {}
        """The functions behind the values that the current frame has read."""
        self._notices: deque[Callback] = deque(maxlen=CLIENT_EVENTS)
        """Calls of `on_state` and the like, queued for `update`. The oldest are dropped on overflow."""
        self._completions: deque[Callback] = deque()
        """Delivers the results of `start`. Unlike notices, none is dropped."""
        self._due: deque[Callback] = deque()
        """The notices and completions that the current `update` has taken, and has yet to run."""
        self._first_error: Exception | None = None
        """The first exception of this frame's callbacks, which `update` raises at its end."""

    # --- in the application's threads ---

    def run(self, function: Callable[[], T]) -> T:
        """Call a function that does not wait for the network in the client's thread."""

        async def call() -> T:
            return function()

        if threading.current_thread() is self._thread:
            return function()
        return self._result(self._submit(call), "the client's thread has not responded")

    def wait(self, name: str, request: Callable[[], Awaitable[T]]) -> T:
        """Make a request and wait for its result. During maintenance, fail as a new login would."""

        def unless_turned_away() -> Awaitable[T]:
            if (refusal := self.client.turned_away) and self.client.state is not State.OVER:
                wait_s = max(0.0, self.client._machine.deadline - self.client._now())
                raise Refused(refusal.code, refusal.reason, retry_after_ms=round(wait_s * 1000))
            return request()

        if threading.current_thread() is self._thread:
            raise RuntimeError(f"{name} cannot wait in a callback of the client's thread; use another thread")
        return self._result(self._submit(unless_turned_away), f"{name}: no answer")

    def start(self, name: str, request: Callable[[], Awaitable[T]]) -> Pending[T]:
        """Make a request whose result `update` delivers."""
        self.require_game_loop(f"starting {name}")
        future = self._submit(request)
        pending = Pending(name, future)
        future.add_done_callback(
            lambda _: self._completions.append(partial(pending._complete, self.call_back))
        )
        return pending

    def read(self, key: Hashable, reader: Callable[[], T]) -> T:
        """Like `run`, but a game loop gets the same value for a key until the next `update`."""
        if not self.game_loop:
            return self.run(reader)
        values = self._values
        if key not in values:
            values[key] = self.run(reader)
        self._readers[key] = reader
        return cast(T, values[key])

    def update(self) -> None:
        """Refresh the values that the previous frame has read, and run the callbacks."""
        self.require_game_loop("`update`")
        readers, self._readers = self._readers, {}

        def take_frame() -> dict[Hashable, object]:
            # In one step, so that no callback is ahead of the state that it reads.
            for queue in (self._notices, self._completions):
                while queue:
                    self._due.append(queue.popleft())
            return {key: reader() for key, reader in readers.items()}

        self._values = self.run(take_frame)
        for watcher in list(self.watchers):
            watcher()
        while self._due:
            self.call_back(self._due.popleft())
        error, self._first_error = self._first_error, None
        if error is not None:
            raise error

    def call_back(self, callback: Callback) -> None:
        """Run a callback in `update`, so that one that fails in every frame cannot starve the others."""
        try:
            callback()
        except Exception as error:
            if self._first_error is None:
                self._first_error = error
            else:
                _log.exception("another callback of this frame has failed")

    def require_game_loop(self, what: str) -> None:
        if not self.game_loop:
            raise RuntimeError(f"{what} needs SyncClient(…, game_loop=True), and an `update` in every frame")

    def close(self) -> None:
        """Close the client, fail its requests and end the thread."""
        if threading.current_thread() is self._thread:  # in `on_state`; a thread cannot wait for its own end
            threading.Thread(target=self.close, name="connserver-close").start()
            return
        with self._lock:
            loop = self._loop
            thread = self._thread
            client = self.client
            self._loop = None
        if loop is not None and thread is not None and self._pid == os.getpid():
            asyncio.run_coroutine_threadsafe(self._close(client), loop).result()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()

    def _submit(self, request: Callable[[], Awaitable[T]]) -> Future[T]:
        with self._lock:
            if self._loop is None or self._pid != os.getpid():  # threads do not survive a fork
                self.client = self._new_client()
                self._pid = os.getpid()
                self._opening = asyncio.Lock()
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(target=self._loop.run_forever, name="connserver", daemon=True)
                self._thread.start()
            return asyncio.run_coroutine_threadsafe(_awaited(request), self._loop)

    def _result(self, future: Future[T], problem: str) -> T:
        """Wait for a request, or cancel it and raise TimeoutError. Waiting in line does not count."""
        wait_s = self._timeout_s
        while True:
            with suppress(TimeoutError):
                return future.result(wait_s)
            if future.done():  # the request itself may have raised the TimeoutError
                return future.result()
            loop = self._loop
            wait_s = self.client._machine.extra_time_s(self._timeout_s, loop.time()) if loop else 0
            if not wait_s and future.cancel():
                refusal = self.client.turned_away
                cause = f"; the game has turned the client away: {refusal.reason}" if refusal else ""
                raise TimeoutError(f"{problem} within {self._timeout_s:g} s{cause}")

    def ensure_session(self) -> None:
        """Log in before a read. A game loop only starts its first login, and does not wait for it."""
        if self.game_loop and self._is_unused:
            self._is_unused = False
            self.start("login", self.connect)
        elif not self.game_loop and threading.current_thread() is not self._thread:
            self._result(self._submit(self.connect), "login: no answer")

    def _new_client(self) -> Client:
        callbacks: dict[str, Any] = {"on_state": self._on_state, "on_turned_away": self._on_turned_away}
        if self.options.get("on_waiting") is not None:
            callbacks["on_waiting"] = partial(self._notify, "on_waiting")
        if self.game_loop and callable(token := self.options.get("token")):
            callbacks["token"] = partial(_fetch_token, token)
        return Client(*self._gateways, **(self.options | callbacks))

    # --- in the client's thread ---

    async def connect(self) -> Client:
        """Return the client, once it has logged in. The lock keeps the waiting requests in order."""
        with self._lock:  # after a `close`, another request may have started a new thread, with a new lock
            if self._thread is not threading.current_thread():
                raise SessionClosed("the client was closed")
            opening, self._is_unused = self._opening, False
        async with opening:
            with self._lock:  # or `close` could miss the new client
                if self.client.state is State.OVER and self._loop is asyncio.get_running_loop():
                    self.client = self._new_client()
                client = self.client
                if client.state is State.OVER or self._thread is not threading.current_thread():
                    raise SessionClosed("the client was closed")
            return await client.open(self._timeout_s) if client.state is State.NEW else client

    async def _close(self, client: Client) -> None:
        await client.close()
        if requests := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(requests, timeout=self._timeout_s)

    def _on_state(self, state: State) -> None:
        self._notify("on_state", state)

    def _on_turned_away(self, refusal: TurnedAway) -> None:
        self._notify("on_turned_away", refusal)

    def _notify(self, option: str, value: object) -> None:
        if (callback := self.options.get(option)) is None:
            return
        if self.game_loop:
            self._notices.append(partial(callback, value))
        else:
            callback(value)


class ExternalLoop(Bridge):
    """The bridge of a `SyncWorld` that a program builds on an event loop of its own. It has no game loop."""

    def __init__(self, wait: Wait) -> None:
        self.game_loop, self._wait = False, wait

    def run(self, function: Callable[[], T]) -> T:
        async def call() -> T:
            return function()

        return self.wait("the client's thread", call)

    def wait(self, name: str, request: Callable[[], Awaitable[T]]) -> T:
        return cast(T, self._wait(_awaited(request), f"{name}: no answer"))


async def _awaited[T](request: Callable[[], Awaitable[T]]) -> T:
    return await request()


async def _fetch_token(fetch: Callable[[], str | Awaitable[str]]) -> str:
    """Call the application's function in another thread, because every frame waits for the client's."""
    token = await asyncio.to_thread(fetch)
    return await token if isinstance(token, Awaitable) else token
