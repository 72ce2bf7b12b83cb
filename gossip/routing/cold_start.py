"""Spreads the primaries again after a cluster that has grown was stopped and started. No I/O.

The order in which nodes stop and start decides who leads, so one node can end up with most groups. While the
primaries are uneven, a node hands each group that it won at its start to the preferred node, once. A group
that has come to it later stays, so this never undoes a failover or an operator's choice.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from connserver.cluster.capacity import better_primary, preferred_primaries
from connserver.cluster.messages import RouteEntry
from gossip.membership.cluster_state import ClusterState
from gossip.placement.placement import Placement
from gossip.routing.table import READY

WINDOW_S: Final = 600.0
"""A node that starts later than this has had an outage, after which the operator runs `balance`."""
MOVE_INTERVAL_S: Final = 1.0


class ColdStart:
    """`stored` is the placement with which this node has started."""

    def __init__(self, stored: Placement | None, now: float) -> None:
        self._unserved = set(range(len(stored.groups))) if stored and stored.divided else set()
        self._won_views: dict[int, int] = {}
        self._ends_at = now + WINDOW_S
        self._move_at = now

    def moves(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> dict[int, str]:
        """The group that this node must hand over now, if any, and the node that takes it."""
        if now >= self._ends_at or not (self._unserved or self._won_views):
            return {}
        for entry in routes:
            if entry.group in self._unserved and entry.state == READY:
                self._unserved.remove(entry.group)
                if entry.node == cluster.node:
                    self._won_views[entry.group] = entry.view
        is_served = not self._unserved and all(entry.state == READY for entry in routes)
        if not is_served or cluster.cuts or cluster.move or now < self._move_at:
            return {}
        self._move_at = now + MOVE_INTERVAL_S
        return self._next_move(cluster, routes)

    def _next_move(self, cluster: ClusterState, routes: Sequence[RouteEntry]) -> dict[int, str]:
        replicas = [entry.replicas for entry in routes]
        if better_primary(replicas, [entry.node for entry in routes]) is None:
            self._won_views.clear()
        for entry, target in zip(routes, preferred_primaries(replicas), strict=True):
            if self._won_views.get(entry.group) != entry.view or target == cluster.node:
                continue
            if target in cluster.alive and cluster.can_lead(target, entry.group):
                del self._won_views[entry.group]
                return {entry.group: target}
        return {}
