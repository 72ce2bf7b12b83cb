"""The primary's part in a reconfiguration: wait for the learners, drain the worker, append the entry.

Upholds rule 13. The reconfiguration entry is the only thing stored, so until it exists any primary can
continue or abandon the change.
"""

from __future__ import annotations

from connserver.protocol.ids import GroupId
from gossip.consensus.learner import SLOW_RECONFIG_S, Learner
from gossip.consensus.protocol import (
    NO_BARRIER,
    ReconfigEntry,
    Recover,
    ReplicaAlert,
    ReplicaNodes,
    config_number,
    encode_reconfig_entry,
    first_view,
)
from gossip.consensus.records import DurableGroup
from gossip.consensus.replica_state import Host, PeerReplica
from gossip.consensus.worker_side import Handoff

MAX_LEARNER_LAG = 256
"""A reconfiguration proceeds once the new nodes are at most this many entries behind."""
LEARNER_TIMEOUT_S = 3.0
"""A learner that has been silent for this long is forgotten."""
LOST_REPLICA_S = 60.0
"""A replica that has been silent for this long is worth less than a new one that has only the log."""


class Reconfiguration(Learner):
    """The layer that moves the group to another configuration."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        self.target_set_at = self.next_drain_at = now
        self.min_ack_barrier = NO_BARRIER  # rule 13: acknowledgements of older barriers do not count

    # --- the target configuration ---

    def set_target(self, nodes: ReplicaNodes, now: float) -> None:
        """Set the nodes that should hold the group; see `ReplicaHost.set_target_config`."""
        self.now = now
        if nodes != self.target_nodes:
            self.target_nodes = nodes
            self.target_set_at = now
            self.next_drain_at = now
            self.mark_and_tick()
        if nodes == self.placement:
            self.target_nodes = self.placement  # so that `wants_successor` can compare by identity
        for name in [name for name in self.learners if self._learner(name) is None]:
            del self.learners[name]
        self.leave_if_released()

    @property
    def new_nodes(self) -> ReplicaNodes:
        """The target nodes that are not in the current configuration."""
        return tuple(name for name in self.target_nodes or () if name not in self.placement)

    @property
    def is_reconfiguring(self) -> bool:
        """Whether this primary has a different target configuration, and every new node is a learner."""
        if self.target_nodes is None or self.target_nodes == self.placement or not self.leads:
            return False
        return all(self._learner(name) is not None for name in self.new_nodes)

    @property
    def wants_successor(self) -> bool:
        if self.worker_op is None or self.handoff is not None or self.disk_full:
            return bool(self.peers) or self.handoff is not None or self.is_reconfiguring
        return (
            self.target_nodes is not None
            and self.target_nodes is not self.placement
            and self.is_reconfiguring
        )

    def _learner(self, name: str) -> PeerReplica | None:
        learner = self.learners.get(name)
        return learner if learner is not None and self.now - learner.contact_at <= LEARNER_TIMEOUT_S else None

    @property
    def waits(self) -> str:
        """What a slow reconfiguration is waiting for, or ""."""
        if self.target_nodes is None or self.target_nodes == self.placement:
            return ""
        if not self.leads or self.now - self.target_set_at < SLOW_RECONFIG_S:
            return ""
        behind = [name for name in self.target_nodes if not self._is_caught_up(name)]
        copied = [name for name in behind if name not in self.placement]
        if copied:
            return f"the log of group {self.group} is being copied to {' and '.join(copied)}"
        if behind:
            return f"group {self.group} moves as soon as {' and '.join(behind)} has caught up"
        if self._first_primary(self._near_head) is None:
            targets = ", ".join(self.target_nodes or ())
            return f"group {self.group} moves as soon as one of {targets} has a worker"
        if awaited := " and ".join(self._awaited_workers()):
            return f"group {self.group} moves as soon as its worker on {awaited} is ready"
        return f"group {self.group} moves as soon as its worker has finished what it is executing"

    # --- the primary: drain, then append the reconfiguration entry ---

    def _match(self, name: str) -> int:
        """The op up to which a node has acknowledged the log in this view (Raft's matchIndex)."""
        if name == self.me:
            return self.durable_head
        peer = self._progress_of(name)
        return -1 if peer is None else peer.match

    def _progress_of(self, name: str) -> PeerReplica | None:
        """A peer's or learner's progress. While the worker drains, None until it sends a fresh
        acknowledgement."""
        peer = self.peers.get(name) or self._learner(name)
        if peer is None or not self._is_draining:
            return peer
        is_fresh = peer.last_ok is not None and peer.last_ok.barrier >= self.min_ack_barrier
        return peer if is_fresh else None

    @property
    def _is_draining(self) -> bool:
        return self.handoff is not None and self.handoff.reconfigures

    def _require_fresh_acks(self) -> None:
        """Rule 13: start a new barrier, so that earlier acknowledgements do not count even if they arrive
        late."""
        self.barrier += 1
        self.min_ack_barrier = self.host.generation, self.barrier
        self.mark()

    def on_recover(self, sender: str, message: Recover) -> None:
        """Forget the sender's progress: it has lost its log or is about to drop it (rules 13 and 16)."""
        super().on_recover(sender, message)
        self.learners.pop(sender, None)
        peer = self.peers.get(sender)
        if peer is not None:
            peer.match = -1
            peer.last_ok = None
            self.mark()  # so that its next acknowledgement is processed even if it repeats the last one
        if self._is_draining:
            self._require_fresh_acks()

    @property
    def _near_head(self) -> int:
        return max(0, self.log.head - MAX_LEARNER_LAG)

    def _is_caught_up(self, name: str) -> bool:
        return self._match(name) >= self._near_head

    def _has_quorum_at(self, op: int) -> bool:
        """Whether a majority of the target nodes has the log up to `op`."""
        nodes = self.target_nodes or ()
        return sum(self._match(name) >= op for name in nodes) > len(nodes) // 2

    def _awaited_workers(self) -> list[str]:
        """The new nodes that would replace a replica, but cannot serve yet.

        The old replica counts even without a worker, which may merely be restarting.
        """
        targets = self.target_nodes or ()
        dropped = [name for name in self.placement if name not in targets]
        if all(map(self._is_lost_replica, dropped)):
            return []  # the group gives up nothing that could serve
        learners = {name: self._learner(name) for name in self.new_nodes}
        return [name for name, learner in learners.items() if learner is None or not learner.ready]

    def _is_lost_replica(self, name: str) -> bool:
        return name != self.me and self.now - self.peers[name].contact_at > LOST_REPLICA_S

    def _first_primary(self, op: int) -> str | None:
        """The target node that can take over soonest: one with a ready worker, or this one. None: wait."""
        nodes = self.target_nodes or ()
        for name in nodes:
            peer = self._progress_of(name)
            if peer is not None and peer.ready and peer.match >= op:
                return name
        if self.me in nodes:
            return self.me
        if self.grant:
            return None
        return next((name for name in nodes if self._match(name) >= op), None)

    def advance_reconfiguration(self) -> None:
        """Take the next step towards the target configuration, if there is one."""
        if not self.is_reconfiguring:
            if self.handoff and self.handoff.reconfigures:
                self._resume_serving()  # the target has changed, or a learner is gone
            return
        if self.reconfig_entry is not None or self.rejects_entries:
            return
        if self.handoff is None:
            caught_up = all(map(self._is_caught_up, self.new_nodes)) and self._has_quorum_at(self._near_head)
            can_serve = self._first_primary(self._near_head) and not self._awaited_workers()
            if caught_up and can_serve and self.now >= self.next_drain_at:
                self._drain()
        elif self.handoff.reconfigures and self.handoff.drained:
            self._append_reconfig_entry()

    def _drain(self) -> None:
        self._require_fresh_acks()
        self.handoff = Handoff(
            None, self.now + self.host.timing.handoff_ms / 1000, drained=not self.grant, reconfigures=True
        )
        if self.grant:
            self.send_to_worker(self.role)
        self.mark_and_tick()

    def _resume_serving(self) -> None:
        self.handoff = None
        if self.grant:
            self.send_to_worker(self.role)

    def _append_reconfig_entry(self) -> None:
        """Append the reconfiguration entry, if the conditions of rule 13 hold."""
        head = self.log.head
        # Everything has committed, no earlier lease is in force, and the next majority has the log.
        if self.commit != head or self.now < self.old_leases_until or not self._has_quorum_at(head):
            return
        first = self._first_primary(head)
        nodes = self.target_nodes
        if first is None or nodes is None or self._awaited_workers():
            return
        view = first_view(config_number(self.view) + 1)
        while nodes[view % len(nodes)] != first:
            view += 1
        self.revoke()
        self._append_own(encode_reconfig_entry(ReconfigEntry(view, nodes)))
        self.heartbeat_due = True
        self.host.count("reconfig_entries")

    def successor(self) -> PeerReplica | None:
        if self.reconfig_entry is not None or (self.handoff and self.handoff.reconfigures):
            return None
        return super().successor()

    def cancel_expired_handoff(self) -> None:
        handoff = self.handoff
        if handoff and handoff.reconfigures and self.now > handoff.until:
            self.next_drain_at = self.now + self.host.timing.handoff_ms / 1000
            self._resume_serving()
            targets = ", ".join(self.target_nodes or ())
            text = f"the change to {targets} was postponed: they did not catch up in time"
            self.outgoing.effect(ReplicaAlert(self.group, text))
        else:
            super().cancel_expired_handoff()

    # --- the next configuration ---

    @property
    def reconfig_committed(self) -> bool:
        """Whether the reconfiguration entry has committed."""
        return self.commit == self.log.head and self.reconfig_entry is not None

    def enter_next(self) -> None:
        """Enter the next configuration, now that the reconfiguration entry has committed (rule 14)."""
        reconfig_entry = self.reconfig_entry
        assert reconfig_entry is not None
        self.enter(reconfig_entry.view, reconfig_entry.nodes)
