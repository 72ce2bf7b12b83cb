"""The messages between replicas, and the effects that replicas ask their shell to perform.

Every message starts with (group, era, view). The sender and its generation are fields of the bundle that
carries the message (`gossip.consensus.wire`).
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Annotated, Any, NewType, TypeAlias
from zlib import crc32

from msgspec import Struct

from connserver.errors import WireError
from connserver.protocol.ids import GroupId
from connserver.protocol.records import Meta, Number, Row, pack_record, record_reader

if TYPE_CHECKING:
    from gossip.consensus.records import Record

Group: TypeAlias = Annotated[GroupId, Meta(ge=0, le=2**63 - 1)]
ReplicaNodes: TypeAlias = tuple[str, ...]
"""The one or three nodes of a configuration. The primary of view v is `nodes[v % len(nodes)]`."""

Barrier: TypeAlias = tuple[Number, Number]
"""(generation of the primary, sequence number). The generation keeps an acknowledgement that was meant for an
earlier process from counting (rule 6)."""

NO_BARRIER: Barrier = (0, 0)
VIEWS_PER_CONFIG = 1 << 32
"""A view is `configuration number * VIEWS_PER_CONFIG + number within the configuration`, so every view of a
configuration is greater than all views of the configurations before it."""


def config_number(view: int) -> int:
    """The number of the configuration that a view belongs to."""
    return view // VIEWS_PER_CONFIG


def first_view(config: int) -> int:
    """The lowest view of a configuration."""
    return config * VIEWS_PER_CONFIG


ConfigId: TypeAlias = tuple[int, int]
"""(era, configuration number). Later configurations compare greater."""
FIRST_CONFIG: ConfigId = (1, 0)
"""The configuration in which a group is bootstrapped."""

NEVER_INSTALLED = -1
"""`log_view` of a replica that holds no log of its era; it never wins a view change."""
LogView: TypeAlias = Annotated[int, Meta(ge=NEVER_INSTALLED, le=2**63 - 1)]


class Entry(Row):
    """A log entry. `view` is the view in which it was created, and never changes."""

    op: Number
    view: Number
    crc: Number
    payload: bytes


def entry_crc(op: int, payload: bytes) -> int:
    """The checksum that an entry carries from its primary to every disk. It covers the op, too."""
    return crc32(payload, op & 0xFFFFFFFF)


RECONFIG_MARKER = b"\xff"
"""The first byte of a reconfiguration entry. A worker's entry starts with its codec version instead."""


class ReconfigEntry(Row):
    """The last log entry of a configuration. It names the next configuration's nodes and first view."""

    view: Number
    nodes: ReplicaNodes


_read_reconfig_entry = record_reader(ReconfigEntry)


def encode_reconfig_entry(reconfig_entry: ReconfigEntry) -> bytes:
    return pack_record(reconfig_entry, RECONFIG_MARKER)


def decode_reconfig_entry(payload: bytes) -> ReconfigEntry | None:
    """The reconfiguration entry in a payload, or None if it is any other kind of entry."""
    if payload[:1] != RECONFIG_MARKER:
        return None
    try:
        reconfig_entry: ReconfigEntry = _read_reconfig_entry(payload[1:])
    except WireError:
        return None
    return reconfig_entry


class Outline(Row):
    """A summary of a log: the op at which each view's entries start.

    Two logs that have the same view at an op are identical up to that op (Raft's log matching property), so
    an outline is enough to find where two logs diverge. `runs` holds (first op, view), oldest first. Its
    length is limited; `commit` is the fallback if the runs do not reach back far enough.
    """

    base: Number
    base_view: Number
    commit: Number
    commit_view: Number
    runs: tuple[tuple[Number, Number], ...]
    head: Number


class Status(Enum):
    """A replica's protocol status; see "State" in `gossip.consensus`."""

    BLANK = "blank"
    FORMING = "forming"
    NORMAL = "normal"
    VIEW_CHANGE = "view_change"
    RECOVERING = "recovering"


PARTICIPATING = (Status.NORMAL, Status.VIEW_CHANGE)
"""The statuses of a replica that has a usable log and takes part in views."""


class LearnerStatus(Enum):
    """The status displayed for a replica outside the latest configuration. Replicas never send it."""

    FOLLOWING = "following"


Grant = NewType("Grant", int)
"""A fencing token: one worker's right to execute (rule 5). It is new for each start of the gossip process,
each view and each attached worker, and is only compared for equality."""

NO_GRANT = Grant(0)


def new_grant(generation: int, count: int, config: int, index: int) -> Grant:
    """The `count`-th grant of this generation. The low bits of the configuration number and the node's index
    in the configuration make it differ from the grants of other nodes."""
    return Grant(generation << 34 | count << 10 | config % 256 << 2 | index)


# --- messages -----------------------------------------------------------------------------------


class Positioned(Row):
    """The fields that every message starts with."""

    group: Group
    era: Number
    view: Number


class Prepare(Positioned, tag=1):
    """From the primary: new entries, or a heartbeat if there are none (Raft's AppendEntries).

    `archived` lets the backups truncate their logs. `quiescent` announces the longer heartbeat interval.
    """

    prev_op: Number
    prev_view: Number
    entries: tuple[Entry, ...]
    commit: Number
    barrier: Barrier
    archived: Number
    quiescent: bool = False


class PrepareOk(Positioned, tag=2):
    """From a backup: its log is durable up to `head`, and it has received `barrier` in this view.

    `ready`: its worker could take over. The message also gives a lease promise (rule 12).
    """

    head: Number
    barrier: Barrier
    ready: bool


class Higher(Positioned, tag=3):
    """The reply to a message of a lower view or era. The receiver keeps its state and sends GetView."""


class GetView(Positioned, tag=4):
    """A request for View, answered by a NORMAL replica."""

    outline: Outline


class ExitView(Positioned, tag=5):
    """A vote to leave the view (VR's StartViewChange, except that it does not bind its sender)."""


class JoinView(Positioned, tag=6):
    """To the primary of `view`: the sender's log, which is frozen until the view starts (VR's DoViewChange).

    `promise_ms` is the time that remains of the sender's lease promises, and `promise_view` the view in which
    they were given, or -1 if that is unknown or there are several (rule 12).
    """

    log_view: LogView
    outline: Outline
    promise_ms: Number = 0
    promise_view: LogView = -1


class View(Positioned, tag=7):
    """The view has started (VR's StartView). A replica that has its log up to `inherited` may become
    NORMAL."""

    inherited: Number
    commit: Number


class Fetch(Positioned, tag=8):
    """A request for the entries after the common prefix of the sender's log and the receiver's."""

    outline: Outline


class Entries(Positioned, tag=9):
    """The reply to Fetch or GetView.

    With `jump`, the two logs have no op in common, and (prev_op, prev_view) is the receiver's new base.
    """

    log_view: LogView
    prev_op: Number
    prev_view: Number
    entries: tuple[Entry, ...]
    jump: bool
    head: Number
    commit: Number


class Recover(Positioned, tag=10):
    """From a replica that cannot use its disk, or that wants to drop its log (rule 16). Accepted from any
    generation."""

    nonce: Number


UNASKED = 0
"""The nonce of a RecoverResponse sent to a node whose generation is too low. It is accepted from any
generation."""


class RecoverResponse(Positioned, tag=11):
    """The reply to Recover. `recorded` is the requester's generation as stored on the sender's disk."""

    nonce: Number
    recorded: Number
    status: Status
    head: Number
    placement: ReplicaNodes


class Form(Positioned, tag=12):
    """The bootstrap record, offered by the first primary to a blank replica that asked with `nonce`."""

    nonce: Number
    placement: ReplicaNodes
    seeded: bool


class FormOk(Positioned, tag=13):
    """The bootstrap record with this placement is on the sender's disk."""

    placement: ReplicaNodes


NOWHERE = 2**63 - 1
"""The `reconfig_op` of a CurrentConfig whose sender has already truncated that entry."""


class CurrentConfig(Positioned, tag=14):
    """The reply to a message of an earlier configuration or era: the nodes of the configuration of `view`.

    `reconfig_op` and `reconfig_view` identify the reconfiguration entry that ended the previous
    configuration. A log that contains that entry is complete up to it.
    """

    nodes: ReplicaNodes
    reconfig_op: Number
    reconfig_view: Number


ReplicaMessage: TypeAlias = (
    Prepare
    | PrepareOk
    | Higher
    | GetView
    | ExitView
    | JoinView
    | View
    | Fetch
    | Entries
    | Recover
    | RecoverResponse
    | Form
    | FormOk
    | CurrentConfig
)


# --- effects ------------------------------------------------------------------------------------


class Write(Struct, frozen=True):
    """Append these records to the log, then call `written(upto)`. `sync`: fdatasync in every mode."""

    records: tuple[Record, ...]
    upto: int
    sync: bool


class SendTo(Struct, frozen=True):
    """One direct message to a node. `answered`: the last beat received from that node (see `leases`)."""

    node: str
    messages: tuple[ReplicaMessage, ...]
    answered: int = 0


class Publish(Struct, frozen=True):
    """One PUB message to all other nodes. A node ignores the messages of groups that it does not hold.

    `beat` numbers this message. `acks` are acknowledgements for individual nodes, piggybacked on it.
    """

    messages: tuple[ReplicaMessage, ...]
    beat: int = 0
    acks: tuple[SendTo, ...] = ()


class SendToWorker(Struct, frozen=True):
    """A message of `connserver.cluster.messages` for the worker of a group. Their order must be kept."""

    group: GroupId
    message: Any


class ReplicaAlert(Struct, frozen=True):
    """A problem for the operator, sent once per cause."""

    group: GroupId
    text: str


class LogDiscarded(Struct, frozen=True):
    """The log of `era`, up to op `head`, was discarded because `recover` started era `by` without it."""

    group: GroupId
    era: int
    head: int
    by: int


ReplicaEffect: TypeAlias = Write | Publish | SendTo | SendToWorker | ReplicaAlert | LogDiscarded
