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
from itertools import chain

from connserver.cluster.messages import NodeRecord, RouteEntry
from connserver.cluster.states import LIVING
from connserver.util.backoff import Backoff
from gossip.membership.cluster_state import ClusterState, Cut
from gossip.routing.table import READY

CUT_AFTER_S = 1.0
"""A link that is down for this long is cut. It exceeds a failover, which is the remedy if a node is dead."""
MOVE_BACKOFF_S = Backoff(3.0, 60.0)
"""The backoff between moves, in case a link flaps. A handoff that fails takes two seconds."""
BACKOFF_RESET_S = 60.0
"""The backoff is reset after this long without a move."""


class Links:
    """Tracks `cuts`: the links between live nodes that have been down for CUT_AFTER_S.

    A node that has just started needs one `pause_s` more to hear the others, and another to report that.
    """

    def __init__(self, pause_s: float) -> None:
        self._cut_after_s = CUT_AFTER_S + 2 * pause_s
        self.cuts: tuple[Cut, ...] = ()
        self._since: dict[Cut, float] = {}
        self._moves = 0
        self._move_at = float("-inf")

    @property
    def cut_off(self) -> set[str]:
        """The nodes at both ends of the links that are down, however briefly."""
        return {*chain.from_iterable(self._since)}

    def update(self, cluster: ClusterState, now: float) -> bool:
        """Returns whether `cuts` has changed."""
        self._since = {cut: self._since.get(cut, now) for cut in _down(cluster)}
        before, self.cuts = (
            self.cuts,
            tuple(cut for cut, at in self._since.items() if now - at >= self._cut_after_s),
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
    names = [*records]
    order = {name: index for index, name in enumerate(names)}
    links = {
        (min(order[node], order[other]), max(order[node], order[other]))
        for node, record in records.items()
        for other in _missed(record, names)
    }
    return [(names[first], names[second]) for first, second in sorted(links)]


def _missed(record: NodeRecord, names: Iterable[str]) -> set[str]:
    """The nodes among `names` that a node knows, but receives nothing from."""
    missed = {*names}.difference(record.receives_from, [record.node])
    return missed.intersection(record.peers) if missed and record.peers is not None else missed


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


def _connected(cluster: ClusterState, primaries: Mapping[str, int]) -> set[str]:
    """A set of nodes that all reach each other, chosen so that few primaries have to move."""
    left = {name for name, state in cluster.states.items() if state in LIVING}
    order = {name: index for index, name in enumerate(cluster.states)}
    while count := {name: len(cut) for name in left if (cut := cluster.cut_from.get(name, set()) & left)}:
        left.remove(min(count, key=lambda name: (primaries.get(name, 0) / count[name], -order[name])))
    return left
