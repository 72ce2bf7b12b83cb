"""Worker ↔ the gossip process of its node: attaching, roles, and the group's log.

A worker receives its messages in the order in which the replica created them: a Role "primary" comes after
all entries that must be applied before.

A new message to a worker is defined here, created in `gossip.consensus.worker_side` and handled in
`partition.worker`.
"""

from __future__ import annotations

from typing import Annotated

from connserver.cluster.messages.routes import Rows, Shown
from connserver.protocol.records import Meta, Number, Row, field

NO_STATE = -1
"""`applied` of a worker that has not loaded its group yet."""


class Attach(Row, tag=30):
    """A worker runs and listens at `endpoint`. Sent until a Role is received, and to attach again.

    Unless `applied` is NO_STATE, the worker has the state after op `applied` of `era`, without uncommitted
    changes, and asks for the entries after op `after` (at most `applied`; up to `applied` it needs only their
    outputs). `attempt` rises each time it wants to attach again; the same number means a repeated message.
    """

    group: int
    pid: int
    endpoint: str
    attempt: int
    era: int
    applied: Annotated[int, Meta(ge=NO_STATE, le=2**63 - 1)]
    after: Number


PRIMARY, DRAINING, BACKUP = "primary", "draining", "backup"
"""A primary executes, a draining one only submits what it has executed, and a backup applies entries."""


class Role(Row, tag=31):
    """The role of a worker from now on; repeated every ROLE_MS.

    With `grant` 0 it must not execute. If it is not `attached`, the replica sends it no entries, and a worker
    that has a state must attach. `commit` and `archived` are ops of the group, as far as this node knows.
    `gossip` is the boot of the gossip process; a new one knows nothing about this worker. `cluster_id` is ""
    while the node has no placement. `level`: what the worker may write (`connserver.cluster.feature_levels`).

    A worker that loses its grant is not attached any more. It attaches again at the op it has applied, or is
    replaced by a new process if it executed more than that.
    """

    group: int
    grant: int
    role: str
    era: int
    view: int
    attached: bool
    commit: int
    archived: int
    gossip: int
    cluster_id: str = ""
    level: int = 1


class WorkerReport(Row, tag=32):
    """For `status` and alerts, once a second: what a WorkerRecord has besides the process and its grant.
    `is_loading`: it has no state yet."""

    group: int
    commit: Number
    archived: Number
    storage: str
    storage_error: str
    is_loading: bool = False
    plugins: Rows[Shown] = field(default_factory=list)
    quarantined: Rows[Shown] = field(default_factory=list)
    parked_calls: Number = 0
    held_timers: Number = 0
    failing: Rows[Shown] = field(default_factory=list)
    damaged: Rows[Shown] = field(default_factory=list)
    full_mb: Number = 0
    slow: Rows[Shown] = field(default_factory=list)
    filling_mb: Number = 0
    groups: Rows[Number] = field(default_factory=list)


# --- worker → gossip: the group's log -------------------------------------------------------------


class Submit(Row, tag=20):
    """What the worker executed under this grant: packed Entries, from op `first_op` on.

    Entries that the log has already are skipped. Answered with Committed or Refused.
    """

    group: int
    grant: int
    first_op: int
    payloads: list[bytes]


class GetBarrier(Row, tag=21):
    """Asks whether the grant still holds. Answered with BarrierPassed once a majority has confirmed it."""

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
    """A Submit (or, with `first_op` 0, a GetBarrier) was refused. The log ends at op `head`."""

    grant: int
    first_op: int
    reason: str
    head: int


class BarrierPassed(Row, tag=27):
    """What was read before this barrier was requested was current."""

    grant: int
    token: int


class Rebase(Row, tag=28):
    """The log now begins after `op` of `era`. A worker with an older state must load a newer one."""

    group: int
    era: int
    op: int
