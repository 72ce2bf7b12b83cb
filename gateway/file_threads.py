"""Runs the blocking work of `connserver.runtime.web_files` in threads, so that the event loop never waits for
a disk.

Downloads cannot crowd out game traffic: they take turns, and only MAX_READS chunks are in flight at a time,
which bounds what one loop iteration encrypts and writes. Large files are hashed and compressed in a thread of
their own. Other requests do not wait for it, and clients that ask for the same file share its result.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeAlias

from connserver.runtime.web_files.site import FileRequest, FileResponse
from connserver.runtime.web_files.variants import SlowWork

THREADS: Final = 2
MAX_READS: Final = 4

Responder: TypeAlias = Callable[[FileRequest], FileResponse | None]
OnResponse: TypeAlias = Callable[[Future[FileResponse | None]], None]
OnChunk: TypeAlias = Callable[[Future[bytes]], None]


class FileThreads:
    """The threads of a gateway that read files; they start at first use. Callbacks run in the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._quick = ThreadPoolExecutor(THREADS, "files")
        self._slow = ThreadPoolExecutor(1, "large-files")
        self._waiting: deque[tuple[Iterator[bytes], OnChunk]] = deque()
        self._reads = 0
        self._is_closed = False

    def close(self) -> None:
        """Drop the work that has not started. No callback runs afterwards."""
        self._is_closed = True
        for executor in (self._quick, self._slow):
            executor.shutdown(wait=False, cancel_futures=True)

    def answer(self, responder: Responder, request: FileRequest, then: OnResponse) -> None:
        """Compute the response to a request."""

        def tried(done: Future[FileResponse | None]) -> None:
            if isinstance(done.exception(), SlowWork):
                self._run(self._slow, lambda: responder(request), then)
            else:
                then(done)

        self._run(self._quick, lambda: responder(replace(request, may_wait=False)), tried)

    def read(self, chunks: Iterator[bytes], then: OnChunk) -> None:
        """Read the next chunk of a download, after those that other downloads are waiting for."""
        self._waiting.append((chunks, then))
        if self._reads < MAX_READS:
            self._start_read()

    def _start_read(self) -> None:
        chunks, then = self._waiting.popleft()

        def finished(done: Future[bytes]) -> None:
            self._reads -= 1
            if self._waiting:
                self._start_read()
            then(done)

        self._reads += 1
        self._run(self._quick, chunks.__next__, finished)

    def _run[T](
        self, executor: ThreadPoolExecutor, work: Callable[[], T], then: Callable[[Future[T]], None]
    ) -> None:
        def deliver(done: Future[T]) -> None:
            if not self._is_closed:
                then(done)

        def hand_over(done: Future[T]) -> None:
            with suppress(RuntimeError):  # the loop was closed while the thread worked
                self._loop.call_soon_threadsafe(deliver, done)

        if not self._is_closed:
            executor.submit(work).add_done_callback(hand_over)
