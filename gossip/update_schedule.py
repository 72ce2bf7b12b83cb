"""Decides when a node recomputes its derived state: its alerts, its record and the routes. No I/O.

An update costs tens of microseconds per group, and groups tend to change together. The first change is
therefore handled at once, and the following ones are batched for a few milliseconds.
"""

from __future__ import annotations

from collections.abc import Callable

from connserver.limits import GOSSIP_RECORD_MS
from connserver.util.backoff import Backoff
from gossip.routing.throttle import Throttle
from gossip.workers.worker_processes import Urgency

SETTLE_S = Backoff(0.004, 0.032)
"""The range of the interval between updates for changes of workers, replicas and other nodes."""
GRANTS_S = Backoff(0.004, 0.016)
"""The shorter range for grants, which clients are waiting for. When the primary of many groups fails, the
first new grant is published at once and the following ones in batches."""


class UpdateSchedule:
    """Bracket each update with `begin` and `end`. `clock()` must also advance within an event.

    `pause_s` is that of `gossip.membership.pacing`. It lengthens SETTLE_S, and never delays a grant.
    """

    def __init__(self, clock: Callable[[], float], pause_s: float) -> None:
        self._clock = clock
        self._urgency = Urgency.AT_ONCE
        settle_s = Backoff(SETTLE_S.first + pause_s / 8, SETTLE_S.longest + pause_s / 4)
        self._throttle, self._grants_throttle = Throttle(settle_s), Throttle(GRANTS_S)
        self._updated_at = float("-inf")
        self._began = 0.0

    @property
    def due(self) -> float:
        """When to ask again for a delayed update, or inf."""
        return min(self._throttle.due, self._grants_throttle.due)

    def changed(self, urgency: Urgency) -> None:
        """Record a change that the next update must cover."""
        self._urgency = max(self._urgency, urgency)

    def begin(self, now: float) -> Urgency | None:
        """The highest urgency of all changes if an update is due now, otherwise None.

        What depends on the time alone is updated once a second.
        """
        urgency = self._urgency
        is_state = urgency >= Urgency.STATE
        if urgency is Urgency.AT_ONCE or (urgency is Urgency.GRANT and self._grants_throttle.may_run(now)):
            self._throttle.ran(now)
        elif is_state and not self._throttle.may_run(now):
            return None
        if not is_state and now - self._updated_at < GOSSIP_RECORD_MS / 1000:
            return None
        self._updated_at, self._began = now, self._clock()
        return urgency

    def end(self, left: Urgency) -> None:
        """Finish an update. `left` is the urgency of any changes that it deferred."""
        self._urgency = left
        self._grants_throttle.cancel()
        for throttle in (self._throttle, self._grants_throttle):
            throttle.took(self._clock() - self._began)

    def check_invariants(self) -> None:
        self._throttle.check_invariants()
        self._grants_throttle.check_invariants()
