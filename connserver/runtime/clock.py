"""The clock of workers and gateways: Unix time that does not jump when the system clock is set.

A step of one hour would fire the next hour's timers at once, or delay all timers by an hour. Instead, this
clock slews gradually towards the system clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

MAX_SLEW_RATE: Final = 0.05
"""The maximum slew rate, as a fraction of real time."""


class SteadyClock:
    """A callable that returns Unix time in seconds and never goes backwards.

    `wall` is the system clock, and `steady` a monotonic clock.
    """

    def __init__(
        self, wall: Callable[[], float] = time.time, steady: Callable[[], float] = time.monotonic
    ) -> None:
        self._wall = wall
        self._steady = steady
        self._last_call = steady()
        self._offset = wall() - self._last_call

    def __call__(self) -> float:
        steady = self._steady()
        limit = MAX_SLEW_RATE * (steady - self._last_call)
        difference = self._wall() - steady - self._offset
        self._offset += min(max(difference, -limit), limit)
        self._last_call = steady
        return steady + self._offset
