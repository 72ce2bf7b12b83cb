"""The interface between a replica and its worker: grants, delivery of committed entries, and handoff.

Upholds rules 4 and 5. Both depend on ordering: a worker receives Deliver, Committed and Role in the order in
which they are created here, so Role(PRIMARY) arrives after everything that the worker must apply first.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from connserver.cluster.codec import encode
from connserver.cluster.messages import log
from connserver.cluster.messages.workers import (
    BACKUP,
    DRAINING,
    GAP,
    OVERLOADED,
    PRIMARY,
    STALE_GRANT,
    BarrierPassed,
    Committed,
    Deliver,
    Rebase,
    Refused,
    Role,
)
from connserver.cluster.states import WorkerRoleName
from connserver.protocol.ids import GroupId
from connserver.util.backoff import Backoff
from gossip.consensus.protocol import (
    NO_GRANT,
    RECONFIG_MARKER,
    Entry,
    Grant,
    ReplicaAlert,
    SendToWorker,
    Status,
    config_number,
    entry_crc,
)
from gossip.consensus.records import Append, DurableGroup
from gossip.consensus.replica_state import Host, PeerReplica, ReplicaState

NO_CHANGE = encode(log.Entry([]))
"""The empty entry that a worker applies in place of a reconfiguration entry."""


class Handoff(Struct, frozen=True):
    """A leadership transfer in progress. If `target` is None, any ready backup may take over.

    With `reconfigures`, the worker is being drained for a reconfiguration instead.
    """

    target: str | None
    until: float
    drained: bool
    reconfigures: bool = False


class WorkerSide(ReplicaState):
    """The layer that connects the log to the worker."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        self.handoff: Handoff | None = None
        self.handoff_due = now
        """The earliest time for a handoff that a missing worker or a full disk causes; see `back_off`."""
        self.handoffs_in_a_row = 0
        self.attached_at = now
        self.barrier_passed = 0
        """The highest acknowledged barrier. The worker learns of it only once earlier leases have expired."""

    def send_to_worker(self, message: Any) -> None:
        """Add a message for the worker to this turn's effects."""
        self.outgoing.effect(SendToWorker(self.group, message))

    @property
    def role(self) -> Role:
        """The Role message that describes the worker's current role."""
        name: WorkerRoleName = BACKUP
        if self.grant:
            name = DRAINING if self.handoff else PRIMARY
        attached = self.worker_op is not None
        return Role(
            group=self.group,
            grant=self.grant,
            role=name,
            era=self.era,
            view=self.view,
            attached=attached,
            commit=self.commit,
            archived=self.archived_op,
            gossip=self.host.boot,
            cluster_id=self.host.cluster_id,
            level=self.host.level,
        )

    # --- attaching and detaching ---

    def attach(self, after: int, state: int, now: float) -> None:
        """Attach a worker whose state includes op `state` and nothing uncommitted.

        The worker receives the entries after `after`, which is at most `state`. Both may exceed this
        replica's commit index and head, because a snapshot can be newer than a replica that was offline.
        """
        assert after <= state, (after, state)
        self.now = now
        self.forget_worker()
        self.worker_op, self.worker_state_op = after, state
        self.attached_at = now
        self.send_to_worker(self.role)
        self.ack_due = True  # tells the primary that a worker is ready
        self.mark()

    def detach(self, now: float, final_payloads: tuple[bytes, ...] = ()) -> bool:
        """Handle the exit of the worker process, and return whether this replica is still the primary.

        If it is, it appends `final_payloads`, which record what was running at the time of the crash.
        """
        self.now = now
        is_primary = bool(self.grant) and self.leads
        if is_primary:
            for payload in final_payloads:
                self._append_own(payload)
        self.forget_worker()
        self.ack_due = self.heartbeat_due = True  # so that both backups report their position now
        self.handoff_due = now
        self.mark_and_tick()
        return is_primary

    def forget_worker(self) -> None:
        """Drop the worker's grant, its position and its pending barriers."""
        self.grant = NO_GRANT
        self.host.mark_lease_changed(self.group)
        self.worker_op = None
        self.barriers.clear()
        if self.handoff:
            self.handoff = replace(self.handoff, drained=True)

    def revoke(self) -> None:
        """Revoke the grant (rule 5). Whatever the worker executed beyond the commit index is void."""
        self.handoff = None
        self.barriers.clear()
        if self.grant:
            self.grant = NO_GRANT
            self.host.mark_lease_changed(self.group)
            self.worker_op = None
            self.send_to_worker(self.role)

    def rebase_worker(self) -> None:
        """Make the worker load a new snapshot, because the log that it followed was discarded."""
        attached = self.worker_op is not None
        self.revoke()
        if attached:
            self.worker_op = None
            self.send_to_worker(Rebase(self.group, self.era, self.log.base))

    # --- entries and barriers from the worker ---

    def submit(self, grant: Grant, first_op: int, payloads: tuple[bytes, ...], now: float) -> None:
        """Append the entries that the worker executed, skipping those already in the log (rule 5).

        If the first one was already reported as committed, the worker missed that report, so it is repeated.
        """
        self.now = now
        refusal = self.refusal(grant, first_op)
        if refusal:
            self.send_to_worker(Refused(grant, first_op, refusal, self.log.head))
            return
        if self.worker_op is not None and first_op <= self.worker_op:
            self.send_to_worker(Committed(grant, self.worker_op))
        for payload in payloads[self.log.head + 1 - first_op :]:
            self._append_own(payload)

    def refusal(self, grant: Grant, first_op: int) -> str:
        """Why submitted entries cannot be accepted, as `Refused.reason`; "" if they can."""
        if not grant or grant != self.grant or not self.leads:
            return STALE_GRANT  # rule 5
        if first_op > self.log.head + 1:
            return GAP
        if self.handoff:
            # Rule 10: a draining worker's entries are accepted even with a full disk. The handoff cannot
            # finish without them, and the backups commit them.
            return ""
        # A full log can be trimmed only after a snapshot has reached an archive that has lost data.
        is_full = self.host.payload_bytes > self.host.timing.log_bytes and first_op > self.snapshot_op
        if self.rejects_entries or is_full:
            return OVERLOADED
        return ""

    def _append_own(self, payload: bytes) -> None:
        op = self.log.head + 1
        self.append(Append(self.group, Entry(op, self.view, entry_crc(op, payload), payload)))
        self.mark()

    def request_barrier(self, grant: Grant, token: int, now: float) -> None:
        """Answer with BarrierPassed once a barrier published from now on has been acknowledged.

        All requests of a turn share one barrier.
        """
        self.now = now
        if not grant or grant != self.grant or not self.leads:
            self.send_to_worker(Refused(grant, 0, STALE_GRANT, self.log.head))
        elif len(self.barriers) >= self.host.timing.waiting_barriers:
            self.send_to_worker(Refused(grant, 0, OVERLOADED, self.log.head))
        else:
            if self.barrier == self.barrier_sent:
                self.barrier += 1
            self.barriers.append((self.barrier, token))
            self.mark()

    def confirm_archive_ahead(self, op: int, now: float) -> bool:
        """Whether the archive's `op`, which is beyond this primary's log, cannot stem from a later primary.

        That takes a barrier from after `op` was first seen (rule 6), so the caller has to ask again.
        """
        self.now = now
        if self.archive_check is None or self.archive_check[0] != op:
            self.barrier += 1
            self.archive_check = op, (self.host.generation, self.barrier)
            self.mark()
        _, barrier = self.archive_check
        answers = [peer.last_ok for peer in self.peers.values()]
        return not answers or any(answer is not None and answer.barrier >= barrier for answer in answers)

    def pass_barriers(self, number: int) -> None:
        """Release the barriers up to `number`, which a backup has acknowledged in this view (rule 6)."""
        self.barrier_passed = max(self.barrier_passed, number)
        if self.now < self.old_leases_until:
            return  # rule 12: an earlier primary may still hold a lease
        while self.barriers and self.barriers[0][0] <= number:
            self.send_to_worker(BarrierPassed(self.grant, self.barriers.popleft()[1]))

    # --- at the end of a turn ---

    def flush_worker(self) -> None:
        """Send the worker what has been committed, and a grant if rule 4 allows it."""
        if self.worker_op is None:
            return
        if self.grant:
            # Rule 12: report no commit while an earlier primary may still hold a lease.
            if self.commit > self.worker_op and self.now >= self.old_leases_until:
                self.worker_op = self.commit
                self.send_to_worker(Committed(self.grant, self.commit))
            return
        # Rule 11: the entries that the worker needs were truncated, so it must load a newer snapshot.
        if self.worker_op < self.log.base:
            self.worker_op = None
            self.send_to_worker(Rebase(self.group, self.era, self.log.base))
            return
        while self.worker_op < self.commit:
            entries = self.log.after(self.worker_op, self.commit, self.host.timing.chunk_bytes)
            self.worker_op = entries[-1].op
            payloads = [entry.payload for entry in entries]
            payloads = [NO_CHANGE if payload[:1] == RECONFIG_MARKER else payload for payload in payloads]
            self.send_to_worker(Deliver(self.group, self.era, entries[0].op, payloads))
        if self.may_grant():
            self.grant = self.host.next_grant(config_number(self.view), self.placement.index(self.me))
            self.host.mark_lease_changed(self.group)
            self.handoffs_in_a_row = 0
            self.send_to_worker(self.role)
            self.host.count("grants")

    def may_grant(self) -> bool:
        """Whether the whole log is committed and applied (rule 4) and its configuration is open (rule 13).

        With a full disk, a grant is given only after no other replica has been able to take over for a while.
        The worker then serves reads, and writes are refused.
        """
        if not self.leads or self.handoff is not None:
            return False
        if self.now < self.old_leases_until and not self.may_execute_early:
            return False  # rule 12: an earlier primary may still hold a lease
        if self.disk_full and self.peers and self.now < self.handoff_due:
            return False
        if self.commit != self.log.head or self.worker_op != self.commit:
            return False
        if self.worker_state_op > self.commit:
            return False  # the worker has loaded a snapshot that is newer than this log
        return self.reconfig_entry is None

    @property
    def archive_problem(self) -> str:
        """An error text if the worker's snapshot contains more than was ever committed.

        Only a primary that receives acknowledgements and has committed its whole log can tell, and only
        after `suspicion_ms`: a former primary that was replaced without noticing also has less than the
        archive.
        """
        is_authoritative = self.leads and not self.silent and self.commit == self.log.head
        if self.worker_op is None or not is_authoritative or self.worker_state_op <= self.commit:
            return ""
        if self.now - self.attached_at <= self.host.timing.suspicion:
            return ""
        return (
            f"the archive is ahead of the log: it has op {self.worker_state_op}, "
            f"and the log ends at op {self.log.head}; see `cs-cluster recover`"
        )

    @property
    def problem(self) -> str:
        """A description of any problem that needs an operator, or ""."""
        return self.alerted or self.archive_problem

    @property
    def needs_recovery(self) -> bool:
        """Whether `problem` asks the operator to start a new era."""
        return self.alert_needs_recovery if self.alerted else bool(self.archive_problem)

    # --- handoff ---

    def resign(self, target: str | None, now: float) -> str:
        """Start a handoff, or change its target. Returns an error message, or "" on success.

        A worker reports only once that it has drained, so a repeated call preserves that report.
        """
        self.now = now
        if not self.leads:
            return f"group {self.group}: {self.me} is not its primary (view {self.view}, {self.status.value})"
        if not self.peers:
            return f"group {self.group}: {self.me} holds its only replica"
        if target is not None and target not in self.peers:
            others = ", ".join(self.peers)
            return (
                f"group {self.group}: {target} is not another replica of it; the other replicas are {others}"
            )
        until = now + self.host.timing.handoff_ms / 1000
        drained = not self.grant or (self.handoff is not None and self.handoff.drained)
        self.handoff = Handoff(target, until, drained)
        if self.grant:
            self.send_to_worker(self.role)
        self.heartbeat_due = True  # bring both backups up to date, since either may be the successor
        self.mark_and_tick()
        return ""

    def awaits_successor(self, target: str | None) -> bool:
        """Whether a handoff would pause a serving worker although its target cannot take over yet."""
        candidates = [peer for peer in self.peers.values() if target in (None, peer.name)]
        return bool(self.grant and candidates) and not any(peer.ready for peer in candidates)

    def drained(self, grant: Grant, now: float) -> None:
        """Record that the worker has submitted everything it executed and accepts no more requests."""
        self.now = now
        if self.handoff and grant == self.grant:
            self.handoff = replace(self.handoff, drained=True)
            self.mark()

    @property
    def wants_successor(self) -> bool:
        """Whether this replica is looking for another one to take over as primary."""
        return bool(self.peers) and (self.worker_op is None or self.handoff is not None or self.disk_full)

    def successor(self) -> PeerReplica | None:
        """The backup that can take over without a pause, if the group is to be handed over now."""
        if not self.leads or self.commit != self.log.head:
            return None
        target: str | None = None
        if self.handoff:
            if not self.handoff.drained:
                return None
            target = self.handoff.target
        elif self.disk_full:
            if self.grant:
                return None
        elif self.worker_op is not None or self.now < self.handoff_due:
            return None
        for peer in self.peers.values():
            is_eligible = peer.ready and peer.match == self.log.head
            if is_eligible and target in (None, peer.name):
                return peer
        return None

    def leave_full_disk(self) -> None:
        """Begin a handoff if the disk is full and another replica could take over."""
        is_due = self.disk_full and self.grant and not self.handoff and self.now >= self.handoff_due
        if is_due and any(peer.ready for peer in self.peers.values()):
            self.resign(None, self.now)

    def cancel_expired_handoff(self) -> None:
        """Cancel a handoff whose target was not ready in time."""
        if self.handoff and self.now > self.handoff.until:
            target = self.handoff.target or "any other replica"
            self.handoff = None
            if self.disk_full:
                self.back_off()
            self.outgoing.effect(
                ReplicaAlert(self.group, f"handoff to {target} was cancelled: it was not ready in time")
            )
            if self.grant:
                self.send_to_worker(self.role)

    def back_off(self) -> None:
        """Delay the next handoff for lack of a worker, with exponential backoff."""
        first = self.host.timing.first_worker_ms / 1000 if self.view == 0 else 0.0
        self.handoffs_in_a_row += 1
        backoff = Backoff(self.host.timing.suspicion, self.host.timing.handoff_backoff_max_ms / 1000)
        self.handoff_due = self.now + max(backoff.delay(self.handoffs_in_a_row), first)

    def set_disk_full(self, full: bool, now: float) -> None:
        """Refuse new entries and hand the group off while the disk is full (rule 10).

        View changes use reserved space. If no other replica can take over, this one keeps serving reads.
        """
        self.now = now
        if full and not self.disk_full and self.grant:
            self.handoff_due = now
        self.disk_full = full
        self.ack_due = True  # tells the primary whether this replica could take over
        self.leave_full_disk()
        self.mark_and_tick()

    @property
    def worker_ready(self) -> bool:
        """Whether a worker could take over on this node."""
        return self.worker_op is not None and self.status is Status.NORMAL and not self.disk_full
