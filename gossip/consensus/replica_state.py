"""The lowest layer of a replica: its state, writing, sending, and the commit.

A replica is one class in eight layers, listed in `gossip.consensus`. This one guards the first half of rule
2: what a message promises is on disk before. A message that depends on a write is created when `written`
reports the write, and is never queued together with it.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Protocol

from connserver.protocol.ids import GroupId
from gossip.consensus.leases import LEASE_S, NO_LEASE, Bond, Lease
from gossip.consensus.protocol import (
    NO_BARRIER,
    NO_GRANT,
    Barrier,
    Closing,
    GetView,
    Grant,
    Higher,
    PrepareOk,
    ReplicaAlert,
    ReplicaEffect,
    ReplicaMessage,
    ReplicaNodes,
    Status,
    read_closing,
    roster_of,
)
from gossip.consensus.records import Append, DurableGroup, Phase, Record
from gossip.consensus.replica_log import ReplicaLog


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaTiming:
    """Periods and limits of the protocol. Safety depends on none of them."""

    heartbeat_ms: int = 20
    suspicion_ms: int = 120
    read_leases: bool = False
    """Whether primaries rely on acknowledgements for reads (rule 12). Backups promise in any case, because
    the setting can differ while it changes."""
    calm_after_ms: int = 0
    """When the workers of a node have hardly used its logs for so long, it sends heartbeats less often; 0:
    never."""
    calm_uses: int = 1
    """So many turns with entries within a second are more than that, and so is one barrier."""
    retry_ms: int = 20
    """Questions to a peer are repeated so often at most."""
    tick_ms: int = 10
    """A replica that waits for more than the next heartbeat looks at the time so often."""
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
    """Payload of one group's log above which fewer are kept."""
    chunk_bytes: int = 1 << 20
    """Payload in one Prepare, Entries or Deliver: far below the largest message, above the entries of any
    turn."""
    log_bytes: int = 1 << 30
    """Payload of all logs of a node. Above it new entries are refused as `overloaded`."""
    unwritten_bytes: int = 64 << 20
    """Payload of one group that waits to be written. It corresponds to some seconds of a disk that hangs."""
    waiting_barriers: int = 8_192
    """Barriers of one group that wait for an acknowledgement. A turn needs one, so this is some seconds of
    silence."""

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
    def calm_factor(self) -> float:
        """How much longer heartbeats and suspicion take while all is calm."""
        return min(CALM_FACTOR, max(1.0, LONGEST_CALM_SILENCE_S / self.suspicion))


HIGHEST_VIEW = 2**63 - 1
CALM_FACTOR = 5.0
LONGEST_CALM_SILENCE_S = 1.0
"""The factor is smaller if a lost machine would otherwise be noticed only after this time."""


class Host(Protocol):
    """What a replica uses of its node; `replica_set` implements it."""

    node: str
    generation: int
    boot: int
    """The number by which workers recognise this start of the gossip process."""
    cluster_id: str
    """For workers, which find the cluster's archive by it."""
    level: int
    """What may be sent and written: the level that the cluster uses (`connserver.cluster.feature_levels`)."""
    timing: ReplicaTiming
    payload_bytes: int
    """Of the logs of all replicas of the node, at the last tick."""

    def write(self, record: Record, sync: bool = False) -> int:
        """Add a record to this turn's write. Returns the number that `written` will report for it."""

    def send(self, node: str, message: ReplicaMessage) -> None:
        """Add a message to this turn's bundle for a node."""

    def publish(self, message: ReplicaMessage) -> None:
        """Add a message to this turn's bundle for all nodes."""

    def reply_budget(self, node: str) -> int:
        """Bytes of payload that this turn's Entries for a node may still contain, for all groups together."""

    def spend_reply_budget(self, node: str, size: int) -> None:
        """Reduce that budget."""

    def effect(self, effect: ReplicaEffect) -> None:
        """Add an effect for the shell; the order is kept."""

    def mark(self, group: GroupId) -> None:
        """This group has changed; flush it at the end of the turn."""

    calm: bool
    """Whether heartbeats of this node are rare, because its workers hardly use its logs."""
    calm_until: float
    """When that was last so. Silence of the others counts from then on."""

    @property
    def beats_from(self) -> float:
        """From when on entries for all nodes serve as the next heartbeat."""

    def stir(self) -> None:
        """Something is going on here, so the node is not calm."""

    def use(self) -> None:
        """A worker has submitted entries. Many of them end the calm."""

    def tick_soon(self) -> None:
        """A replica has something to do at the next tick: make it due `tick_ms` from now at the latest."""

    def support(self, group: GroupId) -> None:
        """The lease of this group is another one now: look at it at the end of the turn."""

    def mark_idle(self, group: GroupId) -> None:
        """Flush this group for a heartbeat or the acknowledgement of one; nothing has changed."""

    def count(self, what: str) -> None:
        """Raise a counter, for metrics, `status` and the simulator's coverage."""

    def recorded(self, node: str) -> int:
        """The generation of a peer that is on disk here."""

    def ensure_generation(self, recorded: int) -> bool:
        """Whether this node's generation is known to be at least `recorded`; if not, it is raised."""

    def distrust_disk(self) -> None:
        """Another disk was in use under this node's name after this one: treat all logs as lost."""

    def next_grant(self, roster: int, index: int) -> Grant:
        """A new grant, different from all earlier ones."""

    def drop(self, group: GroupId) -> None:
        """This node has no replica of the group any more."""

    def nonce(self) -> int:
        """A random number."""


class PeerReplica:
    """What a replica knows about one of the others."""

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
        self.ready = False
        self.last_ok: PrepareOk | None = None
        self.contact_at = now
        self.asked_at = self.higher_at = float("-inf")
        self.is_asked = False
        """Whether it has not answered the last Fetch yet."""
        self.vote_view = -1
        self.vote_until = float("-inf")


class ReplicaState:
    """The state of one replica. On disk: era, view, log_view, the log and its base."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        self.group = group
        self.host = host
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
        self.strangers: dict[str, PeerReplica] = {}  # nodes outside of the roster that have sent something
        self.status = self._status_of(durable)

        self.commit = self.log.base
        self.archived_op = self.log.base
        self.inherited = self.log.head
        self.durable_head = self.log.head  # of log_view; -1 while an install is being written
        self.writing: deque[tuple[int, int, int]] = deque()  # (write number, head and bytes by then)
        self.writing_since = now
        self.appended_bytes = self.written_bytes = 0
        self.view_write = 0  # the write that makes `view` durable; 0: it is
        self.install_write = 0
        self.form_write = 0  # of a bootstrap record; until it is done no message mentions its era

        # Rule 2: a primary that restarts leaves its view. It may have published entries that its disk
        # never had, and would use their ops again.
        self.resigned = self.is_primary
        self.silent = False
        self.sent_op = self.log.head
        self.primary_seen_at = now
        self.primary_is_calm = False  # its next heartbeat may come later
        self.barrier = 0
        self.barrier_sent = 0
        self.barriers: deque[tuple[int, int]] = deque()  # (number, the worker's token)
        self.barrier_seen: Barrier = NO_BARRIER
        self.heartbeat_due = False
        self.ack_due = False
        self.disk_full = False
        self.idle_until = float("-inf")  # ticks before this time are skipped
        self.worker_op: int | None = None  # the worker has, or was delivered, entries up to here
        self.worker_state_op = 0  # its state includes this op, and worker_op if that is higher
        self.alerted = ""
        self.grant: Grant = NO_GRANT

        self.supported_at = float("-inf")  # when the latest beat was sent that a backup answered in this view
        self.bond = Bond()
        if self.peers:
            self.bond.forgotten(self.log_view if self.log_view == self.view else -1, now)
        self.joined_free_at = float("-inf")  # when the promises of those that joined this view are over
        self.joined_bound_view = HIGHEST_VIEW  # the lowest one in which they gave them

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
        """How many replicas, including this one, are needed for a decision: two of three, or the only one."""
        return len(self.placement) // 2 + 1

    @property
    def leads(self) -> bool:
        """Whether it acts as primary: NORMAL, and not restarted in this view."""
        return self.status is Status.NORMAL and self.is_primary and not self.resigned

    def next_view_of(self, node: str, above: int = 0) -> int:
        """The lowest view above the current one (and `above`) whose primary is `node`."""
        view = max(self.view, above) + 1
        while self.primary_of(view) != node:
            view += 1
        return view

    def adopt_placement(self, placement: ReplicaNodes) -> None:
        """Use the placement that others have on disk instead of the one known here."""
        self.placement = placement
        self.peers = {name: self.known(name) for name in placement if name != self.me}
        self.strangers = {}

    def known(self, node: str) -> PeerReplica:
        """What is known about a node, in the roster or outside."""
        found = self.peers.get(node) or self.strangers.get(node)
        if found is None:
            found = self.strangers[node] = PeerReplica(node, self.now)
        return found

    @property
    def is_outside(self) -> bool:
        """Whether this replica follows a roster without being in it: it copies the log and never counts."""
        return self.me not in self.placement

    @property
    def closing(self) -> Closing | None:
        """The last entry of this roster, if the log has it, committed or not."""
        if not self.log.ends_closed:
            return None
        closing = read_closing(self.log.entry(self.log.head).payload)
        is_next = closing is not None and roster_of(closing.view) == roster_of(self.view) + 1
        return closing if is_next else None

    # --- read leases (rule 12) ---

    @property
    def is_bound(self) -> bool:
        """Whether a promise of this replica to a primary still lasts."""
        return self.now < self.bond.until

    def promise(self, view: int, at: float) -> None:
        """An acknowledgement in this view was sent at this time: no other worker gets a grant for a while."""
        self.bond.promise(view, at)

    @property
    def free_at(self) -> float:
        """From when on the worker of this primary may answer: no earlier one has a lease any more."""
        return max(self.bond.until, self.joined_free_at)

    @property
    def may_execute_early(self) -> bool:
        """Whether the worker may execute before `free_at`, without being told of a commit.

        Its state then contains nothing that a worker with a lease has not executed itself.
        """
        own = self.bond.only_view(self.now) if self.is_bound else HIGHEST_VIEW
        return self.log.head_view <= min(own, self.joined_bound_view)

    def support(self, at: float) -> None:
        """A backup has answered a beat that was sent at this time."""
        if at > self.supported_at:
            self.supported_at = at
            self.host.support(self.group)

    @property
    def lease(self) -> Lease:
        """What the worker may rely on."""
        if not self.grant or not self.host.timing.read_leases or self.now < self.free_at:
            return NO_LEASE
        return Lease(self.grant, self.supported_at + LEASE_S if self.peers else inf)

    # --- sending and writing ---

    def send(self, node: str, message: ReplicaMessage) -> None:
        self.host.send(node, message)

    def write(self, record: Record, sync: bool = False) -> int:
        return self.host.write(record, sync)

    def append(self, record: Append) -> None:
        """Add an entry to the log in memory and to the write, in the same order."""
        self.log.append(record.entry)
        self.note_write(self.write(record, sync=self.log.ends_closed), len(record.entry.payload))

    def note_write(self, number: int, size: int) -> None:
        """When this write is done, everything up to the present head is on disk."""
        self.appended_bytes += size
        if not self.writing:
            self.writing_since = self.now
        if self.writing and self.writing[-1][0] == number:
            self.writing.pop()
        self.writing.append((number, self.log.head, self.appended_bytes))

    @property
    def takes_no_entries(self) -> bool:
        """Whether the disk is full, or so slow that too many entries wait for it."""
        behind = self.appended_bytes - self.written_bytes > self.host.timing.unwritten_bytes
        return self.disk_full or behind

    def mark(self) -> None:
        """Flush this group at the end of the turn."""
        self.host.mark(self.group)

    def tick_soon(self) -> None:
        """Let the next tick look at this replica; `idle_until` is void."""
        self.idle_until = float("-inf")
        self.host.tick_soon()

    def wake(self) -> None:
        """Mark the group and let the next tick look at it."""
        self.tick_soon()
        self.mark()

    def alert(self, text: str) -> None:
        """Report a problem to the operator, once per cause."""
        if text != self.alerted:
            self.alerted = text
            self.host.effect(ReplicaAlert(self.group, text))

    def set_commit(self, op: int) -> None:
        """Raise the commit; it never falls."""
        if op > self.commit:
            assert op <= self.log.head, (op, self.log.head)
            self.commit = op
            self.mark()

    def send_higher(self, node: str) -> None:
        """Answer a lower view or era, at most once per `retry_ms`."""
        if self.form_write or not self.may_answer(node):
            return
        self.send(node, Higher(self.group, self.era, self.view))

    def may_answer(self, node: str) -> bool:
        """Whether a peer that is behind may be told so again."""
        peer = self.known(node)
        if self.now - peer.higher_at < self.host.timing.retry:
            return False
        peer.higher_at = self.now
        return True

    def ask_view(self, node: str) -> None:
        """Ask a peer that is in a higher view how that view began, at most once per `retry_ms`."""
        peer = self.known(node)
        if self.now - peer.asked_at >= self.host.timing.retry:
            peer.asked_at = self.now
            self.send(node, GetView(self.group, self.era, self.view, self.log.outline(self.commit)))
