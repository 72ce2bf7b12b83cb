"""The messages between replicas, and the effects that a replica asks of its shell.

Both lists are complete. Each message begins with (group, era, view); the sender and its generation belong to
the bundle that carries it (`gossip.consensus.wire`).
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
"""The nodes that hold a group, one or three. The primary of view v is number v modulo their count."""

Barrier: TypeAlias = tuple[Number, Number]
"""(generation of the primary, number). Because of the generation, an acknowledgement for an earlier process
does not count."""

NO_BARRIER: Barrier = (0, 0)
VIEW_NUMBERS = 1 << 32
"""Views of one roster. A view is the number of its roster, times this, plus a number within the roster. So
views of later rosters are greater."""


def roster_of(view: int) -> int:
    """The number of the roster to which a view belongs."""
    return view // VIEW_NUMBERS


def first_view(roster: int) -> int:
    """The first view of a roster."""
    return roster * VIEW_NUMBERS


Since: TypeAlias = tuple[int, int]
"""The era and the number of a roster."""
FIRST_ROSTER: Since = (1, 0)
"""That of the first start of a group."""

NEVER_INSTALLED = -1
"""`log_view` of a replica that holds no log of its era; it never wins a view change."""
LogView: TypeAlias = Annotated[int, Meta(ge=NEVER_INSTALLED, le=2**63 - 1)]


class Entry(Row):
    """One entry of the log. `view` is the view in which it was first written and never changes."""

    op: Number
    view: Number
    crc: Number
    payload: bytes


def entry_crc(op: int, payload: bytes) -> int:
    """The checksum that an entry carries from its primary to every disk. It covers the op, too."""
    return crc32(payload, op & 0xFFFFFFFF)


CLOSING = b"\xff"
"""The first byte of a closing. Entries of workers begin with the version of their codec."""


class Closing(Row):
    """The last entry of a roster: the nodes of the next one, and its first view."""

    view: Number
    nodes: ReplicaNodes


_read_closing = record_reader(Closing)


def closing_payload(closing: Closing) -> bytes:
    """The payload of the entry."""
    return pack_record(closing, CLOSING)


def read_closing(payload: bytes) -> Closing | None:
    """What a payload says if it is that of a closing."""
    if payload[:1] != CLOSING:
        return None
    try:
        closing: Closing = _read_closing(payload[1:])
    except WireError:
        return None
    return closing


class Outline(Row):
    """A short description of a log: at which op each view begins.

    Two logs that have the same view at an op are equal up to it, so two outlines are enough to find the
    point where the logs part. `runs` are (first op, view), the newest last. Their number is limited;
    `commit` is the fallback if they do not reach far enough back.
    """

    base: Number
    base_view: Number
    commit: Number
    commit_view: Number
    runs: tuple[tuple[Number, Number], ...]
    head: Number


class Status(Enum):
    """What a replica may take part in: see `gossip.consensus`."""

    BLANK = "blank"
    FORMING = "forming"
    NORMAL = "normal"
    VIEW_CHANGE = "view_change"
    RECOVERING = "recovering"


TAKING_PART = (Status.NORMAL, Status.VIEW_CHANGE)


class Outside(Enum):
    """What is shown instead for a replica outside of the latest roster. It is never sent."""

    FOLLOWING = "following"


Grant = NewType("Grant", int)
"""The right to execute, new for each start of the gossip process, view and attached worker. Only compared
for equality."""

NO_GRANT = Grant(0)


def new_grant(generation: int, count: int, roster: int, index: int) -> Grant:
    """The `count`-th grant since this start. The last numbers of the roster, and the index of the node in it,
    keep the nodes' grants apart."""
    return Grant(generation << 34 | count << 10 | roster % 256 << 2 | index)


# --- messages -----------------------------------------------------------------------------------


class Positioned(Row):
    """What every message begins with."""

    group: Group
    era: Number
    view: Number


class Prepare(Positioned, tag=1):
    """From the primary: new entries, or a heartbeat. `archived` lets the backups truncate their logs. `calm`:
    the next heartbeat may come late."""

    prev_op: Number
    prev_view: Number
    entries: tuple[Entry, ...]
    commit: Number
    barrier: Barrier
    archived: Number
    calm: bool = False


class PrepareOk(Positioned, tag=2):
    """From a backup: everything up to `head` is on its disk, and it received this barrier in this view."""

    head: Number
    barrier: Barrier
    ready: bool


class Higher(Positioned, tag=3):
    """The answer to a lower view or era. The receiver changes nothing yet, but asks with GetView."""


class GetView(Positioned, tag=4):
    """A request for View, answered by a NORMAL replica."""

    outline: Outline


class ExitView(Positioned, tag=5):
    """A vote to leave the view."""


class JoinView(Positioned, tag=6):
    """To the primary of `view`: the sender's log, which does not change until the view begins.

    `bound_ms`: how long its promises to earlier primaries still last, and `bound_view`: in which view they
    were given, if in one (see `leases`).
    """

    log_view: LogView
    outline: Outline
    bound_ms: Number = 0
    bound_view: LogView = -1


class View(Positioned, tag=7):
    """The view has begun. A replica that holds its log up to `inherited` may become NORMAL."""

    inherited: Number
    commit: Number


class Fetch(Positioned, tag=8):
    """A request for the entries that follow the point where the sender's log and the receiver's part."""

    outline: Outline


class Entries(Positioned, tag=9):
    """The answer to Fetch. With `jump` both logs have nothing in common.

    Then (prev_op, prev_view) is the new base.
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
    """`recorded` is the generation of the asking node as it is on this disk."""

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
"""The `closing` of a Roster whose sender does not have that entry any more."""


class Roster(Positioned, tag=14):
    """The answer to a message of an earlier roster or era: which nodes are in that of this view.

    `closing`: the op with which the earlier rosters ended, and the view in which it was written. A log that
    has it is complete up to there.
    """

    nodes: ReplicaNodes
    closing: Number
    closing_view: Number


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
    | Roster
)


# --- effects ------------------------------------------------------------------------------------


class Write(Struct, frozen=True):
    """Append these records to the log, then call `written(upto)`. `sync`: fdatasync in every mode."""

    records: tuple[Record, ...]
    upto: int
    sync: bool


class SendTo(Struct, frozen=True):
    """One direct message to a node. `answered`: the last beat of it that has arrived, see `leases`."""

    node: str
    messages: tuple[ReplicaMessage, ...]
    answered: int = 0


class Publish(Struct, frozen=True):
    """One PUB message to all other nodes; a node ignores messages of groups that it does not hold.

    `beat`: the number of this message. `acks`: acknowledgements for single nodes, which travel with it.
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


class GivenUp(Struct, frozen=True):
    """The log of an older era, up to op `head`, was dropped: `recover` has begun era `by` without it."""

    group: GroupId
    era: int
    head: int
    by: int


ReplicaEffect: TypeAlias = Write | Publish | SendTo | SendToWorker | ReplicaAlert | GivenUp
