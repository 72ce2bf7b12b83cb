"""The primary's way to another roster: wait for the new nodes, drain the worker, close.

Guards rule 13. Nothing of a change is stored but its closing, so any primary can continue or drop it.
"""

from __future__ import annotations

from connserver.protocol.ids import GroupId
from gossip.consensus.following import PATIENCE_S, Following
from gossip.consensus.protocol import (
    NO_BARRIER,
    Closing,
    Recover,
    ReplicaAlert,
    ReplicaNodes,
    closing_payload,
    first_view,
    roster_of,
)
from gossip.consensus.records import DurableGroup
from gossip.consensus.replica_state import Host, PeerReplica
from gossip.consensus.worker_side import Handoff

IN_STEP = 256
"""The roster is closed when the nodes that are new in the next one lack fewer entries than this."""
LOST_S = 3.0
"""A follower that was silent for so long does not count as one."""


class Succession(Following):
    """The layer that changes the roster."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        self.wanted_at = self.next_drain_at = now
        self.counts_from = NO_BARRIER  # only acknowledgements of this barrier count for a closing

    # --- what the node wants ---

    def want(self, nodes: ReplicaNodes, now: float) -> None:
        """These nodes are to hold the group: see `ReplicaSet.want_roster`."""
        self.now = now
        if nodes != self.wanted:
            self.wanted, self.wanted_at, self.next_drain_at = nodes, now, now
            self.wake()
        if nodes == self.placement:
            self.wanted = self.placement  # the same object is found to be equal at once
        for name in [name for name in self.followers if self._follower(name) is None]:
            del self.followers[name]
        self.leave_if_released()

    @property
    def new_nodes(self) -> ReplicaNodes:
        """Those that are wanted and not in the roster."""
        return tuple(name for name in self.wanted or () if name not in self.placement)

    @property
    def is_changing(self) -> bool:
        """Whether this primary is on the way to another roster, and all new nodes are there."""
        if self.wanted is None or self.wanted == self.placement or not self.leads:
            return False
        return all(self._follower(name) is not None for name in self.new_nodes)

    @property
    def wants_successor(self) -> bool:
        if self.worker_op is None or self.handoff is not None or self.disk_full:
            return bool(self.peers) or self.handoff is not None or self.is_changing
        return self.wanted is not None and self.wanted is not self.placement and self.is_changing

    def _follower(self, name: str) -> PeerReplica | None:
        found = self.followers.get(name)
        return found if found is not None and self.now - found.contact_at <= LOST_S else None

    @property
    def waits(self) -> str:
        """What a change waits for, if it takes long."""
        if self.wanted in (None, self.placement) or not self.leads or self.now - self.wanted_at < PATIENCE_S:
            return ""
        behind = [name for name in self.wanted or () if not self._is_in_step(name)]
        copied = [name for name in behind if name not in self.placement]
        if copied:
            return f"the log of group {self.group} is being copied to {' and '.join(copied)}"
        if behind:
            return f"group {self.group} moves as soon as {' and '.join(behind)} is in step"
        if self._first_primary(self._near_head) is None:
            return f"group {self.group} moves as soon as one of {', '.join(self.wanted or ())} has a worker"
        return f"group {self.group} moves as soon as its worker has finished what it is executing"

    # --- the primary: drain, then close ---

    def _match(self, name: str) -> int:
        """Up to where a node has the log on disk, as it has acknowledged in this view."""
        if name == self.me:
            return self.durable_head
        peer = self._heard(name)
        return -1 if peer is None else peer.match

    def _heard(self, name: str) -> PeerReplica | None:
        """What is known of another node; while the worker drains, only if it has acknowledged since then."""
        peer = self.peers.get(name) or self._follower(name)
        if peer is None or not self._is_draining:
            return peer
        return peer if peer.last_ok is not None and peer.last_ok.barrier >= self.counts_from else None

    @property
    def _is_draining(self) -> bool:
        return self.handoff is not None and self.handoff.closes

    def _count_anew(self) -> None:
        """Rule 13: what was acknowledged before counts for no closing, even if it arrives later."""
        self.barrier += 1
        self.counts_from = self.host.generation, self.barrier
        self.mark()

    def on_recover(self, sender: str, message: Recover) -> None:
        """Its sender has lost its log, or is about to drop it, so the next roster cannot count on it."""
        super().on_recover(sender, message)
        self.followers.pop(sender, None)
        peer = self.peers.get(sender)
        if peer is not None:
            peer.match, peer.last_ok = -1, None
            self.mark()  # so that its next acknowledgement is processed even if it is an earlier one again
        if self._is_draining:
            self._count_anew()

    @property
    def _near_head(self) -> int:
        return max(0, self.log.head - IN_STEP)

    def _is_in_step(self, name: str) -> bool:
        return self._match(name) >= self._near_head

    def _have(self, op: int) -> bool:
        """Whether a majority of the wanted nodes has the log up to here."""
        nodes = self.wanted or ()
        return sum(self._match(name) >= op for name in nodes) > len(nodes) // 2

    def _first_primary(self, op: int) -> str | None:
        """The wanted node that takes over soonest: one with a ready worker, or this one. None: wait."""
        nodes = self.wanted or ()
        for name in nodes:
            peer = self._heard(name)
            if peer is not None and peer.ready and peer.match >= op:
                return name
        if self.me in nodes:
            return self.me
        if self.grant:
            return None
        return next((name for name in nodes if self._match(name) >= op), None)

    def change_roster(self) -> None:
        """One step towards the wanted roster, if this primary can make one."""
        if not self.is_changing:
            if self.handoff and self.handoff.closes:
                self._go_on_serving()  # another wish has called the change off, or a new node is gone
            return
        if self.closing is not None or self.takes_no_entries:
            return
        if self.handoff is None:
            in_step = all(map(self._is_in_step, self.new_nodes)) and self._have(self._near_head)
            if in_step and self.now >= self.next_drain_at and self._first_primary(self._near_head):
                self._drain()
        elif self.handoff.closes and self.handoff.drained:
            self._close()

    def _drain(self) -> None:
        self._count_anew()
        self.handoff = Handoff(
            None, self.now + self.host.timing.handoff_ms / 1000, drained=not self.grant, closes=True
        )
        if self.grant:
            self.send_to_worker(self.role)
        self.wake()

    def _go_on_serving(self) -> None:
        self.handoff = None
        if self.grant:
            self.send_to_worker(self.role)

    def _close(self) -> None:
        """Rule 13."""
        head = self.log.head
        if self.commit != head or self.now < self.free_at or not self._have(head):
            return
        first = self._first_primary(head)
        nodes = self.wanted
        if first is None or nodes is None:
            return
        view = first_view(roster_of(self.view) + 1)
        while nodes[view % len(nodes)] != first:
            view += 1
        self.revoke()
        self._append_own(closing_payload(Closing(view, nodes)))
        self.heartbeat_due = True
        self.host.count("rosters_closed")

    def successor(self) -> PeerReplica | None:
        if self.closing is not None or (self.handoff and self.handoff.closes):
            return None
        return super().successor()

    def call_off_handoff(self) -> None:
        handoff = self.handoff
        if handoff and handoff.closes and self.now > handoff.until:
            self.next_drain_at = self.now + self.host.timing.handoff_ms / 1000
            self._go_on_serving()
            text = f"the change to {', '.join(self.wanted or ())} was put off: they were not in step in time"
            self.host.effect(ReplicaAlert(self.group, text))
        else:
            super().call_off_handoff()

    # --- the next roster ---

    @property
    def is_closed(self) -> bool:
        """Whether the closing has committed."""
        return self.commit == self.log.head and self.closing is not None

    def enter_next(self) -> None:
        """The closing has committed, so this log is complete."""
        closing = self.closing
        assert closing is not None
        self.enter(closing.view, closing.nodes)
