"""The thread on which a worker generates chunks, and its replacement if a game's function hangs."""

from __future__ import annotations

import ctypes
import sys
import traceback
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import Lock, Thread, current_thread
from time import monotonic
from types import TracebackType
from typing import Final

TIME_LIMIT_S: Final = 5.0
MAX_POLL_GAP_S: Final = 1.0
"""Time beyond this between two polls does not count against a job, because the process has stalled."""

MAX_STUCK_THREADS: Final = 4
"""A thread that is blocked in a system call cannot be ended. No others are started beyond this number."""

SWITCH_INTERVAL_S: Final = 0.0002
"""The event loop waits this long for the GIL after each system call. Python's default would stall it."""
_USUAL_SWITCH_INTERVAL_S: Final = sys.getswitchinterval()


class GeneratorThread[Job, Result]:
    """Runs a function for one job after the other. The thread exists only while there are jobs."""

    def __init__(self, function: Callable[[Job], Result]) -> None:
        self._function = function
        self._lock = Lock()
        self._thread: Thread | None = None
        self._stuck: dict[Job, Thread] = {}
        self._queue: deque[Job] = deque()
        self._running: tuple[Job, float] | None = None
        self._polled_at = monotonic()
        self._results: dict[Job, Result | BaseException] = {}

    @property
    def is_busy(self) -> bool:
        """Whether `poll` has anything to do."""
        return self._thread is not None or bool(self._queue or self._results)

    def assign(self, jobs: Iterable[Job]) -> None:
        """Replace the waiting jobs, except those that are running or whose results have not been taken."""
        with self._lock:
            begun = {*self._results, *self._stuck, *(self._running or ())[:1]}
            self._queue = deque(job for job in jobs if job not in begun)

    def poll(self) -> dict[Job, Result | BaseException]:
        """Start or replace the thread if necessary, and take the results."""
        with self._lock:
            now = monotonic()
            if self._running is not None:
                job, started = self._running
                stalled_s = now - max(started, self._polled_at) - MAX_POLL_GAP_S
                self._running = job, started + max(stalled_s, 0.0)
            self._polled_at = now
            if self._running is not None and now - self._running[1] > TIME_LIMIT_S:
                job = self._running[0]
                error = TimeoutError(f"it was interrupted after {TIME_LIMIT_S:g} s")
                self._results[job] = error.with_traceback(self._abandon())
        with self._lock:
            self._stuck = {job: thread for job, thread in self._stuck.items() if thread.is_alive()}
            if self._queue and self._thread is None and len(self._stuck) < MAX_STUCK_THREADS:
                thread = Thread(target=self._run, args=[self._lock], name="generator", daemon=True)
                with suppress(RuntimeError):  # its stack does not fit in memory; the next poll tries again
                    thread.start()
                    self._thread = thread
                    sys.setswitchinterval(SWITCH_INTERVAL_S)
            results, self._results = self._results, {}
        return results

    def cancel(self) -> None:
        """Drop all jobs and results, and give the next jobs a new thread."""
        with self._lock:
            self._abandon()
            self._queue = deque()
            self._results = {}
            self._stuck = {}

    def _abandon(self) -> TracebackType | None:
        """Raise SystemExit in the running function, and return where it was."""
        thread = self._thread
        stack = None
        if thread is not None and thread.ident is not None and self._running is not None:
            for frame, line in traceback.walk_stack(sys._current_frames().get(thread.ident)):
                stack = TracebackType(stack, frame, frame.f_lasti, line or frame.f_code.co_firstlineno)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(
                ctypes.c_ulong(thread.ident), ctypes.py_object(SystemExit)
            )
            self._stuck[self._running[0]] = thread
            self._lock = Lock()  # the exception may arrive just as the thread has acquired the former one
        self._retire()
        return stack

    def _retire(self) -> None:
        self._thread = self._running = None
        sys.setswitchinterval(_USUAL_SWITCH_INTERVAL_S)

    def _run(self, lock: Lock) -> None:
        finished: dict[Job, Result | BaseException] = {}
        while True:
            with lock:
                if self._thread is not current_thread():
                    return
                self._results |= finished
                if not self._queue:
                    self._retire()
                    return
                job = self._queue.popleft()
                self._running = job, monotonic()
            try:
                finished = {job: self._function(job)}
            except BaseException as error:  # including SystemExit, which would leave the job without a result
                finished = {job: error}
