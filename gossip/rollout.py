"""Decides when this node restarts with other settings: one node after the other, while all others serve.
Pure.

    NONE ──outdated, all others serve──▶ ASKS ──all others know it──▶ TURN ──restart──▶ RETURNS ──▶ NONE

There is no lock and no leader. A node shows in its record that it asks, and waits until the heartbeats of all
others say that they have this record. From then on none of them begins. Of several nodes that ask at the same
time, the first one in the list of nodes begins. A node that has its turn hands its groups over, and then lets
the supervisor restart its processes. When it is complete again, it gets its groups back, and the next one
asks.

Invariant: two nodes never have their turn at once. If one does not come back, the others keep what they have.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import Enum
from typing import Final

from connserver.cluster.messages import Heartbeat, NodeRecord, RouteEntry
from connserver.runtime.process import ENTRY_MODULES
from gossip.membership.cluster_state import LIVING, ClusterState
from gossip.routing.table import READY

REPEAT_S: Final = 2.5
"""A handoff is cancelled after two seconds; then it is tried again. So is the request for a restart."""
TURN_S: Final = 20.0
"""A node whose restart does not begin within this time gets its groups back, and asks again."""
RETURN_S: Final = 20.0
"""A restarted node that does not get its groups back within this time leaves them to the others."""


class Turn(Enum):
    """Whether a node restarts for new settings, as its record says it."""

    NONE = ""
    ASKS = "asks"
    TURN = "turn"
    RETURNS = "returns"
    FAILED = "failed"
    """It could not start with the settings in force, and uses the former ones."""


AWAY: Final = frozenset({Turn.TURN.value, Turn.RETURNS.value})
Version = tuple[int, int]
"""The incarnation and version of a record."""


class Rollout:
    """`led`: the groups that this node has handed over for its restart. `reason`: what it waits for, or
    ""."""

    def __init__(self, node: str, led: Iterable[int]) -> None:
        self.led = frozenset(led)
        self.turn = Turn.RETURNS if self.led else Turn.NONE
        self.reason = ""
        self._node = node
        self._asked: Version | None = None
        """Of the first record of this node that says that it asks."""
        self._known: dict[str, tuple[Version, Version]] = {}
        """By peer: the versions of this node's record and of its own in its last heartbeat."""
        self._complete_at: float | None = None
        """Since when this node has been complete again after its restart."""
        self._tried_at: dict[int, float] = {}
        self._begun_at = self._restarted_at = float("-inf")

    def heard(self, peer: str, heartbeat: Heartbeat) -> None:
        """An accepted peer has sent a heartbeat."""
        versions = {row.node: (row.incarnation, row.version) for row in heartbeat.records}
        self._known[peer] = versions.get(self._node, (0, 0)), versions.get(peer, (0, 0))

    def update(
        self,
        cluster: ClusterState,
        routes: Sequence[RouteEntry],
        newest: str,
        named: Collection[str],
        *,
        is_outdated: bool,
        now: float,
    ) -> bool:
        """Follow the state of the cluster. Returns whether `turn` has changed, which the record must say at
        once.

        `newest`: the hash of the settings in force; `named`: the nodes in them.
        """
        before = self.turn
        if not is_outdated and before is Turn.NONE:
            self.reason = ""
            return False
        others = [name for name in self._peers(cluster) if name in named]
        found = (obstacle(cluster, name, newest, is_named=name in named) for name in self._peers(cluster))
        self.reason = next(filter(None, found), "")
        if self.turn is Turn.TURN and now - self._begun_at >= TURN_S:
            self.reason = "other nodes do not serve its groups, or its supervisor does not restart it"
        if not is_outdated or self.reason:
            if self.turn in (Turn.ASKS, Turn.TURN):
                self._to(Turn.RETURNS if self.led else Turn.NONE)
            if self.turn is Turn.RETURNS:
                self._return(cluster, routes, now)
        elif self.turn in (Turn.NONE, Turn.RETURNS):
            self._to(Turn.ASKS)
        elif (
            self.turn is Turn.ASKS
            and self._is_said(cluster)
            and all(self._yields(cluster, name) for name in others)
        ):
            self._to(Turn.TURN)
            self._begun_at = now
            self.led |= {*self._leads(routes)}
        return self.turn is not before

    def to_move(self, routes: Sequence[RouteEntry], now: float) -> list[int]:
        """The groups that must move now: to other nodes if this one has its turn, or back to it."""
        if self.turn is Turn.TURN:
            found = self._leads(routes)
        elif self.turn is Turn.RETURNS and self._complete_at is not None:
            found = [
                row.group for row in self._shared(routes) if row.group in self.led and row.node != self._node
            ]
        else:
            return []
        due = [group for group in found if now - self._tried_at.get(group, float("-inf")) >= REPEAT_S]
        self._tried_at.update(dict.fromkeys(due, now))
        return due

    def must_restart(self, routes: Sequence[RouteEntry], now: float) -> bool:
        """Whether the supervisor must restart this node now, because the others serve its groups."""
        rows = [row for row in self._shared(routes) if row.group in self.led]
        is_served = all(row.state == READY and row.node != self._node for row in rows)
        is_served &= not self._leads(routes)
        if self.turn is not Turn.TURN or not is_served or now - self._restarted_at < REPEAT_S:
            return False
        self._restarted_at = now
        return True

    def _peers(self, cluster: ClusterState) -> list[str]:
        return [name for name in cluster.states if name != self._node]

    def _return(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> None:
        if incomplete(cluster, self._node):
            self._complete_at = None
            return
        if self._complete_at is None:
            self._complete_at = now
        is_back = all(row.node == self._node for row in self._shared(routes) if row.group in self.led)
        if is_back or now - self._complete_at >= RETURN_S:
            self.led = frozenset()
            self._to(Turn.NONE)

    def _shared(self, routes: Sequence[RouteEntry]) -> list[RouteEntry]:
        """The groups of this node that other nodes can serve."""
        return [row for row in routes if self._node in row.replicas and len(row.replicas) > 1]

    def _leads(self, routes: Sequence[RouteEntry]) -> list[int]:
        """Those of them that this node serves now."""
        return [row.group for row in self._shared(routes) if row.node == self._node and row.state == READY]

    def _is_said(self, cluster: ClusterState) -> bool:
        """Whether the record of this node says that it asks."""
        record = cluster.current(self._node)
        if self._asked is None and _turn_of(record) == Turn.ASKS.value and record is not None:
            self._asked = record.incarnation, record.version
        return self._asked is not None

    def _yields(self, cluster: ClusterState, name: str) -> bool:
        """Whether another node knows that this one asks, and does not go first."""
        assert self._asked is not None
        if cluster.states[name] != "alive":
            return True  # `obstacle`: it did not ask, and needs an answer of this node before it begins
        of_this, of_other = self._known.get(name, ((0, 0), (0, 0)))
        record = cluster.current(name)
        if record is None or of_this < self._asked or (record.incarnation, record.version) < of_other:
            return False
        names = [*cluster.states]
        is_first = names.index(self._node) < names.index(name)
        return _turn_of(record) in (Turn.NONE.value, *[Turn.ASKS.value] * is_first)

    def _to(self, turn: Turn) -> None:
        if turn is not self.turn:
            self.turn, self._asked, self._complete_at = turn, None, None


def obstacle(cluster: ClusterState, name: str, newest: str, *, is_named: bool = True) -> str:
    """Why this node cannot restart because of the node `name`, or "".

    Either that one is away for new settings, or does not work with them, or groups would stop without both.
    `is_named`: it is in the settings in force, and not about to leave the cluster. One that is lost and is
    being replaced stops nothing, although groups pause: only then can they move to the new node.
    """
    if not is_named and cluster.states[name] not in LIVING:
        return ""
    turn, record = _turn_of(cluster.records.get(name)), cluster.current(name)
    may_be_away = turn in AWAY or (turn and cluster.states[name] != "alive")  # it may have its turn by now
    if turn == Turn.FAILED.value and is_named:
        return f"node {name} could not start with them, and uses the former ones"
    if may_be_away and is_named:
        return f"node {name} restarts with other settings"
    if record is not None and record.settings is not None and record.settings.running == newest:
        return incomplete(cluster, name)
    if cluster.placement is None:
        return ""
    own = cluster.current(cluster.node)
    useful = {row.group for row in own.positions if row.ready} if own is not None else set()
    return _lacks(cluster, name, useful & cluster.placement.groups_of(name))


def incomplete(cluster: ClusterState, name: str) -> str:
    """What a node lacks, or "". Groups that no node can serve do not count: new settings may repair them."""
    rows = [row for row in cluster.processes if row.node == name and row.role in ENTRY_MODULES]
    for row in rows:
        if row.state != "ready" and row.role != "worker":
            return f"{row.name} is {row.state}" + (f": {row.reason}" if row.reason else "")
    groups = cluster.placement.groups_of(name) if cluster.placement else frozenset()
    records = [cluster.current(each) for each, state in cluster.states.items() if state == "alive"]
    able = {row.group for record in records if record for row in record.positions if row.ready}
    return _lacks(cluster, name, groups & able) or (
        "" if rows else f"the processes of {name} are not known yet"
    )


def _lacks(cluster: ClusterState, name: str, groups: Collection[int]) -> str:
    """Which of these groups a node could not serve, or ""."""
    record = cluster.current(name) if cluster.states[name] == "alive" else None
    if record is None:
        return f"node {name} is {cluster.states[name]}" if groups else ""
    lacking = sorted({*groups} - {row.group for row in record.positions if row.ready})
    return f"the copy of group {lacking[0]} on {name} is not up to date" if lacking else ""


def _turn_of(record: NodeRecord | None) -> str:
    return record.settings.turn if record is not None and record.settings is not None else ""
