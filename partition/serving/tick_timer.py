"""Decides when a primary's next tick runs, so that an idle group rarely wakes its process."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any

from connserver.runtime.timers import ROUNDING_S
from partition.group import Group

IDLE_TICK_S = 0.75
"""Longest time between two ticks. Normally an idle group ticks earlier, with each `pulse`."""

PULSE_S = 0.25
"""A pulse is ignored if the last tick was less than this long ago."""

MIN_TICK_DELAY_INTERVALS = 0.4
"""A request can bring the next tick forward, but not closer than this many send intervals, so that a burst
shares one tick."""

MAX_TICK_CHECKS = 8
"""After this many requests within that delay, a tick is cheaper than checking whether each needs one."""


class TickTimer:
    """Calls `tick`, which must set `ticked_at` and `schedule` its successor. The first call follows at once.

    `ticked_at` and `due_at` are times of the event loop.
    """

    def __init__(self, loop: Any, group: Group, tick: Callable[[], None]) -> None:
        self.ticked_at: float = loop.time()
        self.due_at = self.ticked_at
        self.checked_at = 0.0
        """The group's time at the last call of `bring_forward`."""
        self._loop = loop
        self._group = group
        self._tick = tick
        self._is_idle = False
        self._recent_checks: deque[float] = deque([-inf] * MAX_TICK_CHECKS, MAX_TICK_CHECKS)
        """The loop's times of the latest calls of `bring_forward`, the oldest first."""
        self._handle = loop.call_soon(tick)

    def schedule(self, wait_s: float) -> None:
        """Tick after this time, or at the latest after IDLE_TICK_S."""
        self._is_idle = wait_s >= IDLE_TICK_S
        wait_s = min(max(wait_s + 2 * ROUNDING_S, 0.0), IDLE_TICK_S)
        self.due_at = self._loop.time() + wait_s
        self._handle = self._loop.call_later(wait_s, self._tick)

    def bring_forward(self, now: float) -> None:
        """Tick earlier if a handler has added timed work, for example by setting a timer."""
        group = self._group
        self.checked_at = group.turn.now
        wait_s = MIN_TICK_DELAY_INTERVALS * group.send_interval_s
        is_burst = now - self._recent_checks[0] < wait_s
        if not is_burst:
            wait_s = max(group.scheduler.ticks.next_after_request() - group.turn.now, wait_s)
        self._recent_checks.append(now)
        if wait_s < self.due_at - now:
            self._handle.cancel()
            self.schedule(wait_s)

    def pulse(self) -> None:
        """Tick now if the group is idle, and has not just ticked."""
        if self._is_idle and self._loop.time() - self.ticked_at >= PULSE_S:
            self._handle.cancel()
            self._tick()

    def stop(self) -> None:
        """Cancel the next tick."""
        self._handle.cancel()
