"""Creates what a gossip process publishes: heartbeats for the other nodes, and routes for all processes.

A heartbeat lists the versions of its sender's record and of those that it relays, so that a node that missed
one can ask for it. The whole routing table is published regularly, and changed routes as soon as
possible (`gossip.routing.updates`). No I/O; times are in seconds.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from connserver.cluster.messages import Heartbeat, Introduction, Routes
from connserver.cluster.messages.clocks import ClockReading
from connserver.cluster.messages.nodes import GOSSIP_TOPIC
from connserver.cluster.states import LIVING, NodeStateName
from connserver.config.active_settings import InForce
from connserver.limits import FAILURE_CHARS, SMALL_CLUSTER_NODES
from connserver.protocol.records import replace
from gossip.bootstrap import NodePlacement
from gossip.effects import Publish
from gossip.membership.membership import Membership
from gossip.membership.node_records import NodeRecords
from gossip.membership.pacing import HeartbeatPacing
from gossip.peers.admission import NodeIdentity
from gossip.routing.updates import RouteUpdates, published_by

ROUTES_TOPIC = b"routes"
ROUTES_REPEAT_S = 4.0
ROUTES_TURN_S = ROUTES_REPEAT_S / SMALL_CLUSTER_NODES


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
        self._identity = identity
        self._membership = membership
        self._placement = placement
        self._records = records
        self.pacing = HeartbeatPacing()
        self._sent_record = records.own.record
        self._updates = RouteUpdates()
        self._routes_at = float("-inf")

    @property
    def due(self) -> float:
        """When to call `route_updates` again for changed routes that were delayed, or inf."""
        return self._updates.due

    def heartbeat(
        self,
        wall_ms: int,
        clock: ClockReading | None,
        level: int,
        settings: InForce,
        relayed: Collection[str],
    ) -> Publish:
        """The next heartbeat, with the system time `wall_ms` and the active feature level and settings."""
        membership = self._membership
        record = self._records.own.record
        carries_record = self.pacing.is_paced and record is not self._sent_record
        self._sent_record = record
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
            sightings=membership.sightings(relayed),
            records=self._records.versions(relayed),
            failure=self.failure[:FAILURE_CHARS],
            process=self._identity.process,
            wall_ms=wall_ms,
            nodes=self._identity.nodes,
            heartbeat_ms=self._identity.heartbeat_ms,
            suspicion_ms=self._identity.suspicion_ms,
            level=level,
            clock=clock,
            record=record if carries_record else None,
        )
        return Publish(GOSSIP_TOPIC, heartbeat)

    def introduction(self, level: int) -> Introduction:
        """The answer to a peer that lacks the placement, or has other settings. `level` is the active one."""
        introduction = Introduction(
            cluster=self._identity.cluster,
            node=self._identity.node,
            incarnation=self._membership.incarnation,
            sections=dict(self._identity.sections),
            cluster_id="",
            placement=[],
        )
        placement = self._placement.placement
        if placement is None:
            return introduction
        return replace(
            introduction,
            cluster_id=placement.cluster_id,
            placement=placement.rows(),
            since=list(placement.since),
            digest=placement.digest,
            even=placement.even,
            divided=placement.divided,
            level=level,
        )

    def all_routes(self, routes: Routes, states: Mapping[str, NodeStateName], now: float) -> list[Publish]:
        """The whole table, if it is due.

        In a small cluster, all nodes of a machine publish it at the same time (see
        `connserver.runtime.timers.until_next_multiple`), so that they wake its readers once. In a large one
        the live nodes take turns, so that the number of tables does not grow.
        """
        period_s = ROUTES_REPEAT_S
        offset_s = 0.0
        living = [name for name, state in states.items() if state in LIVING]
        if len(living) > SMALL_CLUSTER_NODES:
            period_s = len(living) * ROUTES_TURN_S
            offset_s = sum(name < self._identity.node for name in living) * ROUTES_TURN_S
        current_period = (now - offset_s) // period_s
        last_sent_period = (self._routes_at - offset_s) // period_s
        if current_period == last_sent_period:
            return []
        self._routes_at = now
        self._updates.all_sent(routes.entries, now)
        return [Publish(ROUTES_TOPIC, routes)]

    def route_updates(self, routes: Routes, states: Mapping[str, NodeStateName], now: float) -> list[Publish]:
        """The changed routes that this node must publish now."""
        changed = self._updates.take(published_by(self._identity.node, routes.entries, states), now)
        return [Publish(ROUTES_TOPIC, replace(routes, entries=changed))] if changed else []

    def check_invariants(self) -> None:
        self._updates.check_invariants()
