"""The lowest layer of a replica: its state, and helpers for writing, sending and committing.

`gossip.consensus` lists the layers. This one upholds the first half of rule 2: whatever a message promises is
durable before the message is sent. A message that depends on a write is created only when `written` reports
that write, and is never queued together with it.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Protocol

from connserver.protocol.ids import GroupId
from gossip.consensus.leases import LEASE_S, NO_LEASE, Lease, LeasePromise
from gossip.consensus.outgoing import Outgoing
from gossip.consensus.protocol import (
    NO_BARRIER,
    NO_GRANT,
    Barrier,
    GetView,
    Grant,
    Higher,
    PrepareOk,
    ReconfigEntry,
    ReplicaAlert,
    ReplicaMessage,
    ReplicaNodes,
    Status,
    config_number,
    decode_reconfig_entry,
)
from gossip.consensus.records import Append, DurableGroup, Phase, Record
from gossip.consensus.replica_log import ReplicaLog


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaTiming:
    """Periods and limits of the protocol. Safety depends on none of them."""

    heartbeat_ms: int = 20
    suspicion_ms: int = 120
    read_leases: bool = False
    """Whether primaries serve reads under a lease (rule 12). Backups give promises regardless, because the
    setting differs between nodes while it is being changed."""
    quiesce_after_ms: int = 0
    """A node becomes quiescent after its logs have been nearly idle for this long; 0 disables that."""
    wake_submits: int = 1
    """The number of turns with new entries, within one second, that wakes a node. One barrier also does."""
    retry_ms: int = 20
    """The minimum interval between repeated requests to a peer."""
    tick_ms: int = 10
    """The tick interval of a replica that is waiting for anything but the next heartbeat."""
    handoff_ms: int = 2_000
    """A planned handoff that takes longer than this is cancelled."""
    first_worker_ms: int = 2_000
    """The primary of a group's first view waits this long for its worker before it hands the group over.
    Otherwise the node that starts fastest would become primary of most groups."""
    handoff_backoff_max_ms: int = 5_000
    """A primary without a worker hands the group over. If no node has a worker, it does so less and less
    often, up to this interval."""
    tail_entries: int = 4_096
    """Entries kept below archived_op, so that a replica that was away for a short time is repaired from
    memory."""
    tail_bytes: int = 16 << 20
    """Fewer entries are kept if the payload of a group's log exceeds this."""
    keeps_checkpoints: bool = False
    """Whether logs are trimmed only up to the node's checkpoints, because the archive is on one machine."""
    checkpoint_bytes: int = 8 << 20
    """The least payload of a log that justifies a newer checkpoint."""
    chunk_bytes: int = 1 << 20
    """The payload limit of one Prepare, Entries or Deliver: far below the message size limit, and above the
    entries of any turn."""
    log_bytes: int = 1 << 30
    """The payload limit of all logs of a node. Beyond it, new entries are refused as `overloaded`."""
    unwritten_bytes: int = 64 << 20
    """The limit on a group's payload that is waiting to be written: a few seconds of a stalled disk."""
    waiting_barriers: int = 8_192
    """The limit on a group's unacknowledged barriers. A turn needs at most one, so this allows for a few
    seconds of silence."""

    @property
    def heartbeat(self) -> float:
        """In seconds."""
        return self.heartbeat_ms / 1000

    @property
    def retry(self) -> float:
        """In seconds."""
        return min(self.retry_ms, self.heartbeat_ms) / 1000

    @property
    def suspicion(self) -> float:
        """In seconds."""
        return self.suspicion_ms / 1000

    @property
    def quiescent_factor(self) -> float:
        """The factor by which quiescence lengthens the heartbeat interval and the suspicion timeout."""
        return min(QUIESCENT_FACTOR, max(1.0, MAX_QUIESCENT_SILENCE_S / self.suspicion))


MAX_VIEW = 2**63 - 1
QUIESCENT_FACTOR = 5.0
MAX_QUIESCENT_SILENCE_S = 1.0
"""The factor is reduced if detecting a lost machine would otherwise take longer than this."""


class Host(Protocol):
    """The services that a replica needs from its node. `ReplicaHost` implements them."""

    node: str
    generation: int
    boot: int
    """The number by which workers recognise this start of the gossip process."""
    cluster_id: str
    """Passed on to workers, which identify the cluster's archive by it."""
    level: int
    """The cluster's active feature level, which limits what may be sent and written."""
    timing: ReplicaTiming
    payload_bytes: int
    """The total payload of the node's logs, as of the last tick."""
    quiescent: bool
    """Whether this node sends heartbeats at the longer interval, because its logs are nearly idle."""
    quiescent_until: float
    """When this node was last quiescent. The silence of backups counts from then on."""
    outgoing: Outgoing
    """Collects what the replicas write and send in this turn."""

    def mark(self, group: GroupId) -> None:
        """Flush a changed group at the end of the turn."""

    @property
    def heartbeat_from(self) -> float:
        """The time from which published entries also serve as the next heartbeat."""

    def wake(self) -> None:
        """Leave quiescence and return to the normal heartbeat interval."""

    def note_submit(self) -> None:
        """Record that a worker has submitted entries. Frequent submissions wake the node."""

    def tick_soon(self) -> None:
        """Schedule the next tick at most `tick_ms` from now."""

    def mark_lease_changed(self, group: GroupId) -> None:
        """Recompute the group's lease at the end of the turn."""

    def mark_idle(self, group: GroupId) -> None:
        """Flush an unchanged group, to send a heartbeat or acknowledge one."""

    def note_withheld_ack(self) -> None:
        """Record that this turn's silence must not be repeated as the answer to later heartbeats."""

    def count(self, what: str) -> None:
        """Increment a counter, for metrics and the simulator's coverage."""

    def recorded(self, node: str) -> int:
        """A peer's generation as stored on this node's disk."""

    def ensure_generation(self, recorded: int) -> bool:
        """Whether this node's generation is known to be at least `recorded`; if not, it is raised."""

    def distrust_disk(self) -> None:
        """Treat all logs as lost, because the node has since run with a different disk (rule 8)."""

    def next_grant(self, config: int, index: int) -> Grant:
        """A new grant, different from all earlier ones."""

    def drop(self, group: GroupId) -> None:
        """Remove this node's replica of the group."""

    def nonce(self) -> int:
        """A random number."""


class PeerReplica:
    """A replica's view of one of its peers (Raft's per-learner progress)."""

    __slots__ = (
        "asked_at",
        "contact_at",
        "higher_at",
        "is_asked",
        "last_ok",
        "match",
        "name",
        "ready",
        "vote_until",
        "vote_view",
    )

    def __init__(self, name: str, now: float) -> None:
        self.name = name
        self.match = -1
        """The op up to which it has acknowledged the log in this view; -1 until it does."""
        self.ready = False
        """Whether its worker could take over, according to `last_ok`."""
        self.last_ok: PrepareOk | None = None
        self.contact_at = now
        # For rate limits: when it was last sent Fetch or GetView, and when it was last told that it is
        # behind.
        self.asked_at = self.higher_at = float("-inf")
        self.is_asked = False
        """Whether the last Fetch sent to it is unanswered."""
        self.vote_view = -1
        """The view that it has voted to leave. The vote counts until `vote_until`."""
        self.vote_until = float("-inf")


class ReplicaState:
    """The state of one replica. On disk: era, view, log_view, the log and its base."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        self.group = group
        self.host = host
        self.outgoing = host.outgoing
        self.me = host.node
        self.now = now
        self.era = durable.era
        self.view = durable.view
        self.log_view = durable.log_view
        self.seeded = durable.seeded
        self.coordinator = durable.coordinator
        self.log = ReplicaLog(durable.base, durable.base_view)
        for entry in durable.dense_entries() or []:
            self.log.append(entry)
        self.placement: ReplicaNodes = durable.placement
        self.peers = {name: PeerReplica(name, now) for name in self.placement if name != self.me}
        self.non_members: dict[str, PeerReplica] = {}  # senders outside the configuration
        self.status = self._status_of(durable)

        self.commit = self.log.base
        self.archived_op = self.log.base
        self.inherited = self.log.head
        """At least the head with which the view began. No grant is given before that has committed."""
        self.durable_head = self.log.head  # of log_view; -1 while an install is being written
        self.writing: deque[tuple[int, int, int]] = deque()  # (write number, head, total bytes)
        self.writing_since = now
        self.appended_bytes = self.written_bytes = 0
        self.view_write = 0  # the pending write that makes `view` durable; 0 if none
        self.install_write = 0  # the pending write of an Install record; 0 if none
        self.form_write = 0  # the pending bootstrap record; no message mentions its era meanwhile

        # Rule 2: a primary that restarts leaves its view. It may have published entries that its disk
        # never had, and would use their ops again.
        self.resigned = self.is_primary
        self.silent = False
        """Whether this primary has stopped its heartbeats, because no backup answers (rule 7)."""
        self.sent_op = self.log.head
        self.primary_seen_at = now
        self.primary_is_quiescent = False  # its next heartbeat may come late
        self.barrier = 0
        """The number of the latest barrier. It has yet to be published while it exceeds `barrier_sent`."""
        self.barrier_sent = 0
        self.barriers: deque[tuple[int, int]] = deque()  # (number, the worker's token)
        self.barrier_seen: Barrier = NO_BARRIER
        """On a backup: the primary's latest barrier, which PrepareOk echoes."""
        self.archive_check: tuple[int, Barrier] | None = None
        """An op of the archive that is beyond the log, and the barrier that began when it was first seen."""
        self.heartbeat_due = False
        self.ack_due = False
        self.disk_full = False
        self.snapshot_op = 0  # the worker can take a snapshot once this op has committed
        self.idle_until = float("-inf")  # ticks before this time are skipped
        self.worker_op: int | None = None  # the worker has, or was delivered, entries up to here
        self.worker_state_op = 0  # its state includes this op, and worker_op if that is higher
        self.alerted = ""
        """The text of the current alert. It is empty if there is none."""
        self.alert_needs_recovery = False  # meaningful only while `alerted` is set
        self.grant: Grant = NO_GRANT

        self.lease_start = float("-inf")  # send time of the latest beat answered in this view
        self.lease_promise = LeasePromise()
        # Rule 12: promises are not durable, so assume that one was given just before the restart.
        if self.peers:
            self.lease_promise.assume_after_restart(self.log_view if self.log_view == self.view else -1, now)
        self.joined_promises_until = float("-inf")  # when the promises reported in JoinViews expire
        self.joined_promise_view = MAX_VIEW  # the lowest view in which those were given

    @staticmethod
    def _status_of(durable: DurableGroup) -> Status:
        match durable.phase:
            case Phase.BLANK:
                return Status.BLANK
            case Phase.FORMING:
                return Status.FORMING
            case Phase.LOST:
                return Status.RECOVERING
            case Phase.OPEN:
                return Status.NORMAL if durable.log_view == durable.view else Status.VIEW_CHANGE

    # --- placement ---

    def primary_of(self, view: int) -> str:
        """The node that is primary in a view."""
        return self.placement[view % len(self.placement)]

    @property
    def is_primary(self) -> bool:
        """Whether this node is the primary of the current view."""
        return self.primary_of(self.view) == self.me

    @property
    def majority(self) -> int:
        """The quorum size, including this replica: two of three, or one of one."""
        return len(self.placement) // 2 + 1

    @property
    def leads(self) -> bool:
        """Whether this replica acts as primary: it is NORMAL and has not restarted in this view."""
        return self.status is Status.NORMAL and self.is_primary and not self.resigned

    def next_view_of(self, node: str, above: int = 0) -> int:
        """The lowest view above the current one (and `above`) whose primary is `node`."""
        view = max(self.view, above) + 1
        while self.primary_of(view) != node:
            view += 1
        return view

    def adopt_placement(self, placement: ReplicaNodes) -> None:
        """Switch to the placement of another configuration, or to one learned from a peer."""
        self.placement = placement
        self.peers = {name: self.peer_state(name) for name in placement if name != self.me}
        self.non_members = {}

    def peer_state(self, node: str) -> PeerReplica:
        """The state kept for a node, whether or not it is in the configuration."""
        peer = self.peers.get(node) or self.non_members.get(node)
        if peer is None:
            peer = self.non_members[node] = PeerReplica(node, self.now)
        return peer

    @property
    def is_learner(self) -> bool:
        """Whether this replica is outside the configuration: it copies the log but is in no quorum."""
        return self.me not in self.placement

    @property
    def reconfig_entry(self) -> ReconfigEntry | None:
        """The reconfiguration entry that ends this configuration, if the log has one, committed or not."""
        if not self.log.ends_with_reconfig:
            return None
        reconfig_entry = decode_reconfig_entry(self.log.entry(self.log.head).payload)
        is_next = (
            reconfig_entry is not None and config_number(reconfig_entry.view) == config_number(self.view) + 1
        )
        return reconfig_entry if is_next else None

    # --- read leases (rule 12) ---

    @property
    def has_active_promise(self) -> bool:
        """Whether a lease promise of this replica is still in force."""
        return self.now < self.lease_promise.until

    def promise(self, view: int, at: float) -> None:
        """Record the lease promise given by an acknowledgement sent in `view` at time `at`."""
        self.lease_promise.promise(view, at)

    @property
    def old_leases_until(self) -> float:
        """When the leases of all earlier primaries have expired, so that this one's worker may reply."""
        return max(self.lease_promise.until, self.joined_promises_until)

    @property
    def may_execute_early(self) -> bool:
        """Whether the worker may execute before `old_leases_until`, without being told of any commit.

        That is safe if its state contains nothing that the worker with the old lease has not executed itself.
        """
        own = self.lease_promise.only_view(self.now) if self.has_active_promise else MAX_VIEW
        return self.log.head_view <= min(own, self.joined_promise_view)

    def extend_lease(self, at: float) -> None:
        """Extend the lease, because a backup has answered a beat that was sent at time `at`."""
        if at > self.lease_start:
            self.lease_start = at
            self.host.mark_lease_changed(self.group)

    @property
    def lease(self) -> Lease:
        """The lease under which the worker may serve reads."""
        if not self.grant or not self.host.timing.read_leases or self.now < self.old_leases_until:
            return NO_LEASE
        return Lease(self.grant, self.lease_start + LEASE_S if self.peers else inf)

    # --- sending and writing ---

    def send(self, node: str, message: ReplicaMessage) -> None:
        self.outgoing.send(node, message)

    def write(self, record: Record, sync: bool = False) -> int:
        return self.outgoing.write(record, sync)

    def append(self, record: Append) -> None:
        """Add an entry to the log in memory and to the write, in the same order."""
        self.log.append(record.entry)
        # A reconfiguration entry is synced in every durability mode.
        self.note_write(self.write(record, sync=self.log.ends_with_reconfig), len(record.entry.payload))

    def note_write(self, number: int, size: int) -> None:
        """Record that write `number` makes the log durable up to the current head."""
        self.appended_bytes += size
        if not self.writing:
            self.writing_since = self.now
        if self.writing and self.writing[-1][0] == number:
            self.writing.pop()
        self.writing.append((number, self.log.head, self.appended_bytes))

    @property
    def rejects_entries(self) -> bool:
        """Whether the disk is full, or so slow that too many entries wait for it."""
        behind = self.appended_bytes - self.written_bytes > self.host.timing.unwritten_bytes
        return self.disk_full or behind

    def mark(self) -> None:
        """Flush this group at the end of the turn."""
        self.host.mark(self.group)

    def tick_soon(self) -> None:
        """Have the next tick visit this replica, regardless of `idle_until`."""
        self.idle_until = float("-inf")
        self.host.tick_soon()

    def mark_and_tick(self) -> None:
        """Flush this replica at the end of the turn, and have the next tick visit it."""
        self.tick_soon()
        self.mark()

    def alert(self, text: str, *, needs_recovery: bool) -> None:
        """Report a problem to the operator, once per cause. `needs_recovery`: a new era would solve it."""
        if text != self.alerted:
            self.alerted, self.alert_needs_recovery = text, needs_recovery
            self.outgoing.effect(ReplicaAlert(self.group, text))

    def set_commit(self, op: int) -> None:
        """Advance the commit index, which never decreases."""
        if op > self.commit:
            assert op <= self.log.head, (op, self.log.head)
            self.commit = op
            self.mark()

    def send_higher(self, node: str) -> None:
        """Reply to a message of a lower view or era, at most once per `retry_ms`."""
        if self.form_write or not self.may_answer(node):
            return
        self.send(node, Higher(self.group, self.era, self.view))

    def may_answer(self, node: str) -> bool:
        """Rate-limit replies to a peer that is behind. Returns whether one may be sent now."""
        peer = self.peer_state(node)
        if self.now - peer.higher_at < self.host.timing.retry:
            return False
        peer.higher_at = self.now
        return True

    def ask_view(self, node: str) -> None:
        """Send GetView to a peer that is in a higher view, at most once per `retry_ms`."""
        peer = self.peer_state(node)
        if self.now - peer.asked_at >= self.host.timing.retry:
            peer.asked_at = self.now
            self.send(node, GetView(self.group, self.era, self.view, self.log.outline(self.commit)))
