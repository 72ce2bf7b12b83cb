"""The worker processes of this node, with one record for each.

Invariant: at most one process of a group is attached. A second one waits until the first has exited, so that
two processes never execute for a group at the same time. No I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Any, Final, Protocol

from msgspec import Struct

from connserver.cluster.messages import NO_STATE, Attach, ProcessRecord, WorkerRecord, WorkerReport
from connserver.cluster.messages.clocks import ClockReading
from connserver.cluster.states import ProcessStateName, WorkerStateName
from connserver.limits import WORKER_RECORD_BYTES
from connserver.protocol.ids import MAX_GROUPS, Groups
from connserver.protocol.records import pack_record, replace
from gossip.workers.depositions import Depositions

DOWN: Final[frozenset[ProcessStateName]] = frozenset({"stopped", "failed", "backoff"})
"""The states of a ProcessRecord whose process is not running."""
ENDPOINT_CHARS = 255
ENDPOINT_FORMS = ("pipe://", "ipc://", "tcp://")
LOCAL_FIELDS = (
    "group",
    "is_loading",
    "clock",
    "snapshot_op",
    "checkpoint_era",
    "checkpoint_op",
    "state_bytes",
)
REPORTED_FIELDS = tuple(name for name in WorkerReport.__struct_fields__ if name not in LOCAL_FIELDS)
"""The fields that are copied from a `WorkerReport` to the fields of the same names in a `WorkerRecord`."""


class Urgency(IntEnum):
    """How soon the other nodes must learn of a change."""

    NONE = 0
    """Nothing changed."""
    NUMBERS = 1
    """Only numbers that `status` shows."""
    STATE = 2
    """Something that routes or alerts depend on."""
    GRANT = 3
    """A grant has changed, and clients are waiting for the new route."""
    AT_ONCE = 4
    """This node's standing, its placement or its settings; rare, and never delayed."""


class WorkerProcess(Struct):
    """A worker process of this node: what it sent last, and its grant."""

    identity: bytes
    attach: Attach
    record: WorkerRecord
    """Built from its last report. `WorkerProcesses.records` completes it for publication."""
    is_stopping: bool = False
    """Whether the supervisor has asked it to exit."""
    drained_grant: int = 0
    """The last grant under which it has reported that everything is committed."""
    reports: int = 0
    state_bytes: int = 0
    attempt: int = 0
    """The `Attach.attempt` that its replica has processed."""
    grant: int = 0
    serves_in: int | None = None
    """The view in which it is the primary, unless it is draining."""

    @property
    def group(self) -> int:
        return self.attach.group

    @property
    def pid(self) -> int:
        return self.attach.pid

    def report(self, message: WorkerReport) -> Urgency:
        """Store a report. Raises ValueError if it is invalid."""
        for firsts in filter(None, (message.groups, message.reserved)):
            Groups(tuple(firsts))
        self.reports += 1
        self.state_bytes = message.state_bytes
        before = self.record
        values = {name: getattr(message, name) for name in REPORTED_FIELDS}
        values.update(
            state="loading" if message.is_loading else "ready",
            storage=message.storage[:40],
            storage_error=message.storage_error[:400],
        )
        self.record = replace(before, **values)
        if self.record.plugin_changes and len(pack_record(self.record)) > WORKER_RECORD_BYTES:
            self.record = replace(self.record, plugin_changes=[])
        if len(pack_record(self.record)) > WORKER_RECORD_BYTES:
            self.record = replace(
                self.record, plugins=[], quarantined=[], failing=[], damaged=[], slow=[], waits=[]
            )
        if _state(before) != _state(self.record):
            return Urgency.STATE
        return Urgency.NONE if before == self.record else Urgency.NUMBERS


class SharedClock(Protocol):
    """The part of `gossip.membership.clocks.Clocks` that concerns workers."""

    def start(self) -> ClockReading: ...
    def advance_world(self, reading: ClockReading) -> None: ...


class WorkerProcesses:
    """The attached process of each group, and the one that waits for it to exit."""

    def __init__(self, node: str) -> None:
        self.attached: dict[int, WorkerProcess] = {}
        self.waiting: dict[int, WorkerProcess] = {}
        self.clocks: SharedClock | None = None
        """The cluster's clock, which primaries follow. The node sets it."""
        self.unarchived: frozenset[int] = frozenset()
        """The groups whose workers must write checkpoints. The node sets them."""
        self.doubts_archive = False
        """Whether all workers must, after a command's query."""
        self.depositions = Depositions()
        self._node = node
        self._exited: dict[int, WorkerProcess] = {}
        self._last_grants: dict[int, int] = {}

    def update(self, identity: bytes, message: Attach) -> tuple[WorkerProcess, bool]:
        """Record an Attach. Returns the sender's record, and whether it only repeated its last message.

        Raises ValueError if the message is invalid.
        """
        self._check(identity, message)
        group = message.group
        old = self.attached.get(group)
        processes = self.attached if old is None or old.pid == message.pid else self.waiting
        worker = processes.get(group)
        if worker is None or worker.pid != message.pid:
            record = WorkerRecord(
                group=group,
                pid=message.pid,
                endpoint="",
                grant=0,
                state="loading",
                commit=0,
                archived=0,
                storage="",
                storage_error="",
                plugins=[],
            )
            worker = processes[group] = WorkerProcess(identity, message, record)
            return worker, False
        if worker.attach.endpoint != message.endpoint or message.attempt < worker.attempt:
            worker.attempt = 0  # the process has started over without exiting
        # a message without a state is a question, and always answered
        is_repeated = worker.attach == message and message.applied != NO_STATE
        worker.attach = message
        return worker, is_repeated

    def _check(self, identity: bytes, message: Attach) -> None:
        if identity != b"worker:%d:%d" % (message.group, message.pid):
            raise ValueError("its group and pid are not those of its identity")
        if not 0 <= message.group < MAX_GROUPS or message.pid <= 1:
            raise ValueError(f"group {message.group}, pid {message.pid}")
        if len(message.endpoint) > ENDPOINT_CHARS or not message.endpoint.startswith(ENDPOINT_FORMS):
            raise ValueError("its endpoint is invalid")

    def set_grant(self, worker: WorkerProcess, grant: int) -> None:
        """Record the grant that a replica has given its worker, or 0 if it has revoked the last one."""
        worker.grant = grant
        if grant:
            self._last_grants[worker.group] = grant

    def remove(self, pid: int) -> list[WorkerProcess]:
        """Remove a process that has exited, and return its record if it was attached. A waiting process takes
        its place."""
        self.waiting = {group: worker for group, worker in self.waiting.items() if worker.pid != pid}
        exited = [worker for worker in self.attached.values() if worker.pid == pid]
        for worker in exited:
            self._exited[worker.group] = self.attached.pop(worker.group)
            if worker.group in self.waiting:
                self.attached[worker.group] = self.waiting.pop(worker.group)
        return exited

    def down(self, processes: Iterable[ProcessRecord]) -> list[int]:
        """The pids of attached workers that have exited according to the supervisor, or are about to.

        A primary stays until it has committed its last changes, which the archive would otherwise lack.
        """
        rows = {row.name: row for row in processes if row.role == "worker" and row.node == self._node}
        pids = []
        for group, worker in self.attached.items():
            row, waiting = rows.get(worker_name(self._node, group)), self.waiting.get(group)
            if row is None:
                continue
            worker.is_stopping = row.state in DOWN and row.pid == worker.pid
            if worker.is_stopping and worker.grant and worker.grant != worker.drained_grant:
                continue
            # the supervisor starts a process only after the one before it has exited
            if row.state in DOWN or (waiting and waiting.pid == row.pid):
                pids.append(worker.pid)
        return pids

    @property
    def pids(self) -> frozenset[int]:
        """The ids of all processes that have not exited."""
        return frozenset(worker.pid for worker in [*self.attached.values(), *self.waiting.values()])

    def records(self) -> list[WorkerRecord]:
        """The rows for the node record. A group whose worker has exited keeps its last row, for the grant."""
        return [
            replace(
                worker.record,
                endpoint=worker.attach.endpoint,
                # also after it was revoked, so that a route never shows an older grant than before
                grant=self._last_grants.get(group, 0),
                state=self._shown_state(worker),
            )
            for group, worker in sorted((self._exited | self.attached).items())
        ]

    def _shown_state(self, worker: WorkerProcess) -> WorkerStateName:
        if worker.group not in self.attached:
            return "gone"
        return "serving" if worker.grant else worker.record.state

    def check_invariants(self) -> None:
        grants = [worker.grant for worker in self.attached.values() if worker.grant]
        assert len(grants) == len(set(grants)), "one grant given twice"
        for group, worker in self.waiting.items():
            assert not worker.grant, "a waiting worker with a grant"
            assert self.attached[group].pid != worker.pid, "a worker that waits for itself"


def worker_name(node: str, group: int) -> str:
    """What the supervisor calls a node's worker of a group."""
    return f"w-{node}-{group}"


def _state(record: WorkerRecord) -> tuple[Any, ...]:
    """The fields that alerts depend on. For counts, only whether they are zero matters."""
    return (
        record.state, record.storage, record.plugins, record.quarantined, record.failing,
        record.parked_calls > 0, record.held_timers > 0, record.damaged, record.full_mb, record.backlogs,
        record.slow, record.filling_mb, record.groups, record.reserved, {wait.state for wait in record.waits},
        record.rejected, record.is_refilling, record.has_checkpoint, record.is_busy, record.hot_spot,
        record.checkpoint_error, record.plugin_changes, record.player_limit,
    )  # fmt: skip
