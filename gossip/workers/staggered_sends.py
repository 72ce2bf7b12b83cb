"""Spreads periodic messages to the workers evenly over their period. No I/O.

If sixty-four workers woke at the same moment, they would take the CPU cores from running requests.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from math import inf


class StaggeredSends:
    """Chooses each member once per `period_s`."""

    def __init__(self, period_s: float, now: float) -> None:
        self._period_s = period_s
        self._ends_at = now
        self._size = 0
        self._left: deque[int] = deque()

    def next_at(self, members: Collection[int]) -> float:
        """When `due` returns the next member; inf without members."""
        return self._ends_at - self._period_s * len(self._left) / max(1, self._size) if members else inf

    def due(self, members: Collection[int], now: float) -> list[int]:
        """The members whose turn it is now. New members come with the next period."""
        due: list[int] = []
        if now >= self._ends_at:
            due += self._left
            self._left = deque(sorted(members))
            self._size = len(self._left)
            self._ends_at += self._period_s
            if self._ends_at <= now:
                self._ends_at = now + self._period_s
        else:
            share = (self._ends_at - now) / self._period_s
            while len(self._left) > share * self._size:
                due.append(self._left.popleft())
        return [member for member in due if member in members]
