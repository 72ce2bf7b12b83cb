"""`PolledCommand`: an admin command that can outlast its request; see `StillChecking`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from connserver.cluster.admin_api.plugins import STILL_CHECKING
from connserver.cluster.messages import AdminReply, AdminRequest
from connserver.errors import PluginLoadError, PluginsChanged, StillChecking

REPORT_INTERVAL_S = 1.0
ABANDONED_AFTER_S = 5.0

ABANDONED: Final = "the command has stopped waiting for its check"


class PolledCommand:
    """Answers each request with the progress, if there is any, until the last one gets the result."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, message: AdminRequest, reply: Callable[[AdminReply], None]
    ) -> None:
        self.message = message
        self.started_at = loop.time()
        self.progress = ""
        self._cancellation: asyncio.Future[PluginLoadError | PluginsChanged] = loop.create_future()
        self._accepts_requests = True
        self._reply = reply
        self._is_awaited = asyncio.Event()
        self._is_awaited.set()
        self._reporter = loop.create_task(self._report_progress())

    def resume(self, message: AdminRequest) -> bool:
        """Take over a request if it repeats the one that has had the last progress."""
        is_same = (message.command, message.arguments) == (self.message.command, self.message.arguments)
        if not is_same or self._is_awaited.is_set() or not self._accepts_requests:
            return False
        self.message = message
        self._is_awaited.set()
        return True

    def cancel(self, error: PluginLoadError | PluginsChanged) -> None:
        """Make `report` and `unless_cancelled` raise this error."""
        if not self._cancellation.done():
            self._cancellation.set_result(error)

    def abandon(self, error: PluginLoadError | PluginsChanged) -> None:
        """Cancel the command, and wait for no further request."""
        self._accepts_requests = False
        self.cancel(error)

    def report(self, progress: str) -> None:
        """Set the progress, or raise if the command is cancelled."""
        self._raise_if_cancelled()
        self.progress = progress

    async def unless_cancelled[T](self, work: Awaitable[T]) -> T:
        """Await a thread, but leave it behind if the command is cancelled: a migration can hang in it."""
        task = asyncio.ensure_future(work)
        outcomes: list[asyncio.Future[Any]] = [task, self._cancellation]
        await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        if not task.done():
            task.cancel()
            self._raise_if_cancelled()
        return task.result()

    def _raise_if_cancelled(self) -> None:
        if self._cancellation.done():
            raise self._cancellation.result()

    async def _report_progress(self) -> None:
        while await self._wait_for_request():
            await asyncio.sleep(REPORT_INTERVAL_S)
            if self.progress:
                self._is_awaited.clear()
                progress = StillChecking(STILL_CHECKING + self.progress)
                self._reply(AdminReply.failure(self.message.number, progress))

    async def _wait_for_request(self) -> bool:
        if not self._is_awaited.is_set() and self._accepts_requests:
            try:
                async with asyncio.timeout(ABANDONED_AFTER_S):
                    await self._is_awaited.wait()
            except TimeoutError:
                self.abandon(PluginLoadError(ABANDONED))
        return self._is_awaited.is_set()

    async def finish(self) -> AdminRequest | None:
        """Stop reporting, and return the request that awaits the result, unless the operator has left."""
        self.close()
        return self.message if await self._wait_for_request() else None

    def close(self) -> None:
        """Stop reporting."""
        self._reporter.cancel()
