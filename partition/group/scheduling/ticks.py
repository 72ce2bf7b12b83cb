"""The timed work of a group: timers, plugins' `every`, volatile values, expiry, and delayed writes.

Each part gets a share of the time, and requests are executed between two ticks. So if there is more to do
than a worker can, everything becomes slower together, and nothing waits for ever.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import call
from typing import Protocol

from partition.group.faults.crash_guard import CrashGuard, NoCrashGuard

SHARE_S = 0.004
"""How long one part may run in a tick; the callback in which it ends is completed."""


class TimedWork(Protocol):
    """A part of the timed work."""

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Do what is due, as long as there is time."""

    def next_due(self) -> float:
        """When `run` is needed (Unix seconds): 0 as soon as possible, infinity if nothing is known yet."""


class Ticks:
    """Runs what is due. The worker sets `crash_guard` and `clock` (seconds, to measure durations).

    `slow`: those of the parts to which a request never gives something to do within a second.
    """

    def __init__(self, parts: Iterable[TimedWork], slow: Iterable[TimedWork] = ()) -> None:
        self.crash_guard: CrashGuard = NoCrashGuard()
        self.clock: Callable[[], float] = float
        self._until = 0.0
        """When the share of the running part ends."""
        self._parts = list(parts)
        self._due_times = [part.next_due for part in self._parts]
        self._quick_due_times = [part.next_due for part in self._parts if part not in slow]

    def run(self) -> None:
        """Run everything that is due, as far as there is time."""
        for part in self._parts:
            self._until = self.clock() + SHARE_S
            part.run(self.crash_guard, self._has_time_left)
            self.crash_guard.enter(0)

    def _has_time_left(self) -> bool:
        return self.clock() < self._until

    def next_due(self) -> float:
        """When `run` is needed: 0 as soon as possible, infinity if nothing is known yet."""
        return min(map(call, self._due_times))

    def next_after_request(self) -> float:
        """The same, as far as requests can have changed it since the last tick, if there is one each second.

        Called after nearly every request, so it does not ask the parts that are slow.
        """
        return min(map(call, self._quick_due_times))
