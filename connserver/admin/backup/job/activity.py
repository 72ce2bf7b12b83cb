"""Repeats one part of the backup job in a thread of its own, so that no part waits for another."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from connserver import telemetry
from connserver.errors import ConnServerError
from connserver.util.backoff import Backoff

log = telemetry.get_logger(__name__)


class Activity:
    """Calls `work` with the Unix time at intervals. After a failure, it waits for `retry_s`, if given.

    `error` is why the last run failed, or None. Unless it `is_essential`, that is no failure of the backups.
    """

    def __init__(
        self,
        work: Callable[[float], None],
        interval_s: float,
        retry_s: Backoff | None = None,
        *,
        is_essential: bool = True,
    ) -> None:
        self.error: Exception | None = None
        self._work = work
        self._is_essential = is_essential
        self._interval_s = interval_s
        self._retry_s = retry_s
        self._failures = 0
        self._failed_at = 0.0
        self._started_at: float | None = None
        self._woken = threading.Event()
        self._running = threading.Lock()
        self._thread = threading.Thread(target=self._repeat, name=work.__name__, daemon=True)

    @property
    def running_s(self) -> float:
        """How long the current run has taken, or 0."""
        started_at = self._started_at
        return 0.0 if started_at is None else time.monotonic() - started_at

    def keep_running(self) -> None:
        """Start the thread. If a bug has ended it, raise, so that the supervisor restarts the process."""
        if self._thread.ident is None:
            self._thread.start()
        elif not self._thread.is_alive():
            raise RuntimeError(f"the thread {self._thread.name} has failed; the log has its traceback")

    def wake(self) -> None:
        """Run as soon as possible, even after a failure."""
        self._woken.set()

    def run_once(self, now: float) -> None:
        """Do the work in this thread, unless it is waiting for a retry. Runs never overlap."""
        with self._running:
            self._run(now)

    def _run(self, now: float) -> None:
        if self._is_waiting(now) and not self._woken.is_set():
            return
        self._woken.clear()
        self._started_at = time.monotonic()
        try:
            self._work(now)
        except (ConnServerError, OSError) as error:
            if not self._is_essential:
                log.warning("backup.postponed", reason=str(error))
            elif self._retry_s or not self._failures:  # not every few seconds
                log.warning("backup.failed", reason=str(error))
            self.error = error
            self._failures += 1
            self._failed_at = now
        else:
            self.error = None
            self._failures = 0
        finally:
            self._started_at = None

    def _is_waiting(self, now: float) -> bool:
        if self._retry_s is None or not self._failures:
            return False
        return 0 <= now - self._failed_at < self._retry_s.delay(self._failures)

    def _repeat(self) -> None:
        while True:
            due = time.monotonic() + self._interval_s
            self.run_once(time.time())
            self._woken.wait(max(due - time.monotonic(), self._interval_s / 10))
