"""Decides where primaries must move when live nodes cannot do their work. No I/O; times are in seconds.

Each node's record lists the nodes whose heartbeats it receives directly, so all gossip processes see the same
links. A link is up only if both directions work, because every connection needs both.

While two live nodes cannot reach each other, their workers cannot call each other, and neither node's
gateways reach all primaries. One of the two therefore hands its primaries off to nodes that reach every other
node with primaries. That is the node with fewer primaries or, in a tie, the later one in cluster.toml.

A primary also moves if its node fails one of the `checks` that a backup's node passes. It moves only to a
strictly better node, so it stays if all are equally affected, and cannot move in a circle.

Every move is a handoff: the worker drains, and a worker with the loaded state takes over. Nothing moves back
automatically.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from enum import IntFlag
from itertools import chain

from msgspec import Struct

from connserver.cluster.messages import CheckResults, NodeRecord, RouteEntry
from connserver.cluster.states import LIVING
from connserver.limits import RECORD_TEXT_CHARS
from connserver.util.backoff import Backoff
from gossip.alerts.registry import Alert
from gossip.membership.cluster_state import ClusterState, Cut
from gossip.routing.checks import Checks
from gossip.routing.table import READY

CUT_AFTER_S = 1.0
"""A link that is down for this long is cut. It exceeds a failover, which is the remedy if a node is dead."""
MOVE_BACKOFF_S = Backoff(3.0, 60.0)
"""The backoff between moves, in case a link flaps. A handoff that fails takes two seconds."""
BACKOFF_RESET_S = 60.0
"""The backoff is reset after this long without a move."""
WORSE_FOR_S = 8.0
"""How long a backup's node must be better than the primary's. When a fault begins or ends for all nodes,
their tests show it several seconds apart."""
DRAIN_ATTEMPTS = 15
"""A starved worker drains slowly. Its handoff is repeated this often without a pause, which extends it."""
STARVED_MEMORY_S = 600.0
"""A node that has given up a starved primary takes no other until no worker has been starved for this long.
Its workers look healthy as soon as they are backups."""


class Lack(IntFlag):
    """What a node lacks to be a group's primary. A greater value is worse."""

    NOTHING = 0
    CPU = 1
    STORAGE = 2
    PORTS = 4


EXPLANATIONS = {
    Lack.PORTS: "connections between its workers and other nodes are blocked. Open the ports that "
    "`cs-cluster check` lists",
    Lack.STORAGE: "it cannot reach PostgreSQL. Check its network, its DSN and pg_hba.conf",
    Lack.CPU: "its workers were starved of CPU. Check its CPU limits and the other programs on its machine",
}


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
        before = self.cuts
        self.cuts = tuple(cut for cut, at in self._since.items() if now - at >= self._cut_after_s)
        return self.cuts != before

    def moves(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> dict[int, str]:
        """The groups that this node must hand over now, and the node that takes each."""
        if not cluster.cuts or now < self._move_at:
            return {}
        handoffs = {}
        for group, targets in misplaced(cluster, routes).items():
            if routes[group].node != cluster.node:
                continue
            ready = [name for name in targets if cluster.can_lead(name, group)]
            if ready:
                handoffs[group] = ready[0]
        if handoffs:
            self._moves = 1 if now - self._move_at >= BACKOFF_RESET_S else self._moves + 1
            self._move_at = now + MOVE_BACKOFF_S.delay(self._moves)
        return handoffs


class _Move(Struct):
    cause: Lack
    due: float
    attempts: int = 0


class Impairments:
    """Tracks the groups that this node should hand over because of `checks`, and those that it has."""

    def __init__(self, checks: Checks) -> None:
        self.checks = checks
        self._moves: dict[int, _Move] = {}
        self._moved: dict[int, Lack] = {}
        self._starved_at = float("-inf")

    def moves(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> dict[int, str]:
        """The groups that this node must hand over now, and the node that takes each."""
        if not self.checks.update(cluster, routes, now, offers_cpu=Lack.CPU not in self._moved.values()):
            return {}
        self._update_moved(cluster, routes, now)
        before = self._moves
        self._moves = {}  # a move whose reason has ended is forgotten, and so waits WORSE_FOR_S again
        handoffs = {}
        for entry in routes:
            if entry.node != cluster.node:
                continue
            better = self._better_node(cluster, entry)
            if better is None:
                continue
            target, cause = better
            move = before.get(entry.group, _Move(cause, now + WORSE_FOR_S))
            self._moves[entry.group] = move
            if now < move.due:
                continue
            handoffs[entry.group] = target
            move.cause = cause
            move.attempts += 1
            extends_drain = cause is Lack.CPU and move.attempts % DRAIN_ATTEMPTS != 0
            if not extends_drain:
                move.due = now + MOVE_BACKOFF_S.delay(move.attempts)
        return handoffs

    def _better_node(self, cluster: ClusterState, entry: RouteEntry) -> tuple[str, Lack] | None:
        """The best backup's node and its main advantage, if the primary suffers from not having that."""
        group = entry.group
        symptoms = self._symptoms(cluster, entry)
        if not symptoms:
            return None
        # Trouble with ports or storage counts only if the tests blame this node. Starvation always counts.
        own = symptoms & (_lacks(cluster, entry.node, group) | Lack.CPU)
        if not own:
            return None
        candidates = {}
        for name in entry.replicas:
            if name == entry.node or name in cluster.cut_from:
                continue
            if name in cluster.checks and cluster.can_lead(name, group):
                # A backup is presumed to share the primary's problems, unless its tests show otherwise.
                presumed = own & self._unproven(cluster.checks[name], group)
                candidates[name] = _lacks(cluster, name, group) | presumed
        best = min(candidates.values(), default=own)
        if best >= own:
            return None
        targets = [name for name, lacks in candidates.items() if lacks == best]
        main_advantage = max(own & ~best)
        return targets[group % len(targets)], main_advantage  # equally good nodes share the groups

    def _symptoms(self, cluster: ClusterState, entry: RouteEntry) -> Lack:
        """What the group's primary, which is on this node, suffers from."""
        symptoms = Lack.NOTHING
        if entry.group in self.checks.disconnected:
            symptoms |= Lack.PORTS
        worker = cluster.worker(entry.node, entry.group)
        if worker is not None and worker.storage == "down":
            symptoms |= Lack.STORAGE
        if entry.group in self.checks.starved:
            symptoms |= Lack.CPU
        return symptoms

    def _unproven(self, results: CheckResults, group: int) -> Lack:
        """What the tests of a backup's node do not show it to have."""
        unproven = Lack.NOTHING
        if not results.reaches_storage:
            unproven |= Lack.STORAGE
        # Load never suspends a worker, so a busy machine is better for one that is suspended.
        is_suspended = self.checks.starved.get(group, False)
        has_cpu = results.cpu == "spare" or (results.cpu == "busy" and is_suspended)
        if not has_cpu:
            unproven |= Lack.CPU
        return unproven

    def _update_moved(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> None:
        if cluster.has_starved_worker:
            self._starved_at = now
        remembered = Lack.CPU if now - self._starved_at < STARVED_MEMORY_S else Lack.NOTHING
        tried = self._moved | {group: move.cause for group, move in self._moves.items() if move.attempts}
        self._moved = {}
        for entry in routes:
            if entry.group not in tried:
                continue
            is_served_here = entry.node == cluster.node and entry.state == READY
            if is_served_here and entry.group not in self._moves:
                continue  # the group has stayed or come back, and has no reason to move
            lasting_causes = _lacks(cluster, cluster.node, entry.group) | remembered
            if tried[entry.group] in lasting_causes:
                self._moved[entry.group] = tried[entry.group]

    def alerts(self, node: str, routes: Sequence[RouteEntry]) -> Iterable[Alert]:
        """Say which primaries have left this node and why, for as long as the cause lasts."""
        for cause in sorted({*self._moved.values()}):
            entries = (entry for entry in routes if self._moved.get(entry.group) is cause)
            if groups := ", ".join(str(entry.group) for entry in entries if entry.node != node):
                text = (
                    f"Node {node} has handed groups {groups} to other nodes, because {EXPLANATIONS[cause]}. "
                    "When this alert has ended, `cs-cluster balance` moves them back."
                )
                yield Alert("primary-moved", f"node:{node}", text[:RECORD_TEXT_CHARS])


def _lacks(cluster: ClusterState, node: str, group: int) -> Lack:
    """The failed tests of ports and storage. A blocked connection is blamed on the end that has more of them,
    or in a tie on the listening one."""
    checks = cluster.checks
    links = [(name, to) for name, results in checks.items() for each, to in results.blocked if each == group]
    outgoing, incoming = Counter(name for name, _ in links), Counter(to for _, to in links)
    blamed = {name if outgoing[name] > incoming[to] else to for name, to in links}
    lacks = Lack.NOTHING
    if node in blamed:
        lacks |= Lack.PORTS
    if node in checks and checks[node].reaches_storage is False:
        lacks |= Lack.STORAGE
    return lacks


def _down(cluster: ClusterState) -> Iterable[Cut]:
    records = cluster.alive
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
    while True:
        cuts = {name: len(cluster.cut_from.get(name, set()) & left) for name in left}
        affected = [name for name in left if cuts[name]]
        if not affected:
            return left
        # Drop the node that costs the fewest primaries for each cut that goes with it.
        left.remove(min(affected, key=lambda name: (primaries.get(name, 0) / cuts[name], -order[name])))
