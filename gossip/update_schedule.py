"""Decides when a node updates what follows from changes: its alerts, its record and the routes. Pure.

An update costs some ten microseconds per group, and with many groups they change together. So the first
change is followed at once, and the next ones a few milliseconds later, together.
"""

from __future__ import annotations

from collections.abc import Callable

from connserver.limits import GOSSIP_RECORD_MS
from connserver.util.backoff import Backoff
from gossip.routing.throttle import Throttle
from gossip.workers.worker_processes import Urgency

SETTLE_S = Backoff(0.004, 0.032)
"""Shortest and longest time between two updates for changes of workers, replicas and other nodes."""
GRANTS_S = Backoff(0.004, 0.016)
"""The same for grants, because clients wait for them. When a node fails that was primary of many groups, the
first new grant is published at once, and several of the following ones together."""


class UpdateSchedule:
    """Call `begin`, and after the update `end`. `clock()`: seconds that also advance within an event."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._urgency = Urgency.AT_ONCE
        self._throttle, self._grants_throttle = Throttle(SETTLE_S), Throttle(GRANTS_S)
        self._updated_at = float("-inf")
        self._began = 0.0

    @property
    def due(self) -> float:
        """When to ask again for a delayed update, or inf."""
        return min(self._throttle.due, self._grants_throttle.due)

    def changed(self, urgency: Urgency) -> None:
        """Something has changed since the last update."""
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
        """The update is done, except for changes of urgency `left`."""
        self._urgency = left
        self._grants_throttle.cancel()
        for throttle in (self._throttle, self._grants_throttle):
            throttle.took(self._clock() - self._began)

    def check_invariants(self) -> None:
        """What holds after every event; called by the tests."""
        self._throttle.check_invariants()
        self._grants_throttle.check_invariants()
