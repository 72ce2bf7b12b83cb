"""Runs a group's timed work: timers, periodic tasks, state updates, expiry and delayed writes.

Each task gets a time slice, and requests run between ticks. Under overload, everything therefore slows down
together and nothing starves.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from operator import call
from typing import Protocol

from partition.kernel.crash_guard import CrashGuard

SHARE_S = 0.004
"""The time slice of one task in a tick. A callback that is running when it ends is allowed to finish."""

MAX_SHARE_S = 0.025
"""Unfinished work gets half as much time as the requests that have interrupted it, up to this."""


class TimedWork(Protocol):
    """One task of the timed work."""

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Do the work that is due, until the time slice ends."""

    def next_due(self) -> float:
        """Return when `run` is next needed (Unix seconds): 0 for immediately, infinity if nothing is
        scheduled.
        """


class Ticks:
    """Runs the tasks that are due. `clock` measures durations in seconds."""

    def __init__(self, crash_guard: CrashGuard, clock: Callable[[], float]) -> None:
        self.crash_guard = crash_guard
        self.clock = clock
        self._until = 0.0
        """When the running task's time slice ends."""
        self._is_unfinished = False
        self._interrupted_at = inf
        """When the last tick ended, if a task ran out of time in it."""
        self.schedule(())

    def schedule(self, parts: Iterable[TimedWork], slow: Iterable[TimedWork] = ()) -> None:
        """Set the tasks and their order. `slow` lists those that can wait a second after a request."""
        self._parts = list(parts)
        self._due_times = [part.next_due for part in self._parts]
        self._quick_due_times = [part.next_due for part in self._parts if part not in slow]

    def run(self) -> None:
        """Give each task its time slice."""
        share_s = SHARE_S
        if self._interrupted_at < inf:
            share_s = min(max((self.clock() - self._interrupted_at) / 2, SHARE_S), MAX_SHARE_S)
        self._is_unfinished = False
        for part in self._parts:
            self.run_one(part, share_s)
        self._interrupted_at = self.clock() if self._is_unfinished else inf

    def run_one(self, part: TimedWork, share_s: float = SHARE_S) -> None:
        """Give one task its time slice."""
        self._until = self.clock() + share_s
        part.run(self.crash_guard, self.has_time_left)
        self.crash_guard.enter(0)

    def has_time_left(self) -> bool:
        """Whether the running task may continue. If not, the next tick is due at once."""
        if self.clock() < self._until:
            return True
        self._is_unfinished = True
        return False

    def next_due(self) -> float:
        """Return when `run` is next needed: 0 for immediately, infinity if nothing is scheduled."""
        return 0.0 if self._is_unfinished else min(map(call, self._due_times))

    def next_after_request(self) -> float:
        """Like `next_due`, but skip the `slow` tasks, because this is called after nearly every request.

        The result is correct only if there is a tick at least once a second.
        """
        return min(map(call, self._quick_due_times))
