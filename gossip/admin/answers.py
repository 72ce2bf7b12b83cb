"""Answers administrators' requests about the cluster from what this process knows. Pure.

Invariant: routes, alerts and answers are computed from the same cluster state, so they never contradict each
other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any

from connserver.cluster.arguments import Arguments
from connserver.cluster.messages import AlertRecord, Routes
from gossip.admin import status
from gossip.admin.arguments import flag_argument, text_argument
from gossip.alerts.detection import cluster_alerts
from gossip.alerts.registry import ActiveAlerts, Alert
from gossip.membership.cluster_state import LIVING, ClusterState
from gossip.routing.table import prepared as prepared_routes
from gossip.routing.table import table

CLOCK_STEP_MS = 1_000
"""Smaller steps of the wall clock are ignored, because new times of alerts need a new node record."""
ALERTS_S = 1.0
"""Time between two updates of the alerts while no request asks for them. They cost more than routes."""

Commands = Mapping[str, tuple[frozenset[str], Callable[[Arguments, float], Any]]]
"""By name: the arguments that a command may have, and a function that returns its answer."""


class AdminAnswers:
    """The newest cluster state with its routes and alerts. `wall_ms()`: the Unix time, which may jump."""

    def __init__(self, cluster: ClusterState, *, wall_ms: Callable[[], int], now: float) -> None:
        self.cluster = cluster
        self.routes = Routes(cluster.digest, cluster.node, 1, table(cluster))
        self._own_alerts, self._cluster_alerts = ActiveAlerts(), ActiveAlerts()
        self._is_new = True
        self._alerts_at = -inf
        self._wall_ms = wall_ms
        self._zero_ms = wall_ms() - round(now * 1000)

    def update_own_alerts(self, alerts: Iterable[Alert], now: float) -> tuple[list[Alert], list[Alert]]:
        """Replace the alerts that only this node can raise. Returns the new ones and those that are over."""
        return self._own_alerts.update(alerts, now)

    def own_alert_records(self, now: float) -> list[AlertRecord]:
        """The alerts of this node, for its record."""
        return self._own_alerts.records(self._wall(now), now)

    def follow_clock(self, now: float) -> bool:
        """Returns whether the machine's clock was set, so that the times of alerts are different."""
        zero_ms = self._wall_ms() - round(now * 1000)
        if abs(zero_ms - self._zero_ms) < CLOCK_STEP_MS:
            return False
        self._zero_ms = zero_ms
        return True

    def update(self, cluster: ClusterState) -> bool:
        """Replace the cluster state. Returns whether the routing table has changed."""
        self.cluster = cluster
        self._is_new = True
        entries, prepared = table(cluster), prepared_routes(cluster)
        if (entries, prepared) == (self.routes.entries, self.routes.prepared):
            return False
        self.routes = Routes(cluster.digest, cluster.node, self.routes.version + 1, entries, prepared)
        return True

    def update_alerts(self, now: float) -> None:
        """Update the alerts that follow from the cluster state, if ALERTS_S have passed."""
        if now - self._alerts_at >= ALERTS_S:
            self._update_alerts(now)

    def _update_alerts(self, now: float) -> None:
        self._alerts_at = now
        if not self._is_new and not self._cluster_alerts.is_waiting:
            return
        self._is_new = False
        self._cluster_alerts.update(cluster_alerts(self.cluster, self.routes.entries), now)

    def alerts(self, now: float) -> list[dict[str, Any]]:
        """The present alerts, as `status` shows them."""
        self._update_alerts(now)
        return status.merged_alerts(self._all_alerts(now))

    def commands(self) -> Commands:
        """The commands that are answered here."""
        return {
            "status": (frozenset({"verbose"}), self._status),
            "routes": (frozenset(), lambda _, now: status.all_routes(self.routes)),
            "route": (frozenset({"target"}), self._route),
            "plugin.list": (frozenset(), lambda _, now: status.plugins(self.cluster, self.routes.entries)),
        }

    def _status(self, arguments: Arguments, now: float) -> dict[str, Any]:
        verbose = flag_argument(arguments, "verbose")
        self._update_alerts(now)
        return status.status(self.cluster, self.routes.entries, self._all_alerts(now), verbose=verbose)

    def _route(self, arguments: Arguments, now: float) -> dict[str, Any]:
        return status.route(self.cluster, self.routes.entries, text_argument(arguments, "target"))

    def _all_alerts(self, now: float) -> list[AlertRecord]:
        found = self.own_alert_records(now) + self._cluster_alerts.records(self._wall(now), now)
        for name, state in self.cluster.states.items():
            record = self.cluster.current(name) if state in LIVING else None
            if record and name != self.cluster.node:
                found += record.alerts
        return found

    def _wall(self, now: float) -> int:
        return self._zero_ms + round(now * 1000)
