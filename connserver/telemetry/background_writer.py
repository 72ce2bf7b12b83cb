"""Appends to a log file in a thread, so that a stalled disk does not stop an event loop.

Text waits in a bounded queue. A spool file in memory has a copy of the queue, which the next process of the
same name writes if this one crashes. Some of those lines may then appear twice.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import BinaryIO, Final

WAIT_S: Final = 0.01
"""How long a caller waits for the disk. It waits only once per stall."""
MAX_QUEUED: Final = 2_000
MAX_SPOOL_BYTES: Final = 1 << 20
URGENT_FACTOR: Final = 2
"""Urgent text has this many times the room, so that a flood of prints does not displace an error."""


class MissingLines:
    """Counts lines that are not in the log: `suppressed` by a rate limit, `lost` because writing failed."""

    suppressed = 0
    lost = 0


class BackgroundWriter:
    """Passes text to `append`, which may block or fail. `spool` must be on a file system in memory.

    A handler's time limit can interrupt `write` at any point, so no two of its steps depend on each other.
    """

    def __init__(self, append: Callable[[bytes], object], spool: Path | None = None) -> None:
        self._append = append
        self._queue: deque[bytes] = deque()
        self._waiters: SimpleQueue[threading.Lock] = SimpleQueue()
        """Each lock is released once everything that was queued before it has been written."""
        self._spool: BinaryIO | None = None
        self._spooled_bytes = 0
        self._spool_lock = threading.RLock()
        self._pid = os.getpid()
        if spool is not None:
            with suppress(OSError):
                self._take_over(spool)
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def is_full(self, *, is_urgent: bool = False) -> bool:
        """Whether `write` would drop its text."""
        return len(self._queue) >= MAX_QUEUED * (URGENT_FACTOR if is_urgent else 1)

    def write(self, text: bytes, *, is_urgent: bool = False) -> None:
        """Queue text, or count it as lost.

        Urgent text may explain an exit that follows. For that, and without a spool, this waits up to WAIT_S.
        """
        if os.getpid() != self._pid:  # a process that a plugin has forked lacks the thread
            self._append(text)
        elif self.is_full(is_urgent=is_urgent):
            MissingLines.lost += 1
            self._wait(0)  # in case all earlier calls were interrupted before they woke the thread
        else:
            may_wait = not self._queue and (is_urgent or self._spool is None)
            self._queue.append(text)
            self._add_to_spool(text, MAX_SPOOL_BYTES * (URGENT_FACTOR if is_urgent else 1))
            self._wait(WAIT_S if may_wait else 0)

    def flush(self) -> None:
        """Wait until everything is written, however long the disk takes."""
        if os.getpid() == self._pid:
            self._wait(-1)

    def _wait(self, timeout_s: float) -> None:
        written = threading.Lock()
        written.acquire()
        self._waiters.put(written)
        written.acquire(timeout=timeout_s)

    def _take_over(self, spool: Path) -> None:
        self._spool = spool.open("ab", buffering=0)
        if unwritten := spool.read_bytes():
            self._spooled_bytes = len(unwritten)
            self._queue.append(unwritten)
            self._wait(0)

    def _add_to_spool(self, text: bytes, max_bytes: int) -> None:
        with self._spool_lock, suppress(OSError):
            if self._spool is not None and self._queue and self._spooled_bytes < max_bytes:
                self._spooled_bytes += len(text)
                self._spool.write(text)

    def _run(self) -> None:
        while True:
            written = self._waiters.get()
            self._write_queue()
            written.release()

    def _write_queue(self) -> None:
        texts = self._queue.copy()
        if not texts:
            return
        try:
            self._append(b"".join(texts))
        except Exception:  # logging never ends a process
            MissingLines.lost += len(texts)
        with self._spool_lock, suppress(OSError):
            for _ in texts:
                self._queue.popleft()
            if self._spool is not None and self._spooled_bytes and not self._queue:
                self._spooled_bytes = 0
                self._spool.truncate(0)
