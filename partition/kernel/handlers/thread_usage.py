"""Estimates how much of the time between two alarms a handler has used, and how much the machine has stalled.

CPU time and blocking waits count. Waits are counted in alarms, because each alarm wakes a blocked thread,
whereas a stopped process receives only one, however long it stops.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from connserver.system import context_switches

COMPUTING_S: Final = 0.001
"""A thread that uses this much CPU time between two alarms has done more than to handle them."""
LATE_INTERVALS: Final = 1.5
MIN_SHARE: Final = 0.1
"""The part of an interval that always counts, so that every handler ends after a bounded number of alarms."""


class ThreadUsage(NamedTuple):
    """Counters of the calling thread. `blocked` and `preempted` count its context switches."""

    wall_s: float
    cpu_s: float
    process_cpu_s: float
    blocked: int | None
    preempted: int

    @classmethod
    def read(cls) -> ThreadUsage:
        """Return the current values."""
        return cls(time.monotonic(), time.thread_time(), time.process_time(), *context_switches())

    def is_idle_since(self, earlier: ThreadUsage) -> bool:
        """Whether the thread has had time to compute since the previous alarm, and has not."""
        return self.cpu_s - earlier.cpu_s < COMPUTING_S <= self.wall_s - earlier.wall_s

    def used_since(self, earlier: ThreadUsage, interval_s: float, *, was_idle: bool) -> float:
        """Return the seconds that count since the previous alarm: not much more than one interval.

        `was_idle` describes the interval before that alarm.
        """
        wall_s = self.wall_s - earlier.wall_s
        cpu_s = self.cpu_s - earlier.cpu_s
        max_s = LATE_INTERVALS * interval_s
        has_shared_gil = self.process_cpu_s - earlier.process_cpu_s - cpu_s >= COMPUTING_S
        was_preempted = self.preempted != earlier.preempted
        was_delayed = has_shared_gil or was_preempted or wall_s > max_s
        has_blocked = self.blocked is None or self.blocked != earlier.blocked
        # A thread that is preempted during its turn with the GIL looks like a blocked one, but rarely twice
        # in a row.
        has_lost_turn = has_shared_gil and was_preempted and not was_idle
        has_waited = has_blocked and not has_lost_turn and (cpu_s < COMPUTING_S or not was_delayed)
        return min(max(wall_s if has_waited else cpu_s, MIN_SHARE * interval_s), max_s)
