"""Detects hung workers, whose progress counter has not changed for too long. No I/O.

A worker increments the counter in shared memory, so a delayed message cannot cause a false alarm. If the
check itself is late, because this process or the whole machine was blocked, the timeout starts over.
"""

from __future__ import annotations

from math import inf

from msgspec import Struct

HANG_TIMEOUT_S = 2.0
"""The timeout for a worker with a grant. An idle loop runs twice a second, and callbacks have a time
limit."""
CHECK_INTERVAL_S = 0.25
LATE_S = 1.0
"""A check that comes this long after the previous one proves nothing about the workers."""
PAUSE_S = 5.0
"""A gap between checks from which a pause of the machine can make a worker's own watchdog end the worker."""


class _Watched(Struct):
    pid: int
    progress: int
    since: float


class HangDetection:
    """Call `check` every CHECK_INTERVAL_S."""

    def __init__(self, now: float, hang_s: float = HANG_TIMEOUT_S) -> None:
        self._hang_s = hang_s
        self._watched: dict[int, _Watched] = {}
        self._checked_at = now
        self._resumed_at = -inf

    def follows_pause(self, now: float) -> bool:
        """Whether the machine has only just continued after a long pause."""
        return now - self._checked_at > PAUSE_S or now - self._resumed_at < LATE_S

    def check(self, progress: dict[int, tuple[int, int]], now: float) -> list[tuple[int, int]]:
        """Takes (pid, counter) of each watched worker, by group. Returns (group, pid) of those that hang."""
        is_late = now - self._checked_at > LATE_S
        if now - self._checked_at > PAUSE_S:
            self._resumed_at = now
        self._checked_at = now
        hanging = []
        for group in self._watched.keys() - progress.keys():
            del self._watched[group]
        for group, (pid, counter) in progress.items():
            known = self._watched.get(group)
            if known is None or is_late or (known.pid, known.progress) != (pid, counter):
                self._watched[group] = _Watched(pid, counter, now)
            elif now - known.since >= self._hang_s:
                hanging.append((group, pid))
                known.since = now
        return hanging
