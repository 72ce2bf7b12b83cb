"""Exponential backoff."""

from __future__ import annotations

from typing import NamedTuple


class Backoff(NamedTuple):
    """The first and the longest delay, in any unit. The caller counts its attempts."""

    first: float
    longest: float

    def delay(self, attempt: int) -> float:
        """The delay of this attempt, counted from 1."""
        return min(self.first * 2.0 ** min(attempt - 1, 64), self.longest)
