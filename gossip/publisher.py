"""Creates what a gossip process publishes: heartbeats for the other nodes, and routes for all processes.

A heartbeat lists the versions of all node records that its sender has, so that a node that missed one can ask
for it. The whole routing table is published every four seconds, and changed routes as soon as possible
(`gossip.routing.updates`). No I/O; times are in seconds.
"""

from __future__ import annotations

from collections.abc import Mapping

from connserver.cluster.messages import Heartbeat, Routes
from connserver.cluster.messages.clocks import ClockReading
from connserver.config.active_settings import InForce
from connserver.limits import FAILURE_CHARS, GOSSIP_URGENT_MS
from connserver.protocol.records import replace
from gossip.bootstrap import NodePlacement
from gossip.effects import Publish
from gossip.membership.membership import Membership
from gossip.membership.node_records import NodeRecords
from gossip.peers.admission import NodeIdentity
from gossip.routing.updates import RouteUpdates, published_by

ROUTES_TOPIC = b"routes"
GOSSIP_TOPIC = b"gossip"
ROUTES_REPEAT_S = 4.0


class Publisher:
    """Builds heartbeats and route messages. `leaving` is set during a graceful shutdown."""

    def __init__(
        self,
        identity: NodeIdentity,
        membership: Membership,
        placement: NodePlacement,
        records: NodeRecords,
    ) -> None:
        self.leaving = False
        self.failure = ""
        """Why this process must exit, for the following heartbeats."""
        self._identity, self._membership, self._placement = identity, membership, placement
        self._records = records
        self._updates = RouteUpdates()
        self._routes_at = self.heartbeat_at = float("-inf")

    @property
    def due(self) -> float:
        """When to call `route_updates` again for changed routes that were delayed, or inf."""
        return self._updates.due

    def send_early(self) -> None:
        """The next urgent heartbeat does not have to wait."""
        self.heartbeat_at = float("-inf")

    def may_send_early(self, now: float) -> bool:
        """Whether an urgent heartbeat may be sent before the next regular one."""
        return now - self.heartbeat_at >= GOSSIP_URGENT_MS / 1000

    def heartbeat(
        self, now: float, wall_ms: int, clock: ClockReading | None, level: int, settings: InForce
    ) -> Publish:
        """The next heartbeat, with the system time `wall_ms` and the active feature level and settings."""
        membership = self._membership
        self.heartbeat_at = now
        heartbeat = Heartbeat(
            cluster=self._identity.cluster,
            node=self._identity.node,
            incarnation=membership.incarnation,
            number=membership.next_number(),
            leaving=self.leaving,
            digest=self._identity.digest,
            settings=settings.digest,
            settings_number=settings.number,
            placement=self._placement.digest,
            sightings=membership.sightings(),
            records=self._records.versions(),
            failure=self.failure[:FAILURE_CHARS],
            process=self._identity.process,
            wall_ms=wall_ms,
            nodes=self._identity.nodes,
            heartbeat_ms=self._identity.heartbeat_ms,
            suspicion_ms=self._identity.suspicion_ms,
            level=level,
            clock=clock,
        )
        return Publish(GOSSIP_TOPIC, heartbeat)

    def all_routes(self, routes: Routes, now: float) -> list[Publish]:
        """The whole table, if it is due. All nodes of a machine publish it at the same time (see
        `connserver.runtime.timers.until_next_multiple`), so that they wake its readers once."""
        if self._routes_at // ROUTES_REPEAT_S == now // ROUTES_REPEAT_S:
            return []
        self._routes_at = now
        self._updates.all_sent(routes.entries, now)
        return [Publish(ROUTES_TOPIC, routes)]

    def route_updates(self, routes: Routes, states: Mapping[str, str], now: float) -> list[Publish]:
        """The changed routes that this node must publish now."""
        changed = self._updates.take(published_by(self._identity.node, routes.entries, states), now)
        return [Publish(ROUTES_TOPIC, replace(routes, entries=changed))] if changed else []

    def check_invariants(self) -> None:
        self._updates.check_invariants()
