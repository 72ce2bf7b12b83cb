"""Detects cut links between nodes, and decides where primaries must then move. No I/O; times are in seconds.

Each node's record lists the nodes whose heartbeats it receives directly, so all gossip processes see the same
links. A link is up only if both directions work, because every connection needs both.

While two live nodes cannot reach each other, their workers cannot call each other, and neither node's
gateways reach all primaries. One of the two therefore hands its primaries off to nodes that reach every other
node with primaries. That is the node with fewer primaries or, in a tie, the later one in cluster.toml.
Nothing moves back automatically when the link recovers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations

from connserver.cluster.messages import NodeRecord, RouteEntry
from connserver.util.backoff import Backoff
from gossip.membership.cluster_state import LIVING, ClusterState, Cut
from gossip.routing.table import READY

CUT_AFTER_S = 1.0
"""A link that is down for this long is cut. It exceeds a failover, which is the remedy if a node is dead."""
MOVE_BACKOFF_S = Backoff(3.0, 60.0)
"""The backoff between moves, in case a link flaps. A handoff that fails takes two seconds."""
BACKOFF_RESET_S = 60.0
"""The backoff is reset after this long without a move."""


class Links:
    """Tracks `cuts`: the links between live nodes that have been down for CUT_AFTER_S."""

    def __init__(self) -> None:
        self.cuts: tuple[Cut, ...] = ()
        self._since: dict[Cut, float] = {}
        self._moves = 0
        self._move_at = float("-inf")

    def update(self, cluster: ClusterState, now: float) -> bool:
        """Returns whether `cuts` has changed."""
        self._since = {cut: self._since.get(cut, now) for cut in _down(cluster)}
        before, self.cuts = (
            self.cuts,
            tuple(cut for cut, at in self._since.items() if now - at >= CUT_AFTER_S),
        )
        return self.cuts != before

    def moves(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> dict[int, str]:
        """The groups that this node must hand over now, and the node that takes each."""
        if not cluster.cuts or now < self._move_at:
            return {}
        handoffs = {
            group: ready[0]
            for group, targets in misplaced(cluster, routes).items()
            if routes[group].node == cluster.node
            and (ready := [name for name in targets if cluster.can_lead(name, group)])
        }
        if handoffs:
            self._moves = 1 if now - self._move_at >= BACKOFF_RESET_S else self._moves + 1
            self._move_at = now + MOVE_BACKOFF_S.delay(self._moves)
        return handoffs


def _down(cluster: ClusterState) -> Iterable[Cut]:
    records = {
        name: record
        for name, state in cluster.states.items()
        if state == "alive" and (record := cluster.current(name)) is not None
    }
    for node, other in combinations(records, 2):
        if _misses(records[node], other) or _misses(records[other], node):
            yield node, other


def _misses(record: NodeRecord, other: str) -> bool:
    """Whether a node receives nothing from another one that it knows."""
    return other not in record.receives_from and (record.peers is None or other in record.peers)


def misplaced(cluster: ClusterState, routes: Iterable[RouteEntry]) -> dict[int, list[str]]:
    """The groups whose primary is not reached by all other primaries, and the nodes to which each can
    move."""
    served = [entry for entry in routes if entry.state == READY]
    connected = _connected(cluster, Counter(entry.node for entry in served))
    return {
        entry.group: [
            name for name in entry.replicas if name in connected and not cluster.is_cut(name, entry.node)
        ]
        for entry in served
        if entry.node not in connected
    }


def _connected(cluster: ClusterState, primaries: Mapping[str, int]) -> list[str]:
    """A set of nodes that all reach each other, chosen so that few primaries have to move."""
    left = [name for name, state in cluster.states.items() if state in LIVING]
    while cuts := [cut for cut in cluster.cuts if cut[0] in left and cut[1] in left]:
        count = Counter(name for cut in cuts for name in cut)
        left.remove(min(count, key=lambda name: (primaries.get(name, 0) / count[name], -left.index(name))))
    return left
