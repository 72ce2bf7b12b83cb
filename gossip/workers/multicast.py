"""Narrows the bundles that the logs publish to the nodes that need them. No I/O; times are in seconds.

Otherwise every node would receive and decode the entries and heartbeats of all groups. To the replication
protocol, a bundle that a node is spared is a lost message, on which safety never depends.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain
from math import inf
from typing import Final

from msgspec import Struct

from connserver.limits import SMALL_CLUSTER_NODES
from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import ExitView, Prepare, Publish, ReplicaMessage, ReplicaNodes, config_number
from gossip.consensus.replica import Replica

BROADCAST_INTERVAL_S: Final = 5.0
"""Once per interval a group's heartbeat, and its vote, go to all nodes. That reaches the replicas of other
eras and configurations, which the sender does not know (rule 16)."""


class Multicast(Struct, frozen=True):
    """Send a bundle to these nodes instead of publishing it."""

    nodes: list[str]
    bundle: Publish


class Audience:
    """Chooses the receivers of a node's bundles. `wanted` has the target nodes of all groups."""

    def __init__(self, replicas: Mapping[GroupId, Replica], wanted: Mapping[int, ReplicaNodes]) -> None:
        self._replicas = replicas
        self._is_small = len({*chain.from_iterable(wanted.values())}) <= SMALL_CLUSTER_NODES
        self._broadcast_at: dict[tuple[GroupId, type], float] = {}

    def narrow(self, bundle: Publish, now: float) -> Publish | Multicast:
        """Return the effect that sends a bundle."""
        if self._is_small:
            return bundle
        if any(self._is_for_all(message, now) for message in bundle.messages):
            self._broadcast_at |= {(message.group, type(message)): now for message in bundle.messages}
            return bundle
        nodes = {ack.node for ack in bundle.acks}
        for message in bundle.messages:
            replica = self._replicas[message.group]
            nodes.update(replica.peers, replica.learners)
        return Multicast(sorted(nodes), bundle)

    def _is_for_all(self, message: ReplicaMessage, now: float) -> bool:
        replica = self._replicas.get(message.group)
        if replica is None or not isinstance(message, Prepare | ExitView):
            return True  # requests are published in order to find the group's members (rule 17)
        if config_number(message.view) != config_number(replica.view):
            return True  # the last Prepare of a configuration is for nodes that are no longer peers
        return now - self._broadcast_at.get((message.group, type(message)), -inf) >= BROADCAST_INTERVAL_S
