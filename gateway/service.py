"""Decides whether this gateway serves clients.

    STARTING ── all groups are reached ──▶ SERVING ── a reason to leave, LEAVE_DELAY_S ──▶ AWAY
                                              ▲                                             │
                                              └────────── no reason for RETURN_S ───────────┘

The gossip process of its node compares the gateways of all nodes and answers each report with GatewayAdvice:
whether the clients are better off elsewhere. So a group that no gateway reaches is no reason to leave, and
the gateways never all leave because of one group. Pure; times in seconds.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum
from math import inf
from typing import Final

from connserver.util.backoff import Backoff

LEAVE_DELAY_S: Final = 1.2
"""How long a reason to leave must persist, unless the gossip process knows that it already has. This is
longer than a failover. A silent worker is noticed within three seconds, so clients leave within five.
"""

RETURN_S: Final = Backoff(1.0, 60.0)
"""How long the reason must be absent before clients are accepted again. Doubles with each departure."""

STEADY_S: Final = 600.0
"""The backoff of RETURN_S is reset after serving for this long."""

START_S: Final = 30.0
"""A starting gateway waits this long for all groups, then serves with those that it can reach."""

SILENT_S: Final = 3.0
"""Advice expires after this time. The gossip process answers at least every two seconds."""

BLOCKED_S: Final = 2.0
"""`update` is called at least once a second, except while `is_settled`. A gap of this length means that the
process was blocked, and does not count toward any timeout.
"""


class ServiceState(Enum):
    """See the diagram above. Only AWAY refuses clients; the health check fails in STARTING, too."""

    STARTING = "starting"
    SERVING = "serving"
    AWAY = "away"


class Service:
    """`has_peers`: whether the cluster has other nodes. `reason`: why the gateway is AWAY, or ""."""

    def __init__(self, has_peers: bool, now: float) -> None:
        self.state = ServiceState.STARTING
        self.reason = ""
        self._has_peers = has_peers
        self._missing: Collection[int] = ()
        self._advice = ""
        self._at_once = False
        self._advised_at = self._updated_at = self._started_at = now
        self._differs_since = inf  # when the state began to disagree with the reasons
        self._departures = 0
        self._returned_at = now

    def advised(self, leave: str, now: float, *, at_once: bool = False) -> None:
        """Record the gossip process's reply to a report. `leave` and `at_once` are from GatewayAdvice."""
        self._advice = leave
        self._at_once = at_once
        self._advised_at = now

    def update(self, missing: Collection[int], now: float) -> bool:
        """Returns whether the state has changed. `missing`: the groups that are not reached now."""
        if now - self._updated_at >= BLOCKED_S:
            blocked = now - self._updated_at
            self._advised_at += blocked
            self._differs_since += blocked
        self._updated_at = now
        self._missing = missing
        reason = self._reason_to_leave(now)
        if self.state is ServiceState.AWAY:
            return self._return_if_due(reason, now)
        if reason:
            return self._leave_if_due(reason, now)
        self._differs_since = inf
        return self._start_if_ready(now)

    def _leave_if_due(self, reason: str, now: float) -> bool:
        self._differs_since = min(self._differs_since, now)
        is_urgent = self._is_advised(now) and self._at_once
        if not is_urgent and now - self._differs_since < LEAVE_DELAY_S:
            return False
        if now - self._returned_at >= STEADY_S:
            self._departures = 0
        self._departures += 1
        self._differs_since = inf
        self.state = ServiceState.AWAY
        self.reason = reason
        return True

    def _return_if_due(self, reason: str, now: float) -> bool:
        if reason:
            self.reason = reason
            self._differs_since = inf
            return False
        self._differs_since = min(self._differs_since, now)
        if now - self._differs_since < RETURN_S.delay(self._departures):
            return False
        self._returned_at = now
        self._differs_since = inf
        self.state = ServiceState.SERVING
        self.reason = ""
        return True

    @property
    def is_settled(self) -> bool:
        """Whether the gateway is serving and has no reason to leave."""
        return self.state is ServiceState.SERVING and self._differs_since == inf

    @property
    def problem(self) -> str:
        """Why the health check fails, or ""."""
        if self.state is ServiceState.STARTING:
            return f"starting: waiting for the workers of partition groups {list(self._missing)}"
        return self.reason

    def _start_if_ready(self, now: float) -> bool:
        if self.state is not ServiceState.STARTING:
            return False
        if self._missing and now - self._started_at < START_S:
            return False
        self.state = ServiceState.SERVING
        return True

    def _is_advised(self, now: float) -> bool:
        return now - self._advised_at < SILENT_S

    def _reason_to_leave(self, now: float) -> str:
        if self._is_advised(now):
            return self._advice
        if self._missing and self._has_peers:
            groups = ", ".join(map(str, self._missing))
            return (
                f"the gossip process of its node is not responding, and partition groups {groups} are "
                "unreachable"
            )
        return ""
