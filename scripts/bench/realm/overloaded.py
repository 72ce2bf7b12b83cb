"""The game of `offline` on a simulated machine that is too slow for it."""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf
from typing import Any, TypeVar

from realm.offline import STEP_S, OfflineWorld

T = TypeVar("T")


class OverloadedWorld(OfflineWorld):
    """The primaries share `cores`: their CPU time advances the clock, so they defer and skip work."""

    HAS_TIME_SLICES = True

    def __init__(self, *arguments: Any) -> None:
        self.cores = inf
        self._busy_until = 0.0
        self._running_since: float | None = None
        super().__init__(*arguments)

    def now(self) -> float:
        """Return the simulated Unix time, which also passes while a primary runs."""
        if self._running_since is None:
            return max(super().now(), self._busy_until)
        return self._busy_until + (time.thread_time() - self._running_since) / self.cores

    def timed(self, stage: str, work: Callable[..., T], *arguments: Any) -> T:
        """Run a worker's code."""
        self._busy_until = self.now()
        if stage != "backup":
            self._running_since = time.thread_time()
        result = super().timed(stage, work, *arguments)
        self._busy_until = self.now()
        self._running_since = None
        return result

    def _work(self) -> None:
        end = super().now() + STEP_S
        while self.now() < end:
            for each in self.replicas:
                if each.has_queued:
                    self.timed("inputs", each.intake.run_queued, bool)
            super()._work()
            due = min(each.group.scheduler.ticks.next_due() for each in self.replicas)
            if due >= end or self.cores == inf:
                return
            self._busy_until = max(self._busy_until, due)
