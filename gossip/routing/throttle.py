"""Coalesces the runs of a task that costs the same for one event as for many. No I/O; times are in seconds.

After a quiet period the task runs at once. While events continue, the interval doubles up to a limit, and one
run covers all events since the last. The interval also grows with the task's duration, so that it leaves time
for other work on an overloaded machine.
"""

from __future__ import annotations

from math import inf
from typing import Final

from connserver.util.backoff import Backoff

COST_FACTOR: Final = 3.0
"""The interval is at least this many times the duration of the last run."""
MAX_INTERVAL_S: Final = 1.0
"""The cap on the duration-based interval, because a run may have been slow only due to a pause."""


class Throttle:
    """`due` is when to call `may_run` again for a delayed run, or inf."""

    def __init__(self, interval_s: Backoff) -> None:
        self.due = inf
        self._interval_s = interval_s
        self._delayed_runs = 0
        self._cost_s = 0.0
        self._ran_at = -inf

    @property
    def _next_at(self) -> float:
        return self._ran_at + max(self._interval_s.delay(self._delayed_runs + 1), self._cost_s)

    def may_run(self, now: float) -> bool:
        """Whether the task may run now; then it counts as run. Otherwise `due` is set."""
        if now < self._next_at:
            self.due = self._next_at
            return False
        self._delayed_runs = self._delayed_runs + 1 if self.due < inf else 0
        self.ran(now)
        return True

    def ran(self, now: float) -> None:
        """Record a run, whether or not it was delayed."""
        self.due, self._ran_at = inf, now

    def took(self, seconds: float) -> None:
        """Record the duration of the last run."""
        self._cost_s = min(COST_FACTOR * seconds, MAX_INTERVAL_S)

    def cancel(self) -> None:
        """Cancel the delayed run."""
        self.due = inf

    def check_invariants(self) -> None:
        """No run is delayed for longer than the interval."""
        assert 0 <= self._cost_s <= MAX_INTERVAL_S
        assert self.due in (inf, self._next_at)
