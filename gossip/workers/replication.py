"""Connects the replicated logs of this node to the worker processes that use them.

A worker process sends Attach. From then on it is listed in `workers`, and its replica delivers entries to it.
The rest of the gossip process reads `workers` and is notified by GroupsChanged. There is no I/O here: `drain`
returns the effects of a turn.

Invariants: a worker receives messages in the order in which its replica created them. A worker is attached
only if its state belongs to the replica's era and the replica still has the entries that follow it; otherwise
it is sent Rebase and loads a newer snapshot. All other messages are accepted only from a group's attached
process.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any

from msgspec import Struct

from connserver.cluster.activity_page import Source, WorkerCrash
from connserver.cluster.codec import encode
from connserver.cluster.messages import (
    BACKUP,
    NO_STATE,
    PRIMARY,
    Archived,
    Attach,
    Drained,
    Entry,
    GetBarrier,
    GroupPosition,
    ProcessRecord,
    Rebase,
    Role,
    Submit,
    WorkerReport,
)
from connserver.cluster.states import LogLimitName
from connserver.errors import TRY_AGAIN, TemporaryRefusal
from connserver.limits import REPORT_TIMEOUT_MS, ROLE_MS
from connserver.protocol.ids import SPLIT_ERA, GroupId, split_base_op
from connserver.protocol.records import replace
from gossip.consensus import protocol
from gossip.consensus.protocol import FIRST_CONFIG, ConfigId, ReplicaNodes
from gossip.consensus.records import DurableNode
from gossip.consensus.recovery import FIRST_ERA
from gossip.consensus.replica import Replica, ReplicaStatus
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaTiming
from gossip.consensus.wire import Bundle
from gossip.workers.hang_detection import HangDetection
from gossip.workers.multicast import Audience, Multicast
from gossip.workers.staggered_sends import StaggeredSends
from gossip.workers.worker_processes import Urgency, WorkerProcess, WorkerProcesses

WORKER_MESSAGES = (Attach, WorkerReport, Submit, GetBarrier, Drained, Archived)
"""The message types that `Replication.receive` accepts."""
SETTLED = (protocol.Status.NORMAL, protocol.Status.VIEW_CHANGE)
"""A replica in one of these states has a log that a worker's state can be compared with."""
POSITIONS_INTERVAL_S = 0.1
"""The minimum interval between updates of the positions of replicas that have changed."""
ALL_POSITIONS_INTERVAL_S = 1.0
"""The interval between updates of all positions, which catch what changes with time alone."""
ATTACH_RETRY_S = 0.01
"""The retry interval for a worker that its replica could not attach yet."""
SLACK_S = 0.25
"""How long messages to workers, and updates of positions, may wait for a heartbeat of the logs."""


class SendToProcess(Struct, frozen=True):
    """Send a message to the worker process with this identity."""

    identity: bytes
    message: Any


class WatchProcesses(Struct, frozen=True):
    """Call `exited` when one of these processes exits, and stop watching all others."""

    pids: frozenset[int]


class LogProblem(Struct, frozen=True):
    """A problem of the write-ahead log on disk. `text` describes it to the operator."""

    text: str
    is_disk_full: bool = False
    is_disk_slow: bool = False


class GroupsChanged(Struct, frozen=True):
    """The published state of this node's replicas or workers has changed.

    There is at most one per turn, because a grant must be published together with the view in which it was
    given.
    """

    urgency: Urgency
    positions: list[GroupPosition]
    exited: tuple[WorkerProcess, ...]
    """Attached workers that have exited."""
    crashes: tuple[WorkerCrash, ...]
    """Crashes of workers that were still executing after their replica had stopped being primary. The new
    primary must be told of them."""


LogEffect = (
    protocol.Write
    | protocol.Publish
    | protocol.SendTo
    | protocol.LogDiscarded
    | Multicast
    | SendToProcess
    | WatchProcesses
    | GroupsChanged
)


class Replication:
    """The replicas of a node and their workers.

    `groups` is the cluster's initial number of groups. `take_source(group)` returns and clears what the
    group's exited worker was running.
    """

    def __init__(
        self,
        node: str,
        groups: int,
        boot: int,
        restored: DurableNode,
        timing: ReplicaTiming,
        random: Random,
        take_source: Callable[[int], Source | None],
        now: float,
    ) -> None:
        self.host = ReplicaHost(node, restored, timing, random, now, boot)
        self.workers = WorkerProcesses(node)
        self._initial_groups = groups
        self._boot = boot
        self._take_source = take_source
        self._placed: frozenset[int] = frozenset()
        self._wanted: Mapping[int, ReplicaNodes] = {}
        self._audience = Audience(self.host.replicas, self._wanted)
        self._attach_later: set[int] = set()
        self._effects: list[LogEffect] = []
        self._urgency = Urgency.NONE
        self._exited: list[WorkerProcess] = []
        self._crashes: list[WorkerCrash] = []
        self._random = random
        self._touched: set[GroupId] = set()
        self._positions_due = self._all_positions_due = now
        self._roles = StaggeredSends(ROLE_MS / 1000, now)
        self._stalls = HangDetection(now, REPORT_TIMEOUT_MS / 1000)
        self._rows: dict[GroupId, GroupPosition] = {}
        self._positions: list[GroupPosition] = []

    def place(
        self,
        cluster_id: str,
        groups: Mapping[int, ReplicaNodes],
        level: int,
        now: float,
        wanted: Mapping[int, ReplicaNodes] | None = None,
        since: Mapping[int, ConfigId] | None = None,
    ) -> None:
        """Host replicas of `groups`, which maps each to its current nodes, and allow them to serve.

        `level` is the active feature level. `wanted` is the target configuration of every group in the
        cluster, by default the current one. `since` identifies each group's configuration, by default its
        first.
        """
        self.host.cluster_id, self.host.level = cluster_id, level
        self._placed = frozenset(groups)
        self._wanted = groups if wanted is None else wanted
        self._audience = Audience(self.host.replicas, self._wanted)
        for group, nodes in groups.items():
            self.host.add_group(GroupId(group), nodes, now, (since or {}).get(group, FIRST_CONFIG))
        self._set_targets(now)

    def _set_targets(self, now: float) -> None:
        """Give each replica its target configuration. The primaries carry out the reconfigurations."""
        for group, replica in list(self.host.replicas.items()):
            if replica.leads and self._is_unused(replica) and replica.era == FIRST_ERA:
                self.host.begin_era(group, now, split_base_op(group), (SPLIT_ERA - 1, replica.view))
            if group in self._wanted:
                self.host.set_target_config(group, self._wanted[group], now)

    # --- worker processes -----------------------------------------------------------------------------

    def receive(self, identity: bytes, message: Any, now: float) -> None:
        """Process one of WORKER_MESSAGES. Raises ValueError if it is invalid or from the wrong process."""
        if isinstance(message, Attach):
            self._receive_attach(identity, message, now)
            return
        group = GroupId(message.group)
        worker = self.workers.attached.get(group)
        if worker is None or worker.identity != identity:
            raise ValueError("its sender is not the attached worker of the group")
        if isinstance(message, WorkerReport):
            self._changed(worker.report(message))
            if replica := self.host.replicas.get(group):
                replica.snapshot_op = message.snapshot_op
                is_failing = bool(message.checkpoint_error)
                replica.checkpointed(message.checkpoint_era, message.checkpoint_op, is_failing=is_failing)
            if message.is_loading:
                self._detach_loading(worker, now)
            if message.clock is not None and self.workers.clocks is not None:
                self.workers.clocks.advance_world(message.clock)
            return
        if group not in self.host.replicas:
            raise ValueError("the group has no replica here")
        match message:
            case Submit():
                payloads = tuple(message.payloads)
                self.host.submit(group, protocol.Grant(message.grant), message.first_op, payloads, now)
            case GetBarrier():
                self.host.request_barrier(group, protocol.Grant(message.grant), message.token, now)
            case Drained():
                self.host.drained(group, protocol.Grant(message.grant), now)
                worker.drained_grant = message.grant
                if worker.is_stopping:
                    self.exited(worker.pid, now)
            case Archived():
                self.host.archived(group, message.op, now)

    def _detach_loading(self, worker: WorkerProcess, now: float) -> None:
        """Keep the group away from a worker that is loading. It attaches again when it has finished."""
        worker.attempt = max(worker.attempt, worker.attach.attempt)  # one may be waiting for a view change
        replica = self.host.replicas.get(GroupId(worker.group))
        if replica is not None and replica.worker_op is not None:
            self.host.detach(replica.group, now)
            replica.send_to_worker(replica.role)

    def _receive_attach(self, identity: bytes, message: Attach, now: float) -> None:
        worker, is_repeated = self.workers.update(identity, message)
        if not is_repeated:
            self._processes_changed(Urgency.STATE)
        is_waiting = worker is self.workers.waiting.get(worker.group)
        is_answered = not is_waiting and self._attach(worker, now)
        # a repeated message is answered by the next regular Role, or the worker would repeat it at once
        if not is_answered and not is_repeated:
            self._send_role(worker)

    def _attach(self, worker: WorkerProcess, now: float) -> bool:
        """Attach a worker to its replica, or make it load a newer state, if it has asked to attach.

        Returns False if it has not, or if the replica cannot decide yet, in which case the next tick retries.
        """
        message, group = worker.attach, GroupId(worker.group)
        if message.applied == NO_STATE or message.attempt <= worker.attempt:
            return False
        replica = self.host.replicas.get(group)
        is_serving = replica is not None and group in self._placed  # a disk may hold more than is placed here
        if replica is not None and is_serving and self._continues_archive(replica, message, now):
            self._attach_later.add(group)
            return False
        if replica is None or not is_serving or replica.status not in SETTLED or message.era > replica.era:
            self._attach_later.add(group)
            return False
        worker.attempt = message.attempt
        if message.era < replica.era or message.applied < replica.log.base:
            self._send(worker, Rebase(group, replica.era, replica.log.base))
        else:
            # a new worker does not need entries that the archive and all gateways have
            after = message.after or min(message.applied, replica.archived_op)
            self.host.attach(group, after, now, max(message.applied, after))
        return True

    def _continues_archive(self, replica: Replica, message: Attach, now: float) -> bool:
        """Whether the archive is ahead of a new group's unused log, which then restarts after its last op.

        This restores a group that was created by a split when only PostgreSQL has survived. A primary that
        was replaced without noticing sees the same, and its new era would discard its successor's entries.
        A backup's worker waits too, because its replica may become the primary.
        """
        is_of_ended_era = SPLIT_ERA <= message.era < replica.era
        if not self._is_unused(replica) or message.applied <= replica.log.head or is_of_ended_era:
            return False
        if replica.leads and replica.confirm_archive_ahead(message.applied, now):
            above = max(message.era, replica.era) - 1, replica.view
            self.host.begin_era(replica.group, now, message.applied, above)
        return True

    def _is_unused(self, replica: Replica) -> bool:
        """Whether this replica's group is created by a split, and its log is still empty."""
        is_new = replica.group >= self._initial_groups
        return is_new and replica.log.head in (0, split_base_op(replica.group))

    def _send_role(self, worker: WorkerProcess) -> None:
        replica = self.host.replicas.get(GroupId(worker.group))
        if replica is None or worker is self.workers.waiting.get(worker.group):
            self._send(
                worker,
                Role(
                    group=worker.group,
                    grant=0,
                    role=BACKUP,
                    era=0,
                    view=0,
                    attached=False,
                    commit=0,
                    archived=0,
                    gossip=self._boot,
                ),
            )
        else:
            self._send(worker, replica.role)

    def _send(self, worker: WorkerProcess, message: Any) -> None:
        if isinstance(message, Role) and message.grant and self.workers.clocks is not None:
            message = replace(message, clock=self.workers.clocks.start())
        if isinstance(message, Role):
            message = self._with_checkpoint_needs(message, worker)
        self._effects.append(SendToProcess(worker.identity, message))

    def _with_checkpoint_needs(self, role: Role, worker: WorkerProcess) -> Role:
        replica = self.host.replicas.get(GroupId(role.group))
        if replica is None:
            return role
        timing = self.host.timing
        # A checkpoint then writes no more bytes than the log has, unless the log's limit is in the way.
        long_bytes = max(timing.checkpoint_bytes, worker.state_bytes)
        long_bytes = min(long_bytes, timing.log_bytes // 4 // len(self.host.replicas))
        return replace(
            role,
            needs_checkpoint=self.workers.doubts_archive or role.group in self.workers.unarchived,
            is_trimmed=replica.log.base > 0,
            keeps_checkpoint=timing.keeps_checkpoints,
            base=replica.log.base,
            head=replica.log.head,
            is_log_long=replica.log.payload_bytes >= long_bytes,
        )

    def exited(self, pid: int, now: float) -> None:
        """Handle a worker's exit. If it was a primary's, commit a record of what it was running."""
        for worker in self.workers.remove(pid):
            group = GroupId(worker.group)
            self._exited.append(worker)
            source = self._take_source(group)
            if group in self.host.replicas:
                payloads = () if source is None else (encode(Entry([], [], [], [list(source)])),)
                if not self.host.detach(group, now, payloads) and source is not None:
                    self._crashes.append(WorkerCrash(worker.group, source, self._random.getrandbits(63)))
            successor = self.workers.attached.get(group)
            if successor is not None and not self._attach(successor, now):
                self._send_role(successor)
        self._processes_changed(Urgency.GRANT)

    def supervised(self, processes: Iterable[ProcessRecord], now: float) -> None:
        """Handle the exits that the supervisor's process table reveals."""
        for pid in self.workers.down(processes):
            self.exited(pid, now)

    def detach_stalled(self, progress: Mapping[int, int], now: float) -> list[tuple[int, int]]:
        """Detach backups' workers that have neither reported nor progressed for REPORT_TIMEOUT_MS.

        That keeps groups from being handed off to them. They are not killed, because the machine may only be
        overloaded: a worker that resumes sees in its next Role that it is detached, and attaches again.
        `progress` has each worker's progress counter, by group. Returns (group, pid) of the detached workers.
        """
        progress_by_group = {}
        for group, worker in self.workers.attached.items():
            replica = self.host.replicas.get(GroupId(group))
            is_backup = replica is not None and replica.worker_op is not None and not replica.grant
            if is_backup and worker.reports:
                progress_by_group[group] = worker.pid, progress[group] + worker.reports
        stalled = self._stalls.check(progress_by_group, now)
        for group, _ in stalled:
            self.host.detach(GroupId(group), now)
        return stalled

    # --- other nodes, the disk and the clock ----------------------------------------------------------

    def receive_peer(self, bundle: Bundle, now: float) -> None:
        """Process a bundle from another node's replicas."""
        sender, generation, messages, beat, own, answered = bundle
        self.host.receive(sender, generation, messages, now, beat, own, answered)

    def on_partial_message(self, node: str, now: float) -> bool:
        """Handle a chunk of a long message from another node. Returns whether `drain` must be called."""
        return self.host.on_partial_message(node, now)

    def peer_down(self, node: str, now: float) -> None:
        """Report that another node's gossip process refuses connections."""
        self.host.peer_down(node, now)

    def written(self, upto: int, now: float) -> None:
        """Report that all writes up to number `upto` are durable."""
        self.host.written(upto, now)

    def disk_full(self, full: bool, now: float) -> None:
        """Report that the disk has room only for view changes, or that it has room again."""
        self.host.set_disk_full(full, now)

    def due(self, now: float) -> tuple[float, float]:
        """The earliest useful time and the deadline for the next `tick`. Events change both."""
        since = until = self._roles.next_at(self.workers.attached)
        if self._touched:
            since = until = min(since, self._positions_due)
        until = min(until + SLACK_S, self.host.due)
        if self._attach_later:
            until = min(until, now + ATTACH_RETRY_S)
        return min(since, self.host.heartbeat_from, until), until

    def tick(self, now: float) -> None:
        """Call this within the interval that `due` returns."""
        self.host.tick(now)
        # at once, or a primary without a worker hands its group over before its own can attach
        groups, self._attach_later = self._attach_later, set()
        for group in sorted(groups & self.workers.attached.keys()):
            self._attach(self.workers.attached[group], now)
        for group in self._roles.due(self.workers.attached, now):
            self._send_role(self.workers.attached[group])
            if group in self.workers.waiting:
                self._send_role(self.workers.waiting[group])

    # --- the operator ---------------------------------------------------------------------------------

    def adopt_peer_timing(self, peer: str, heartbeat_ms: int, suspicion_ms: int) -> None:
        """Take a peer's `[replication]` timing settings into account."""
        self.host.adopt_peer_timing(peer, heartbeat_ms, suspicion_ms)

    def resign(self, group: int, target: str | None, now: float) -> str:
        """Start a handoff to `target`, or to any ready replica. Returns an error message, or ""."""
        if group not in self.host.replicas:
            return f"group {group} has no replica on {self.host.node}"
        if self.host.replicas[GroupId(group)].awaits_successor(target):
            where = target or "another node"
            return TemporaryRefusal(
                f"group {group} is still on {self.host.node}: no worker on {where} is ready; {TRY_AGAIN}"
            )
        return self.host.resign(GroupId(group), target, now)

    def learn_config(self, group: int, since: ConfigId, nodes: ReplicaNodes, now: float) -> None:
        """Apply an operator's statement that a group has been on `nodes` since configuration `since`."""
        if group in self.host.replicas:
            self.host.add_group(GroupId(group), nodes, now, since)

    def begin_era(self, group: int, base: int | None, above: tuple[int, int], now: float) -> str:
        """Start a new era (see `ReplicaHost.begin_era`). Returns an error message, or ""."""
        if group not in self.host.replicas:
            return f"group {group} has no replica on {self.host.node}"
        return self.host.begin_era(GroupId(group), now, base, above)

    def status(self, group: int) -> ReplicaStatus | None:
        """The state of this node's replica of a group; None if it has none."""
        return self.host.status(GroupId(group)) if group in self.host.replicas else None

    # --- effects --------------------------------------------------------------------------------------

    def drain(self, now: float, boot_time: float | None = None) -> list[LogEffect]:
        """The effects of this turn, to be performed in this order (see ReplicaHost.flush)."""
        has_role_change = False
        for effect in self.host.flush(now, boot_time):
            if isinstance(effect, protocol.SendToWorker):
                has_role_change |= isinstance(effect.message, Role)
                self._forward(effect.group, effect.message, now)
            elif isinstance(effect, protocol.Publish):
                self._effects.append(self._audience.narrow(effect, now))
            elif not isinstance(effect, protocol.ReplicaAlert):  # that is shown as `ReplicaStatus.problem`
                self._effects.append(effect)
        self._touched |= self.host.take_touched()
        if (
            has_role_change
            or (self._touched and now >= self._positions_due)
            or now >= self._all_positions_due
        ):
            self._positions_due = now + POSITIONS_INTERVAL_S
            self._update_positions(now)
        if self._urgency:
            exited, crashes = tuple(self._exited), tuple(self._crashes)
            self._effects.append(GroupsChanged(self._urgency, self._positions, exited, crashes))
            self._urgency, self._exited, self._crashes = Urgency.NONE, [], []
        effects, self._effects = self._effects, []
        return effects

    def _forward(self, group: GroupId, message: Any, now: float) -> None:
        worker = self.workers.attached.get(group)
        if worker is None:
            return
        replica = self.host.replicas.get(group)
        grant = replica.grant if replica else protocol.NO_GRANT
        if isinstance(message, Role):
            if message.role == BACKUP and replica and worker.serves_in not in (None, replica.view):
                self.workers.depositions.add(now)
            worker.serves_in = message.view if message.role == PRIMARY else None
            if worker.grant != grant:
                self.workers.set_grant(worker, grant)
                self._changed(Urgency.GRANT)
        self._send(worker, message)

    def _changed(self, urgency: Urgency) -> None:
        self._urgency = max(self._urgency, urgency)

    def _processes_changed(self, urgency: Urgency) -> None:
        self._effects.append(WatchProcesses(self.workers.pids))
        self._changed(urgency)

    def _update_positions(self, now: float) -> None:
        groups, self._touched = self._touched, set()
        if now >= self._all_positions_due or len(self._rows) < len(self.host.replicas):
            self._all_positions_due = now + ALL_POSITIONS_INTERVAL_S
            groups = set(self.host.replicas)
            self._set_targets(now)
        if groups or len(self._rows) > len(self.host.replicas):
            remaining = {group: row for group, row in self._rows.items() if group in self.host.replicas}
            self._rows = remaining | {
                group: self._position(group) for group in groups & self.host.replicas.keys()
            }
        rows = [self._rows[group] for group in sorted(self._rows)]
        if rows != self._positions:
            is_same_state = list(map(_state, rows)) == list(map(_state, self._positions))
            self._positions = rows
            self._changed(Urgency.NUMBERS if is_same_state else Urgency.STATE)

    def _position(self, group: GroupId) -> GroupPosition:
        row = self.host.status(group)
        # during a view change, show the view of the log: the next view may never begin
        view, status = row.view, row.status
        if status is protocol.Status.VIEW_CHANGE:
            view = max(row.log_view, 0)
            if row.log_view == protocol.NEVER_INSTALLED:  # it has no log of this era yet
                status = protocol.Status.RECOVERING
        era_problem = "" if row.problem else self._archive_era_problem(row)
        return GroupPosition(
            group=group,
            era=row.era,
            view=view,
            status=status.value,
            head=row.head,
            commit=row.commit,
            base=row.base,
            archived=row.archived_op,
            ready=row.worker_ready,
            problem=row.problem or era_problem,
            nodes=self._nodes(row, view),
            waits=row.waits,
            full=self._reached_limit(group),
            needs_recovery=row.needs_recovery or bool(era_problem),
        )

    def _reached_limit(self, group: GroupId) -> LogLimitName:
        if self.host.replicas[group].disk_full:
            return "disk"
        return "wal_max_bytes" if self.host.payload_bytes > self.host.timing.log_bytes else ""

    def _nodes(self, row: ReplicaStatus, view: int) -> list[str]:
        """The members in `view`, which may belong to the configuration before the current one."""
        last = self._rows.get(row.group)
        is_earlier = view // protocol.VIEWS_PER_CONFIG != row.view // protocol.VIEWS_PER_CONFIG
        return last.nodes if last is not None and is_earlier else list(row.placement)

    def _archive_era_problem(self, row: ReplicaStatus) -> str:
        """An error message if the worker found the archive in a later era than the log, or ""."""
        worker = self.workers.attached.get(row.group)
        if worker is None or worker.attach.era <= row.era or row.status is not protocol.Status.NORMAL:
            return ""
        return (
            f"the archive of group {row.group} is in era {worker.attach.era}, but its log is in era "
            f"{row.era}: start the nodes that have the logs of that era, or see `cs-cluster recover`"
        )

    def check_invariants(self) -> None:
        self.host.check_invariants()
        self.workers.check_invariants()


def _state(row: GroupPosition) -> tuple[Any, ...]:
    return row.era, row.view, row.status, row.ready, row.problem, row.nodes
