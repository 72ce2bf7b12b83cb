"""Decides when this node restarts, with new settings or for an upgrade: one node at a time. No I/O.

    NONE ──outdated──▶ REQUESTED ──seen by all others──▶ RESTARTING ──restart──▶ RETURNING ──▶ NONE
    NONE ──claimed───▶ REQUESTED ──seen by all others──▶ UPGRADING ──restart, catch up──▶ NONE

There is no lock and no leader. While all other nodes serve, an outdated node publishes a request in its
record, and waits until all their heartbeats show that they have that record. From then on none of them
starts a restart. Among simultaneous requests, the node that comes first in the list of nodes wins. It hands
its groups off and then has the supervisor restart its processes. Once it is fully operational it takes its
groups back, and the next node makes its request.

An upgrade replaces the supervisor too, so a task of the host performs the handoffs and the restart
(`connserver.admin.host.upgrade_turn`). That task publishes a *claim*, which holds back restarts for new
settings, and waits for UPGRADING. The nodes of one host are upgraded together.

Workers that crash with outdated settings may never catch up. Nodes that have such workers restart first, and
neither wait for each other's nor hand groups to them.

Invariant: two nodes never restart at once, nor a healthy one while another replays its log. If one does not
come back, the others keep their settings. No restart ends the last complete copy of a group.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import Enum
from typing import Final

from connserver.cluster.admin_api.status import (
    UPGRADE_CLAIMS,
    UPGRADE_RESTARTS,
    UPGRADE_TURN,
    is_restarting_host,
)
from connserver.cluster.messages import Heartbeat, NodeRecord, OperationRecord, RouteEntry
from connserver.cluster.states import LIVING, RestartPhaseName
from connserver.runtime.process import ENTRY_MODULES
from gossip.admin.last_copies import restart_risk
from gossip.membership.cluster_state import ClusterState
from gossip.routing.table import READY
from gossip.settings.replay import Replays

RETRY_INTERVAL_S: Final = 2.5
"""The retry interval for handoffs, which are cancelled after two seconds, and for the restart request."""
RESTART_TIMEOUT_S: Final = 20.0
"""A node whose restart has not started within this time takes its groups back and requests another turn."""
RETURN_TIMEOUT_S: Final = 20.0
"""A restarted node that does not get its groups back within this time leaves them to the others."""


class RestartPhase(Enum):
    """A node's phase in a rolling restart, as published in its record."""

    NONE = ""
    REQUESTED = "asks"
    RESTARTING = "turn"
    RETURNING = "returns"
    UPGRADING = UPGRADE_TURN
    FAILED = "failed"
    """The node could not start with the active settings, and is using the previous ones."""


AWAY: Final = frozenset({RestartPhase.RESTARTING.value, RestartPhase.RETURNING.value})
Version = tuple[int, int]
"""The incarnation and version of a record."""


class Rollout:
    """`led` holds the groups that this node handed off for its restart. `reason` is what it is waiting
    for."""

    def __init__(self, node: str, led: Iterable[int]) -> None:
        self.led = frozenset(led)
        self.phase = RestartPhase.RETURNING if self.led else RestartPhase.NONE
        self.reason = ""
        self.is_for_upgrade = False
        """Whether `phase` belongs to an upgrade."""
        self._node = node
        self._replays = Replays()
        self._request: Version | None = None
        """The version of this node's first record that shows its request."""
        self._known: dict[str, tuple[Version, Version]] = {}
        """By peer: the versions of this node's record and of its own in its last heartbeat."""
        self._complete_at: float | None = None
        """When this node became fully operational again after its restart."""
        self._tried_at: dict[int, float] = {}
        self._servable: set[int] = set()
        """The groups that this node's workers could take over. Players would wait for one that is loading."""
        self._excused: dict[str, set[int]] = {}
        """By peer: the groups whose crashed workers this node does not wait for."""
        self._begun_at = self._restarted_at = float("-inf")

    def on_heartbeat(self, peer: str, heartbeat: Heartbeat) -> None:
        """Record which versions of the node records an accepted peer's heartbeat lists."""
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
        task: OperationRecord | None,
        now: float,
    ) -> bool:
        """Advance the state machine. Returns whether `phase` has changed, which must be published at once.

        `newest` is the digest of the active settings, and `named` are the nodes that they list.
        `task` is the one that runs on this host.
        """
        before = self.phase
        claim = self._effective_claim(task)
        if self.is_for_upgrade != (claim is not None):
            # Peers that have acknowledged an earlier request may not have seen the claim.
            self.is_for_upgrade = claim is not None
            self._enter(RestartPhase.NONE)
        if claim is not None:
            self._advance_upgrade(cluster, claim)
        elif not is_outdated and self.phase is RestartPhase.NONE:
            self.reason, self._replays = "", Replays()
        elif now - self._restarted_at >= RETRY_INTERVAL_S:
            # Until then the supervisor may be stopping this node, so no other must get the turn.
            self._advance_settings(cluster, routes, newest, named, is_outdated=is_outdated, now=now)
        return self.phase is not before

    def _effective_claim(self, task: OperationRecord | None) -> OperationRecord | None:
        if task is None or not is_restarting_host(task):
            return None
        if self.phase.value in AWAY:
            return None  # a restart for new settings has begun, and must end first
        return task

    def _advance_upgrade(self, cluster: ClusterState, claim: OperationRecord) -> None:
        replaying = self._replays.update(cluster)
        if claim.step > UPGRADE_CLAIMS:
            # The host has its turn already, and keeps it until this node has caught up.
            self.reason = unready_reason(cluster, self._node) or replaying.get(self._node, "")
            is_away = claim.step == UPGRADE_RESTARTS or self.reason
            self._enter(RestartPhase.UPGRADING if is_away else RestartPhase.NONE)
            return
        others = [name for name in self._peers(cluster) if _claim_of(cluster, name) != claim.subject]
        blockers = (_upgrade_blocker(cluster, name) or replaying.get(name, "") for name in others)
        self.reason = next(filter(None, blockers), "")
        if self.reason or not _claim_of(cluster, self._node):
            self._enter(RestartPhase.NONE)
        elif self.phase is RestartPhase.NONE:
            self._enter(RestartPhase.REQUESTED)
        elif self._is_acknowledged(cluster, others):
            self._enter(RestartPhase.UPGRADING)

    def _advance_settings(
        self,
        cluster: ClusterState,
        routes: Sequence[RouteEntry],
        newest: str,
        named: Collection[str],
        *,
        is_outdated: bool,
        now: float,
    ) -> None:
        replaying = self._replays.update(cluster)
        others = [name for name in self._peers(cluster) if name in named]
        self._excused = {name: self._excused_groups(cluster, name, newest) for name in self._peers(cluster)}
        self.reason = self._peer_blocker(cluster, newest, named) or _upgrade_in_progress(cluster)
        if is_outdated and not self.reason:
            self.reason = restart_risk(cluster, routes)
        if self.phase is RestartPhase.RESTARTING and now - self._begun_at >= RESTART_TIMEOUT_S:
            self.reason = "other nodes do not serve its groups, or its supervisor does not restart it"
        if not is_outdated or self.reason:
            # No restart now. Give up any turn, and take back the groups that were handed off for it.
            if self.phase in (RestartPhase.REQUESTED, RestartPhase.RESTARTING):
                self._enter(RestartPhase.RETURNING if self.led else RestartPhase.NONE)
            if self.phase is RestartPhase.RETURNING and self._node not in replaying:
                self._return(cluster, routes, now)
        elif self.phase in (RestartPhase.NONE, RestartPhase.RETURNING):
            self._enter(RestartPhase.REQUESTED)
        elif self._is_acknowledged(cluster, others):
            self._enter(RestartPhase.RESTARTING)
            self._begun_at = now
            self.led |= {*self._leads(routes)}

    def _peer_blocker(self, cluster: ClusterState, newest: str, named: Collection[str]) -> str:
        for name, excused in self._excused.items():
            if blocker := restart_blocker(cluster, name, newest, excused, is_named=name in named):
                return blocker
            if replay := self._replays.reason(name, excused):
                return replay
        return ""

    def _excused_groups(self, cluster: ClusterState, peer: str, newest: str) -> set[int]:
        """The groups whose workers on a peer need not be ready, since both nodes crash with old settings."""
        use = cluster.settings_of(peer)
        if use is None or use.running == newest:  # the new settings may be what crashes it
            return set()
        if not self._replays.crashed_groups(cluster, self._node):
            return set()
        return self._replays.crashed_groups(cluster, peer)

    def to_move(self, routes: Sequence[RouteEntry], now: float) -> list[int]:
        """The groups to hand off now: to other nodes before this one restarts, or back to it afterwards."""
        if self.phase is RestartPhase.RESTARTING:
            groups = self._leads(routes)
        elif self.phase is RestartPhase.RETURNING and self._complete_at is not None:
            wanted = self.led & self._servable
            groups = [
                row.group for row in self._shared(routes) if row.group in wanted and row.node != self._node
            ]
        else:
            return []
        due = [
            group for group in groups if now - self._tried_at.get(group, float("-inf")) >= RETRY_INTERVAL_S
        ]
        self._tried_at.update(dict.fromkeys(due, now))
        return due

    def must_restart(self, routes: Sequence[RouteEntry], now: float) -> bool:
        """Whether the supervisor must restart this node now, because the others serve its groups."""
        if self.phase is not RestartPhase.RESTARTING:
            return False
        if now - self._restarted_at < RETRY_INTERVAL_S:
            return False  # the supervisor has just been asked
        if self._leads(routes):
            return False
        handed_off = [row for row in self._shared(routes) if row.group in self.led]
        if not all(row.state == READY and row.node != self._node for row in handed_off):
            return False
        self._restarted_at = now
        return True

    def _peers(self, cluster: ClusterState) -> list[str]:
        return [name for name in cluster.states if name != self._node]

    def _return(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> None:
        """End the phase RETURNING once this node leads its groups again, or has waited long enough."""
        self._servable = _ready_groups(cluster.current(self._node))
        if unready_reason(cluster, self._node):
            self._complete_at = None
            return
        if self._complete_at is None:
            self._complete_at = now
        is_back = all(row.node == self._node for row in self._shared(routes) if row.group in self.led)
        if is_back or now - self._complete_at >= RETURN_TIMEOUT_S:
            self.led = frozenset()
            self._enter(RestartPhase.NONE)

    def _shared(self, routes: Sequence[RouteEntry]) -> list[RouteEntry]:
        """The routes of this node's groups that have other replicas, whose workers are not excused."""
        return [row for row in routes if self._node in row.replicas and self._has_successor(row)]

    def _has_successor(self, route: RouteEntry) -> bool:
        peers = (name for name in route.replicas if name != self._node)
        return any(route.group not in self._excused.get(name, ()) for name in peers)

    def _leads(self, routes: Sequence[RouteEntry]) -> list[int]:
        """The groups that this node serves now and could hand off."""
        return [row.group for row in self._shared(routes) if row.node == self._node and row.state == READY]

    def _is_acknowledged(self, cluster: ClusterState, others: Iterable[str]) -> bool:
        """Whether this node has requested the turn, and all these nodes let it go first."""
        if self.phase is not RestartPhase.REQUESTED:
            return False
        if self._request is None:
            record = cluster.current(self._node)
            if record is None or _phase_of(record) != RestartPhase.REQUESTED.value:
                return False  # this node's record does not show the request yet
            self._request = record.incarnation, record.version
        return all(self._yields(cluster, name) for name in others)

    def _yields(self, cluster: ClusterState, name: str) -> bool:
        """Whether another node has seen this node's request and will not go first."""
        assert self._request is not None
        if cluster.states[name] != "alive":
            # `restart_blocker` found no request from it, and it cannot start without this node's answer.
            return True
        seen_own, seen_theirs = self._known.get(name, ((0, 0), (0, 0)))
        record = cluster.current(name)
        if record is None or seen_own < self._request:
            return False  # it has not seen the request
        if (record.incarnation, record.version) < seen_theirs:
            return False  # it has a newer record, which may show a request of its own
        phase = _phase_of(record)
        if phase == RestartPhase.REQUESTED.value:
            names = [*cluster.states]
            return names.index(self._node) < names.index(name)
        return phase in (RestartPhase.NONE.value, RestartPhase.FAILED.value)

    def _enter(self, phase: RestartPhase) -> None:
        if phase is not self.phase:
            self.phase = phase
            self._request = None
            self._complete_at = None


def restart_blocker(
    cluster: ClusterState, name: str, newest: str, excused: Collection[int], *, is_named: bool = True
) -> str:
    """Why node `name` prevents this node from restarting, or "".

    That node may be restarting itself, may have failed with the new settings, or may be needed for a quorum.
    `is_named` means that it is in the active settings and not about to leave the cluster. A lost node that is
    being replaced blocks nothing, although groups pause, because only after the restart can they move to the
    new node. Its workers of the `excused` groups need not be ready.
    """
    if not is_named and cluster.states[name] not in LIVING:
        return ""
    if is_named and (blocker := _phase_blocker(cluster, name)):
        return blocker
    record = cluster.current(name)
    if record is not None and record.settings is not None and record.settings.running == newest:
        return unready_reason(cluster, name)  # the new settings must work there before another node gets them
    if cluster.placement is None:
        return ""
    # A restart takes nothing from the groups that this node cannot serve anyway.
    at_stake = _ready_groups(cluster.current(cluster.node)).difference(excused)
    return _unready_replica(cluster, name, at_stake & cluster.placement.groups_of(name))


def _phase_blocker(cluster: ClusterState, name: str) -> str:
    phase = _phase_of(cluster.records.get(name))
    if phase == RestartPhase.FAILED.value:
        return f"node {name} could not start with them, and is using the previous ones"
    if phase == RestartPhase.UPGRADING.value:
        return f"node {name} is being upgraded"
    # A node that has fallen silent after its request may be restarting by now.
    may_have_begun = bool(phase) and cluster.states[name] != "alive"
    if phase in AWAY or may_have_begun:
        return f"node {name} is restarting with different settings"
    return ""


def _ready_groups(record: NodeRecord | None) -> set[int]:
    """The groups that a node could serve."""
    if record is None:
        return set()
    return {row.group for row in record.positions if row.ready}


def unready_reason(cluster: ClusterState, name: str) -> str:
    """Why a node is not fully operational, or "". Groups that no node can serve are ignored, since the new
    settings may repair them."""
    rows = [row for row in cluster.processes if row.node == name and row.role in ENTRY_MODULES]
    for row in rows:
        if row.state != "ready" and row.role != "worker":
            return f"{row.name} is {row.state}" + (f": {row.reason}" if row.reason else "")
    groups = cluster.placement.groups_of(name) if cluster.placement else frozenset()
    servable = {group for record in cluster.alive.values() for group in _ready_groups(record)}
    if reason := _unready_replica(cluster, name, groups & servable):
        return reason
    return "" if rows else f"the processes of {name} are not known yet"


def _unready_replica(cluster: ClusterState, name: str, groups: Collection[int]) -> str:
    """Why a node could not serve one of these groups, or ""."""
    if not groups:
        return ""
    if name not in cluster.alive:
        return absence(cluster, name) or f"node {name} is {cluster.states[name]}"
    lacking = sorted({*groups} - _ready_groups(cluster.alive[name]))
    return f"the replica of group {lacking[0]} on {name} is not up to date" if lacking else ""


def _upgrade_in_progress(cluster: ClusterState) -> str:
    """Name a node, which may be this one, whose upgrade is about to restart it or has just done so."""
    return next((f"node {name} is being upgraded" for name in cluster.states if _claim_of(cluster, name)), "")


def _upgrade_blocker(cluster: ClusterState, name: str) -> str:
    """Why a node of another host prevents this one's upgrade, or "".

    Unlike in `restart_blocker`, failed settings and processes do not, because the upgrade may be their fix.
    """
    if _claim_of(cluster, name):
        return f"node {name} is being upgraded"
    if _phase_of(cluster.records.get(name)) in AWAY:
        return f"node {name} is restarting with different settings"
    if (placement := cluster.placement) is None:
        return ""
    return _unready_replica(cluster, name, placement.groups_of(cluster.node) & placement.groups_of(name))


def _claim_of(cluster: ClusterState, name: str) -> str:
    """The subject of the upgrade for which a live node's host claims the turn, or ""."""
    record = cluster.living.get(name)
    if record is None or record.task is None:
        return ""
    return record.task.subject if is_restarting_host(record.task) else ""


def absence(cluster: ClusterState, name: str) -> str:
    """Why a node does not run and what to do about it, or ""."""
    state = cluster.states.get(name)
    if state is None or state in LIVING:
        return ""
    if state == "stopped" and _phase_of(cluster.records.get(name)) in AWAY:
        return f"node {name} is restarting with new settings"
    return f"node {name} is {state}; start it, or replace it"


def _phase_of(record: NodeRecord | None) -> RestartPhaseName:
    return record.settings.turn if record is not None and record.settings is not None else ""
