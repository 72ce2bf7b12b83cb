"""One replica of one partition group: its entry points and the protocol's normal operation.

`ReplicaHost` calls `handle`, `written`, `tick` and `flush`, and the methods in `worker_side` on behalf of
workers. This is the top layer of those listed in `gossip.consensus`.
"""

from __future__ import annotations

from msgspec import Struct

from connserver.protocol.ids import GroupId
from gossip.consensus.learner import Tenure
from gossip.consensus.protocol import (
    PARTICIPATING,
    CurrentConfig,
    Entries,
    Entry,
    ExitView,
    Fetch,
    Form,
    FormOk,
    GetView,
    Higher,
    JoinView,
    LearnerStatus,
    Prepare,
    PrepareOk,
    Recover,
    RecoverResponse,
    ReplicaMessage,
    ReplicaNodes,
    Status,
    View,
    config_number,
)
from gossip.consensus.reconfiguration import Reconfiguration
from gossip.consensus.records import DurableGroup
from gossip.consensus.repair import Transfer
from gossip.consensus.replica_state import Host

NEVER = float("-inf")


class ReplicaStatus(Struct, frozen=True):
    """A snapshot of a replica's state, for `status` and metrics."""

    group: GroupId
    era: int
    view: int
    log_view: int
    status: Status | LearnerStatus
    primary: str
    head: int
    commit: int
    base: int
    archived_op: int
    worker_ready: bool
    placement: ReplicaNodes
    problem: str
    waits: str = ""
    """What a slow reconfiguration is waiting for."""
    needs_recovery: bool = False
    """Whether `problem` asks for `cs-cluster recover`."""


class Replica(Reconfiguration):
    """The top layer: message dispatch, Prepare and PrepareOk, and timers."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        # The last messages sent. An equal message reuses the object, whose encoding `wire` has cached.
        self._prepared: Prepare | None = None
        self._acked: PrepareOk | None = None
        self._acked_at = NEVER
        self.old_leases_expired = False  # whether the worker of this view may reply
        self._heartbeat: Prepare | None = None  # the last one received in this view
        self._ahead_op = 0  # the next primary was sent entries up to here, the other backup up to sent_op
        self._entries_at = NEVER  # when entries were sent last

    # --- messages ---

    def handle(self, sender: str, message: ReplicaMessage, now: float, answered_at: float = NEVER) -> bool:
        """Process one message from a peer whose generation has been checked.

        `answered_at` is the boot clock time at which this node sent the last bundle that the peer had
        received. Returns True if the message repeats the previous one and only shows that its sender is alive
        (see `idle_bundles`).
        """
        self.now = now
        if sender not in self.peers:  # rule 15
            self.on_foreign_message(sender, message)
            return False
        if message.view == self.view and message.era == self.era and self.status is Status.NORMAL:
            if type(message) is Prepare:  # nearly all messages are these two
                if message == self._heartbeat:
                    self.note_alive(sender, message, now)
                    self.ack_due = True
                    self.host.mark_idle(self.group)
                    return True
                self.on_prepare(sender, message)
                return False
            if type(message) is PrepareOk:
                self.extend_lease(answered_at)
                if message == self.peers[sender].last_ok and not self.wants_successor:
                    self.note_alive(sender, message, now)
                    return True
                self.on_prepare_ok(sender, message)
                return False
        self._handle_rare(sender, message)
        return False

    def note_alive(self, sender: str, message: ReplicaMessage, at: float, acked_at: float = NEVER) -> None:
        """Record that a peer repeated its last message at `at`, and was last acknowledged at `acked_at`."""
        if type(message) is PrepareOk:
            peer = self.peer_state(sender)  # it may have left the configuration meanwhile
            peer.contact_at = max(peer.contact_at, at)
            peer.vote_until = NEVER
        else:
            self.primary_seen_at = max(self.primary_seen_at, at)
            if acked_at > NEVER:
                self.promise(message.view, acked_at)  # rule 12: a repeated acknowledgement promises too

    def _handle_rare(self, sender: str, message: ReplicaMessage) -> None:
        match message:
            case Recover():
                self.on_recover(sender, message)
            case RecoverResponse():
                self.on_recover_response(sender, message)
            case Form():
                self.on_form(sender, message)
            case FormOk():
                self.on_form_ok(sender, message)
            case CurrentConfig():
                self.on_current_config(sender, message)
            case _:
                self._handle_in_era(sender, message)

    def _handle_in_era(self, sender: str, message: ReplicaMessage) -> None:
        if message.era != self.era:
            if message.era < self.era and type(message) is GetView:
                self.on_foreign_message(sender, message)  # the new era may be on other nodes
            elif message.era < self.era:
                self.send_higher(sender)
            elif self.era:
                self.end_era(message.era)
            return
        if self.status is Status.FORMING and type(message) is not Higher:
            self.opened_by(sender)  # (Higher also announces an era that is not open yet)
        if self.status in PARTICIPATING:
            if self.is_learner or config_number(message.view) != config_number(self.view):  # rule 15
                self.on_foreign_message(sender, message)
            else:
                self._handle_in_group(sender, message)
        elif self.status is Status.RECOVERING and type(message) is Entries and message.view == self.view:
            self.on_entries(sender, message)

    def _handle_in_group(self, sender: str, message: ReplicaMessage) -> None:
        if self.lease_promise.view >= 0 and sender == self.primary_of(self.lease_promise.view):
            self.end_promise_if_primary_left(message)
        match message:
            case ExitView():
                self.on_exit_view(sender, message)
            case JoinView():
                self.on_join_view(sender, message)
            case View():
                self.on_view(sender, message)
            case GetView():
                if message.view > self.view:
                    self.ask_view(sender)
                else:
                    self.on_get_view(sender, message)
            case _ if message.view > self.view:
                self.ask_view(sender)
            case _ if message.view < self.view:
                self.on_lower_view(sender, message)
            case Fetch():
                self.on_fetch(sender, message)
            case Entries():
                self.on_entries(sender, message)
            case Prepare() if sender == self.primary_of(self.view):
                self.primary_seen_at = self.now  # the view that this replica is joining has begun
            case _:
                pass

    def on_lower_view(self, sender: str, message: ReplicaMessage) -> None:
        """Rule 2: a message of a lower view has no effect; its sender is told of the higher one."""
        if type(message) is not Higher and type(message) is not Entries:
            self.send_higher(sender)

    # --- normal operation ---

    def on_prepare(self, sender: str, message: Prepare) -> None:
        """Append the entries that continue the log, or fetch the gap. PrepareOk follows at the next flush."""
        if sender != self.primary_of(message.view) or self.install_write:
            return
        self.primary_seen_at = self.now
        self.peers[sender].vote_until = NEVER  # rule 7: taking part in the view withdraws a vote
        if message.quiescent != self.primary_is_quiescent:
            self.primary_is_quiescent = message.quiescent
            self.tick_soon()  # the suspicion timeout has changed
        if message.barrier > self.barrier_seen:
            self.barrier_seen = message.barrier
        self.ack_due = True
        self.mark()
        if self.rejects_entries and message.prev_op + len(message.entries) > self.log.head:
            return  # rule 10
        if not self.append_matching(message.prev_op, message.prev_view, message.entries):
            self.fetch(sender)
            return
        if message.commit > self.commit:
            self.set_commit(min(message.commit, self.log.head))
        if message.archived > self.archived_op:
            self.archived_op = message.archived
        self.truncate()
        if not message.entries and self.commit >= message.commit:
            self._heartbeat = message

    def on_prepare_ok(self, sender: str, message: PrepareOk) -> None:
        """Record that a backup's log is durable up to `message.head` in this view."""
        if not self.leads:
            return
        peer = self.peers[sender]
        peer.contact_at = self.now
        peer.vote_until = NEVER
        peer.ready = message.ready
        if message != peer.last_ok:
            self.mark()  # invalidates idle bundles, in case the peer returns to its previous message
        peer.last_ok = message
        if self.barriers and message.barrier[0] == self.host.generation:  # rule 6: this process's barrier
            self.pass_barriers(message.barrier[1])
        if peer.match < message.head <= self.log.head:
            peer.match = message.head
            self.advance_commit()
        if self.wants_successor:
            self.mark()

    @property
    def _can_defer_backup(self) -> bool:
        """Whether the next primary alone can commit new entries, so that the other backup may wait."""
        if (
            not self.peers
            or self.is_learner
            or self.host.quiescent
            or self.wants_successor
            or self.now >= self.host.heartbeat_from
        ):
            return False
        return self.peers[self._next_primary].match >= self.commit

    @property
    def _next_primary(self) -> str:
        return self.primary_of(self.view + 1)

    def advance_commit(self) -> None:
        """Rule 1: commit the entries that a majority has acknowledged as durable in this view."""
        heads = sorted([self.durable_head, *(peer.match for peer in self.peers.values())])
        self.set_commit(heads[-self.majority])

    # --- the shell's reports ---

    def written(self, upto: int, now: float) -> None:
        """Handle the completion of all writes up to number `upto`, and send what was waiting for them (rule
        2)."""
        self.now = now
        before = self.durable_head
        while self.writing and self.writing[0][0] <= upto:
            _, self.durable_head, self.written_bytes = self.writing.popleft()
        if 0 < self.view_write <= upto:
            self.view_write = 0
            self.view_is_durable()
        if 0 < self.form_write <= upto:
            self.form_write = 0
        if 0 < self.left_write <= upto:
            self.host.drop(self.group)
            return
        if 0 < self.open_write <= upto:
            self.open_write = 0
            self.open_group()
        if 0 < self.install_write <= upto:
            self.install_write = 0
            if self.status is Status.RECOVERING:
                self.finish_recovery()
            else:
                self.install_is_durable()
        if self.durable_head != before and self.status is Status.NORMAL:
            if self.leads:
                self.advance_commit()
            else:
                self.ack_due = True
                self.mark()

    def reset_view_state(self) -> None:
        self._heartbeat = None
        self._ahead_op = 0
        self.old_leases_expired = False
        self.tick_soon()
        super().reset_view_state()

    def install_transfer(self, transfer: Transfer, commit: int) -> None:
        """A recovering replica promises the view in the same write."""
        if self.status is Status.RECOVERING:
            self.promise_recovered_view()
        super().install_transfer(transfer, commit)

    @property
    def is_settled(self) -> bool:
        """Whether this replica has nothing to do until the next event."""
        return self.status is Status.NORMAL and not (self.resigned or self.silent or self.wants_successor)

    def tick(self, now: float) -> None:
        """Check timeouts. Called at least every `tick_ms`, unless `idle_until` is later."""
        self.now = now
        self.alert_if_left_behind()
        match self.status:
            case _ if self.is_learner and self.tick_learner():
                pass
            case Status.NORMAL:
                if self.is_primary or now - self.primary_seen_at > self.silence_timeout:
                    self.vote_if_suspicious()
                if self.is_primary and self.wants_successor:
                    self.cancel_expired_handoff()
                    self.leave_full_disk()
                    self.mark()
                else:
                    self.idle_until = self.suspicion_at()
                self._check_lease_expiry()
            case Status.VIEW_CHANGE:
                self.tick_view_change()
                self.vote_if_suspicious()
            case _:
                self.tick_recovery()

    def _check_lease_expiry(self) -> None:
        """Rule 12: let a new primary's worker reply once the leases of earlier primaries have expired."""
        if not self.leads or self.old_leases_expired:
            return
        self.old_leases_expired = self.now >= self.old_leases_until
        if self.old_leases_expired:
            self.pass_barriers(self.barrier_passed)
            self.host.mark_lease_changed(self.group)
            self.mark()
        else:
            self.idle_until = min(self.idle_until, self.old_leases_until)

    def loop_was_late(self, seconds: float, now: float) -> None:
        """Rule 7: this process was blocked for `seconds`, which must not count as silence of its peers."""
        self.now = now
        self.primary_seen_at = min(self.now, self.primary_seen_at + seconds)
        for peer in self.peers.values():
            peer.contact_at = min(self.now, peer.contact_at + seconds)

    def on_partial_message(self, node: str, now: float) -> None:
        """Handle a chunk of a long message from a peer.

        The peer is alive, and need not be asked again for what it is sending. If it is the primary, it is
        sent an acknowledgement, so that it knows this replica is alive too.
        """
        self.now = now
        peer = self.peers.get(node)
        if peer is None:
            return
        peer.contact_at = now
        if peer.is_asked:
            peer.asked_at = now
        if self.status in PARTICIPATING and node == self.primary_of(self.view):
            self.primary_seen_at = now
            if self.status is Status.NORMAL:
                self.ack_due = True
                self.host.mark_idle(self.group)

    def peer_restarted(self, node: str) -> None:
        """Forget what a restarted peer has acknowledged, since it may have lost its disk (rule 8)."""
        super().peer_restarted(node)
        peer = self.peers.get(node)
        if peer:
            peer.match = -1
            peer.ready = False
            peer.last_ok = None
            peer.vote_until = NEVER
            self.host.wake()
            self.joins.pop(node, None)
            self.formed.discard(node)
            self.mark()

    # --- the end of a turn ---

    def request_heartbeat(self) -> None:
        """Send a heartbeat at the end of the turn, if this replica is the primary."""
        if self.leads and (self.peers or self.learners) and not self.silent:
            self.heartbeat_due = True
            self.host.mark_idle(self.group)

    def flush(self, now: float) -> None:
        """Send and deliver what this turn produced."""
        self.now = now
        reconfig_committed = (
            self.log.ends_with_reconfig and self.status is Status.NORMAL and self.reconfig_committed
        )
        if self.status is Status.NORMAL:
            if not self.leads:
                if self.ack_due:
                    self._ack()
            elif not self._hand_off():
                self.advance_reconfiguration()
                self.heartbeat_due |= reconfig_committed  # so that the backups learn of the commit too
                self._publish_stream()
        if self.worker_op is not None:
            self.flush_worker()
        if reconfig_committed:
            self.enter_next()

    def _hand_off(self) -> bool:
        """Leave the view if a successor is ready. Returns whether it did."""
        if not self.wants_successor:
            return False
        successor = self.successor()
        if successor is None:
            return False
        self.host.count("handoffs")
        self.leave_for(self.next_view_of(successor.name))
        return True

    def _publish_stream(self) -> None:
        first_sent = max(self.sent_op, self._ahead_op)
        for_all = self.heartbeat_due or self.barrier > self.barrier_sent
        if self.silent or not (for_all or first_sent < self.log.head):
            return
        if self.barrier > self.barrier_sent:
            self.host.wake()  # frequent heartbeats keep a lease alive for the next reads
        elif first_sent < self.log.head:
            self.host.note_submit()
            is_frequent = self.now - self._entries_at < self.host.timing.heartbeat / 2
            self._entries_at = self.now
            if is_frequent and not for_all and self._can_defer_backup and self._send_ahead(first_sent):
                return
        self.heartbeat_due = False
        self.barrier_sent = self.barrier
        if not self.peers:
            self.pass_barriers(self.barrier)  # rule 6: no other node can have become primary
            if not self.learners:
                self.sent_op = self.log.head
                return
        self.sent_op = max(self.sent_op, self.log.base)
        while True:
            prev = self.sent_op
            entries = self.log.after(prev, self.log.head, self.host.timing.chunk_bytes)
            self.sent_op = prev + len(entries)
            self.outgoing.publish(self._prepare(prev, entries))
            if self.sent_op == self.log.head:
                return

    def _send_ahead(self, prev: int) -> bool:
        """Send new entries only to the next primary; the next heartbeat has them for both backups.

        False if they are too large for one message.
        """
        entries = self.log.after(prev, self.log.head, self.host.timing.chunk_bytes)
        if prev + len(entries) < self.log.head:
            return False
        self._ahead_op = self.log.head
        self.outgoing.send(self._next_primary, self._prepare(prev, entries))
        self.host.count("sent_ahead")
        return True

    def _prepare(self, prev: int, entries: tuple[Entry, ...]) -> Prepare:
        prev_view = self.log.view_at(prev)
        assert prev_view is not None
        message = Prepare(
            self.group, self.era, self.view, prev, prev_view, entries,
            self.commit, (self.host.generation, self.barrier), self.archived_op, self.host.quiescent,
        )  # fmt: skip
        if message == self._prepared:  # the same object again: `wire` has cached its bytes
            return self._prepared
        self._prepared = message
        return message

    def _ack(self) -> None:
        self.ack_due = False
        # No acknowledgement before an install is durable (rule 2), or while leaving the group (rule 16).
        if self.durable_head < 0 or self.is_primary or self.tenure is Tenure.LEAVING:
            return
        message = PrepareOk(
            self.group, self.era, self.view, self.durable_head, self.barrier_seen, self.worker_ready
        )
        if self._acked is None or message != self._acked:
            self._acked = message
        elif self.writing and self.now - max(self._acked_at, self.writing_since) < self.host.timing.retry:
            # Nothing new, and the pending write will trigger an acknowledgement, unless the disk has stalled.
            self.host.note_withheld_ack()
            return
        self._acked_at = self.now
        self.send(self.primary_of(self.view), self._acked)
        self.promise(self.view, self.now)  # rule 12

    # --- status ---

    def describe(self) -> ReplicaStatus:
        return ReplicaStatus(
            group=self.group,
            era=self.era,
            view=self.view,
            log_view=self.log_view,
            status=LearnerStatus.FOLLOWING if self.is_learner or self.pending_config else self.status,
            primary=self.primary_of(self.view) if self.status in PARTICIPATING else "",
            head=self.log.head,
            commit=self.commit,
            base=self.log.base,
            archived_op=self.archived_op,
            worker_ready=self.worker_ready,
            placement=self.placement,
            problem=self.problem,
            waits=self.waits,
            needs_recovery=self.needs_recovery,
        )

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two events."""
        self.log.check_invariants()
        assert self.log.base <= self.commit <= self.log.head
        assert self.log.base <= self.archived_op
        assert self.log_view <= self.view or self.status is Status.RECOVERING
        assert self.durable_head <= self.log.head
        assert self.log.head_view <= max(self.log_view, 0), "an entry of a view that was not installed"
        if self.status is Status.NORMAL:
            assert self.log_view == self.view and not self.view_write
        if self.grant:
            assert self.leads and self.worker_op is not None
            assert self.commit >= self.inherited, "granted before the inherited entries committed"
        if self.leads:
            assert self.sent_op <= self.log.head
        if self.worker_op is not None and self.grant:
            assert max(self.worker_op, self.worker_state_op) <= self.commit
