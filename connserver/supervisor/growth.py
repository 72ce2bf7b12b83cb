"""Estimates how fast a size grows, and when it will reach a limit. Pure."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

WARNING_DAYS: Final = 7
"""A warning begins with fewer days left, and ends with twice as many."""
PERIOD_HOURS: Final = 24
MIN_PERIOD_HOURS: Final = 3


class Growth(Struct):
    """`sizes` has the lowest size of each recent hour in which the cluster ran, so temporary files do not
    count. The last one belongs to `hour`, and is still changing."""

    sizes: list[int] = []
    hour: int = 0
    is_warning: bool = False

    def add(self, size: int, now: float) -> None:
        """Record a measurement at a Unix time."""
        if self.sizes and self.hour == now // 3_600:
            self.sizes[-1] = min(self.sizes[-1], size)
        else:
            self.sizes, self.hour = [*self.sizes[-2 * PERIOD_HOURS - 1 :], size], int(now // 3_600)

    @property
    def per_day(self) -> int:
        """The lower growth of the last two days, so that a single step, such as a restore, does not count.

        The two periods are shorter at first.
        """
        hours = len(self.sizes) // 2 - 1
        if hours < MIN_PERIOD_HOURS:
            return 0
        last, middle, first = self.sizes[-2::-hours]
        return max(0, min(last - middle, middle - first)) * 24 // hours

    def forecast(self, room: float | None) -> float | None:
        """Return the days until `room` more bytes are used, or None for never, and update `is_warning`."""
        days = round(max(0, room) / self.per_day, 1) if room is not None and self.per_day else None
        self.is_warning = days is not None and days < WARNING_DAYS * (2 if self.is_warning else 1)
        return days
