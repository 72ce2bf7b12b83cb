"""Messages between a worker and the gossip process of its node: attachment, roles and the group's log.

A worker receives messages in the order in which the replica created them. In particular, the `Role` that
makes it primary follows all entries that it must apply first.

A new message to a worker is defined here, created in `gossip.consensus.worker_side` and handled in
`partition.worker`.
"""

from __future__ import annotations

from typing import Annotated, Final

from connserver.cluster.messages.clocks import ClockReading
from connserver.cluster.messages.nodes import WaitRecord
from connserver.cluster.messages.routes import OperationRecord, Rows, StatusRow
from connserver.cluster.plugin_changes import ChangeRecord
from connserver.cluster.states import ArchiveStateName, WorkerRoleName
from connserver.protocol.records import Meta, Number, Row, fallback, field

NO_STATE = -1
"""`applied` of a worker that has not loaded its group yet."""


class Attach(Row, tag=30):
    """Announces a worker that listens at `endpoint`. Repeated until a `Role` arrives; also sent to reattach.

    Unless `applied` is NO_STATE, the worker has the state after op `applied` of `era`, without uncommitted
    changes. It requests the entries after op `after`, which is at most `applied`; of the entries up to
    `applied`, it needs only the outputs. `attempt` increases with each new attachment, so an unchanged number
    identifies a retransmission.
    """

    group: int
    pid: int
    endpoint: str
    attempt: int
    era: int
    applied: Annotated[int, Meta(ge=NO_STATE, le=2**63 - 1)]
    after: Number


PRIMARY: Final = "primary"
DRAINING: Final = "draining"
BACKUP: Final = "backup"
"""A primary executes, a draining one only submits what it has executed, and a backup applies entries."""


class Role(Row, tag=31):
    """Assigns a worker its role; repeated every ROLE_MS.

    * `grant`: 0 if the worker must not execute requests.
    * `attached`: if false, the replica sends no entries, and a worker that has loaded its state must attach.
    * `commit`, `archived`: ops of the group, as far as this node knows.
    * `gossip`: the boot of the gossip process. After a restart, that process knows nothing about this worker.
    * `cluster_id`: "" while the node has no placement.
    * `level`: the active feature level, which limits what the worker may write.
    * `clock`: the cluster's clock, if there is a grant.
    * `needs_checkpoint`: the archive cannot restore the group.
    * `is_trimmed`: the log alone cannot restore it.
    * `keeps_checkpoint`: the log is trimmed only up to the node's checkpoint, so one is always needed.
    * `base`, `head`: the op up to which the log is trimmed, and its last op.
    * `is_log_long`: the log is long enough to justify a newer checkpoint.

    A worker that loses its grant is detached. It reattaches at the op that it has applied, or is replaced by
    a new process if it has executed beyond that op.
    """

    group: int
    grant: int
    role: WorkerRoleName
    era: int
    view: int
    attached: bool
    commit: int
    archived: int
    gossip: int
    cluster_id: str = ""
    level: int = 1
    clock: ClockReading | None = None
    needs_checkpoint: bool = False
    is_trimmed: bool = False
    keeps_checkpoint: bool = False
    base: int = 0
    head: int = 0
    is_log_long: bool = False


class WorkerReport(Row, tag=32):
    """Sent by a worker once a second, for `status` and alerts.

    `is_loading` is true until the worker has loaded its state. A primary sends its `clock`, for the world
    time, and any `snapshot_op` whose commit a snapshot awaits. `checkpoint_era` and `checkpoint_op` identify
    the node's intact checkpoint, and `state_bytes` is the approximate size of a new one before compression.
    `nodes.WorkerRecord` describes the other fields, which the gossip process copies by name.
    """

    group: int
    commit: Number
    archived: Number
    storage: ArchiveStateName
    storage_error: str
    is_loading: bool = fallback(False)
    plugins: Rows[StatusRow] = fallback([])
    quarantined: Rows[StatusRow] = fallback([])
    parked_calls: Number = fallback(0)
    held_timers: Number = fallback(0)
    failing: Rows[StatusRow] = fallback([])
    damaged: Rows[StatusRow] = fallback([])
    full_mb: Number = fallback(0)
    slow: Rows[StatusRow] = fallback([])
    filling_mb: Number = fallback(0)
    groups: Rows[Number] = fallback([])
    reserved: Rows[Number] = fallback([])
    operations: Rows[OperationRecord] = fallback([])
    clock: ClockReading | None = None
    waits: Rows[WaitRecord] = field(default_factory=list)
    backlogs: Rows[str] = field(default_factory=list)
    rejected: Rows[str] = field(default_factory=list)
    is_refilling: bool = False
    has_checkpoint: bool = False
    missing: Rows[Number] = field(default_factory=list)
    snapshot_op: Number = 0
    busy_percent: Number | None = None
    is_busy: bool = False
    hot_spot: str = ""
    checkpoint_error: str = ""
    checkpoint_era: Number = 0
    checkpoint_op: Number = 0
    state_bytes: Number = 0
    plugin_changes: Rows[ChangeRecord] = field(default_factory=list)
    player_limit: Number = 0
    players: Number = 0
    waiting_logins: Number = 0
    players_online: Number | None = None
    is_closed: bool = False


# --- worker → gossip: the group's log -------------------------------------------------------------


class Submit(Row, tag=20):
    """Appends the packed entries that the worker executed under this grant, starting at op `first_op`.

    Entries that are already in the log are skipped. Answered with `Committed` or `Refused`.
    """

    group: int
    grant: int
    first_op: int
    payloads: list[bytes]


class GetBarrier(Row, tag=21):
    """Requests a read barrier. Answered with `BarrierPassed` once a majority has confirmed the grant."""

    group: int
    grant: int
    token: int


class Drained(Row, tag=22):
    """A draining worker has submitted everything."""

    group: int
    grant: int


class Archived(Row, tag=23):
    """The archive has all entries up to `op`, and the gateways have their outputs: the log may drop them."""

    group: int
    op: int


# --- gossip → worker ------------------------------------------------------------------------------


class Deliver(Row, tag=24):
    """Committed entries for a worker without a grant, from op `first_op` on, without gaps."""

    group: int
    era: int
    first_op: int
    payloads: list[bytes]


class Committed(Row, tag=25):
    """All entries submitted under this grant up to `op` are committed."""

    grant: int
    op: int


STALE_GRANT, GAP, OVERLOADED = "stale_grant", "gap", "overloaded"
"""Reasons of Refused: the grant is over; entries are missing, submit again from head + 1; try again later."""


class Refused(Row, tag=26):
    """A `Submit` was refused, or a `GetBarrier` if `first_op` is 0. The log ends at op `head`."""

    grant: int
    first_op: int
    reason: str
    head: int


class BarrierPassed(Row, tag=27):
    """Confirms that all reads made before the barrier was requested saw the current state."""

    grant: int
    token: int


class Rebase(Row, tag=28):
    """The log now begins after `op` of `era`. A worker with an older state must load a newer one."""

    group: int
    era: int
    op: int
