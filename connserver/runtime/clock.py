"""The clock of workers and gateways: Unix time that does not jump when the system clock is set.

A jump would run the timers of the next hour at once, or delay all of them by an hour. So this clock
approaches the system clock slowly after a change.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

CATCH_UP: Final = 0.05
"""This clock runs at most by this share faster or slower than the true time."""


class SteadyClock:
    """A call returns Unix seconds, and never less than the call before.

    `wall()`: Unix seconds, can jump; `steady()`: seconds since any moment, never jumps.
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
        limit = CATCH_UP * (steady - self._last_call)
        difference = self._wall() - steady - self._offset
        self._offset += min(max(difference, -limit), limit)
        self._last_call = steady
        return steady + self._offset
