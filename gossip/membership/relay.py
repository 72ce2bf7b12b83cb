"""Chooses the other nodes whose sightings and record versions a heartbeat relays. No I/O.

If every heartbeat relayed all nodes, each node would process a number of rows that grows with the square of
the cluster's size. A node that all others hear speaks for itself, so only its WITNESSES predecessors in a
ring relay it. They bridge a link that has just broken, and show a duplicate process that its name is taken.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from gossip.membership.cluster_state import ClusterState
from gossip.membership.membership import Membership, NodeState

WITNESSES: Final = 4


def relayed_nodes(membership: Membership, cluster: ClusterState, cut_off: Collection[str]) -> set[str]:
    """The peers to list in the next heartbeat. `cut_off` are the nodes that have a link which is down."""
    ring = sorted(membership.peers, key=lambda name: (name < membership.node, name))
    healthy = [
        name
        for name in ring
        if (peer := membership.peers[name]).state is NodeState.ALIVE
        and not (peer.declared_dead or name in cut_off or _takes_turn(cluster, name))
    ]
    return {*ring}.difference(healthy[WITNESSES:])


def _takes_turn(cluster: ClusterState, name: str) -> bool:
    """Whether a node is in a rolling restart, for which all heartbeats must acknowledge its record."""
    use = cluster.settings_of(name)
    return use is not None and bool(use.turn)
