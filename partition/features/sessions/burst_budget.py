"""Limits the time for hooks that a crowd can cause all at once, outside the queue of requests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

BURST_S: Final = 0.02
SHARE: Final = 0.5


class BurstBudget:
    """A leaky bucket: beyond a burst, work may take SHARE of the time. The rest should wait for a tick."""

    def __init__(self, stopwatch: Callable[[], float]) -> None:
        self._stopwatch = stopwatch
        self._empty_at = -inf

    @property
    def is_used_up(self) -> bool:
        """Whether further work should wait."""
        return self._empty_at - self._stopwatch() > BURST_S

    @contextmanager
    def charge(self) -> Iterator[None]:
        """Count the time of a block."""
        began = self._stopwatch()
        yield
        self._empty_at = max(self._empty_at, began) + (self._stopwatch() - began) / SHARE
