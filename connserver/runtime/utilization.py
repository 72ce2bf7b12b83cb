"""Turns a process's busy time into a figure for `status`, and into a steady cause for alerts. No I/O.

*Utilization* is the share of the time in which an event loop does not wait for work. Unlike CPU time, it
includes handlers that block, and waits for the GIL or for a core. At 1, work queues up.
"""

from __future__ import annotations

from collections.abc import Callable
from math import exp
from typing import Final

SMOOTHING_S: Final = 3.0
MAX_SAMPLE_S: Final = 3.0
"""A longer sample counts as this long, so that one stall or breakpoint does not look like lasting load."""
MIN_SAMPLE_S: Final = 0.5
MIN_CHANGE_PERCENT: Final = 2
"""Smaller changes are not reported, so that noise does not make an idle cluster gossip."""

BUSY: Final = 0.7
NO_LONGER_BUSY: Final = 0.55
BUSY_AFTER_S: Final = 12.0
CALM_AFTER_S: Final = 30.0


class Threshold:
    """A comparison with hysteresis.

    It is exceeded once the value has been at least `high` for `rise_s`, and until it has been below `low` for
    `fall_s`. Samples on the other side count against that time instead of resetting it.
    """

    def __init__(self, *, high: float, low: float, rise_s: float, fall_s: float) -> None:
        self.is_exceeded = False
        self._high, self._low = high, low
        self._rise_s, self._fall_s = rise_s, fall_s
        self._crossed_s = 0.0

    def update(self, value: float, elapsed_s: float) -> None:
        """Count a value that has lasted for `elapsed_s`."""
        is_crossed = value < self._low if self.is_exceeded else value >= self._high
        weight_s = min(elapsed_s, MAX_SAMPLE_S)
        if not is_crossed:
            self._crossed_s = max(0.0, self._crossed_s - weight_s)
            return
        self._crossed_s += weight_s
        delay_s = self._fall_s if self.is_exceeded else self._rise_s
        if self._crossed_s >= delay_s:
            self.is_exceeded = not self.is_exceeded
            self._crossed_s = 0.0


class Utilization:
    """The recent utilization of one process. `busy_clock()` advances only while that is busy."""

    def __init__(self, busy_clock: Callable[[], float], now: float) -> None:
        self.share = 0.0
        self.percent = 0
        self._busy_clock = busy_clock
        self._busy_s = busy_clock()
        self._sampled_at = now
        self._busy = Threshold(high=BUSY, low=NO_LONGER_BUSY, rise_s=BUSY_AFTER_S, fall_s=CALM_AFTER_S)

    @property
    def is_busy(self) -> bool:
        """Whether the process has too little headroom."""
        return self._busy.is_exceeded

    def sample(self, now: float, known_busy_s: float = 0.0) -> float:
        """Measure the time since the last sample, and return its length, or 0 if it is too short.

        `known_busy_s` is a lower bound, for a clock that misses blocking calls.
        """
        elapsed_s = now - self._sampled_at
        if elapsed_s < MIN_SAMPLE_S:
            return 0.0
        busy_s = self._busy_clock()
        share = min(1.0, max(busy_s - self._busy_s, known_busy_s) / elapsed_s)
        self._busy_s = busy_s
        self._sampled_at = now
        self.share = share + (self.share - share) * exp(-min(elapsed_s, MAX_SAMPLE_S) / SMOOTHING_S)
        percent = round(100 * self.share)
        if percent in (0, 100) or abs(percent - self.percent) >= MIN_CHANGE_PERCENT:
            self.percent = percent
        self._busy.update(self.share, elapsed_s)
        return elapsed_s
