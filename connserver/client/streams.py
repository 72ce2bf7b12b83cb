"""Bounded event queues between the client and the application.

Numbered events are delivered once and in order, or reported as missing. If the application falls behind, the
oldest events are dropped and reported as missing too. Volatile values are not queued but coalesced: only the
latest of each is kept.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar, cast

from connserver.client.events import Change, Loss, RoomChange

E = TypeVar("E")


class Stream(Generic[E]):
    """An async iterator of events, for one reader at a time.

    `most` is the queue's capacity. `gap(first, last, cause)` builds the event that reports a missing range.
    `last` is the highest number that has been queued or reported as missing.
    """

    def __init__(self, most: int, gap: Callable[[int, int, Loss], E], last: int = 0) -> None:
        self.last = last
        self._capacity = most
        self._make_gap = gap
        self._queue: deque[tuple[E, int, int]] = deque()
        self._dropped: tuple[int, int] | None = None
        self._changed: RoomChange | None = None
        self._changes: dict[tuple[str, str], Change] = {}
        self._end: BaseException | None = None
        self._reader: asyncio.Future[None] | None = None

    def number(self, number: int, event: E) -> None:
        """Queue a numbered event unless it is a duplicate, first reporting any gap before it."""
        if number > self.last:
            self.skip(0, number - 1, Loss.SKIPPED)
            self.last = number
            self.put(event, number, number)

    def skip(self, first: int, last: int, cause: Loss) -> None:
        """Report the events `first` to `last` as missing, except those already queued."""
        first = max(first, self.last + 1)
        if first <= last:
            self.last = last
            self.put(self._make_gap(first, last, cause), first, last)

    def put(self, event: E, first: int = 0, last: int = 0) -> None:
        """Queue an event. `first` to `last` are the numbers that it covers, to report if it is dropped."""
        if isinstance(event, RoomChange):
            self._changes |= {(change.sender, change.key): change for change in event.changes}
            self._changed = event
        else:
            self._queue.append((event, first, last))
            if len(self._queue) > self._capacity:
                _, first, last = self._queue.popleft()
                if last:
                    self._dropped = self._dropped[0] if self._dropped else first, last
        self._wake()

    def end(self, error: BaseException | None) -> None:
        """End the stream. Once the queue is drained, iteration stops, or raises `error`."""
        self._end = self._end or error or StopAsyncIteration()
        self._wake()

    def _wake(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    def __aiter__(self) -> Stream[E]:
        return self

    async def __anext__(self) -> E:
        while True:
            event = self.take()
            if event is not None:
                return event
            if self._end is not None:
                raise self._end
            if self._reader is not None:
                raise RuntimeError("another task is already reading these events")
            self._reader = asyncio.get_running_loop().create_future()
            try:
                await self._reader
            finally:
                self._reader = None

    def take(self) -> E | None:
        """Return the next event, or None if there is none yet. Coalesced volatile changes come last."""
        if self._dropped is not None:
            (first, last), self._dropped = self._dropped, None
            return self._make_gap(first, last, Loss.OVERFLOW)
        if self._queue:
            return self._queue.popleft()[0]
        if self._changed is None:
            return None
        changed, self._changed = self._changed, None
        changes = tuple(self._changes.values())
        self._changes = {}
        return cast(E, RoomChange(changed.room, changed.time, changes))
