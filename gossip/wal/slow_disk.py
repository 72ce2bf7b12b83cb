"""Decides whether the disk of the write-ahead log is so slow that players notice it. No I/O."""

from __future__ import annotations

from collections import deque
from typing import Final

NOTICEABLE_S: Final = 0.1
"""Only writes that take at least this long count."""
WINDOW_S: Final = 60.0
SLOW_FROM_S: Final = 5.0
"""The disk is slow once such writes have taken this much of the window."""
SLOW_UNTIL_S: Final = 1.0
"""It stays slow down to this, so that the alert does not flap."""


class SlowDisk:
    """Time in which the process has waited for a CPU core does not count against the disk."""

    def __init__(self, cpu_wait_s: float) -> None:
        self.is_slow = False
        self._delayed_s = 0.0
        self._cpu_wait_s = cpu_wait_s
        self._delays: deque[tuple[float, float]] = deque()
        """(time, seconds) of the checks in the window that have found a delay."""

    def check(self, delayed_s: float, cpu_wait_s: float, now: float) -> bool:
        """Take the totals of noticeable writes and of waits for a core. Return whether `is_slow` changed."""
        delay_s = (delayed_s - self._delayed_s) - (cpu_wait_s - self._cpu_wait_s)
        self._delayed_s = delayed_s
        self._cpu_wait_s = cpu_wait_s
        if delay_s > 0:
            self._delays.append((now, delay_s))
        while self._delays and now - self._delays[0][0] > WINDOW_S:
            self._delays.popleft()
        was_slow = self.is_slow
        threshold_s = SLOW_UNTIL_S if was_slow else SLOW_FROM_S
        self.is_slow = sum(seconds for _, seconds in self._delays) >= threshold_s
        return self.is_slow != was_slow
