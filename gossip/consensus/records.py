"""The records of the write-ahead log, and the state of a node that results from replaying them.

Replay does no I/O. Invariant (rule 3): staged entries have no effect until the Install record with their
checksum has been read. Without that record the old log stays in place.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum
from typing import TypeAlias
from zlib import crc32

from connserver.protocol.ids import GroupId
from connserver.protocol.records import Row
from gossip.consensus.protocol import NEVER_INSTALLED, Entry, ReplicaNodes, config_number, first_view

KEEP_LOG = -1
"""`base` of a bootstrap record that leaves the log as it is."""


class NodeGeneration(Row):
    """The generation of this node; every start raises it."""

    generation: int


class PeerGeneration(Row):
    """The highest known generation of a peer; messages of lower ones are dropped."""

    node: str
    generation: int


class Formed(Row):
    """The bootstrap record: this era starts in `view`, with this placement.

    `seeded` means that `recover` started the era. One replica, the `coordinator`, then has its initial log:
    either its old log or, if `base` is not KEEP_LOG, an empty log after that op.
    """

    group: GroupId
    era: int
    view: int
    placement: ReplicaNodes
    seeded: bool
    coordinator: str
    base: int = KEEP_LOG


class Opened(Row):
    """Enough replicas have the bootstrap record, so the group may serve (rule 9)."""

    group: GroupId


class Lost(Row):
    """This replica has no log of this era and must recover from both peers (rule 8).

    If a Promise follows, its view identifies the configuration that `placement` belongs to.
    """

    group: GroupId
    era: int
    placement: ReplicaNodes


class Blank(Row):
    """A newer era exists, and the log of the old one is discarded."""

    group: GroupId
    era: int
    placement: ReplicaNodes


class Promise(Row):
    """This replica will never act in a view below this one."""

    group: GroupId
    view: int


class Append(Row):
    """The next entry of the log."""

    group: GroupId
    entry: Entry


class Staged(Row):
    """An entry of an install that is not complete yet."""

    group: GroupId
    entry: Entry


class Copied(Row):
    """An entry that the log has already, written again so that an old segment can be deleted."""

    group: GroupId
    entry: Entry


class Install(Row):
    """The last `head - prev_op` staged entries replace everything above `prev_op`.

    With `jump` they replace the whole log, and (prev_op, prev_view) is the new base.
    """

    group: GroupId
    log_view: int
    prev_op: int
    prev_view: int
    head: int
    jump: bool
    crc: int


class Entered(Row):
    """This replica has entered the configuration of `view`, and has left all earlier ones (rule 14).

    With `awaits_log`, the record takes effect only with the next Install, because the replica's own log does
    not reach the start of that configuration.
    """

    group: GroupId
    view: int
    placement: ReplicaNodes
    awaits_log: bool


class Left(Row):
    """This replica has no log, and was never in a later configuration than that of `view` (rule 16)."""

    group: GroupId
    era: int
    view: int
    placement: ReplicaNodes


class Base(Row):
    """Everything up to `op` is archived and was deleted."""

    group: GroupId
    op: int
    view: int


class GroupState(Row):
    """The state of a group at the beginning of a segment, so that older segments can be deleted."""

    group: GroupId
    era: int
    view: int
    log_view: int
    base: int
    base_view: int
    head: int
    phase: str
    seeded: bool
    coordinator: str
    placement: ReplicaNodes


class DamagedLog(Row):
    """This node has lost records, so a group without any record is lost rather than new (rule 10)."""

    why: str


class Boot(Row):
    """A start of the process: the kernel's boot id, the durability mode, and the owner of this log."""

    boot_id: str
    power: bool
    cluster: str
    node: str


GroupRecord: TypeAlias = (
    Formed
    | Opened
    | Lost
    | Blank
    | Promise
    | Append
    | Staged
    | Copied
    | Install
    | Entered
    | Left
    | Base
    | GroupState
)
NodeLogRecord: TypeAlias = NodeGeneration | PeerGeneration | Boot | DamagedLog
Record: TypeAlias = GroupRecord | NodeLogRecord


UNKNOWN_PLACEMENT: ReplicaNodes = ("", "", "")
"""The placement of a group whose first record was damaged."""


class Phase(Enum):
    """BLANK → FORMING → OPEN, or LOST when the log is damaged or missing."""

    BLANK = "blank"
    FORMING = "forming"
    OPEN = "open"
    LOST = "lost"


@dataclass(slots=True)
class DurableGroup:
    """The on-disk state of one replica. `gap` is set if entries are missing."""

    placement: ReplicaNodes
    era: int = 0
    view: int = 0
    log_view: int = NEVER_INSTALLED
    base: int = 0
    base_view: int = 0
    head: int = 0
    entries: dict[int, Entry] = field(default_factory=dict)
    phase: Phase = Phase.BLANK
    seeded: bool = False
    coordinator: str = ""
    gap: bool = False

    def void(self, era: int, phase: Phase, placement: ReplicaNodes) -> None:
        """Discard the log and continue in `era`. A replica whose log is lost remembers its configuration."""
        is_known = phase is Phase.LOST and self.phase is not Phase.FORMING
        self.view = first_view(config_number(self.view)) if is_known else 0
        self.placement, self.era, self.phase, self.log_view = placement, era, phase, NEVER_INSTALLED
        self.base = self.base_view = self.head = 0
        self.entries.clear()
        self.gap = False

    def dense_entries(self) -> list[Entry] | None:
        """Entries base + 1 … head; None if one is missing."""
        entries = [self.entries.get(op) for op in range(self.base + 1, self.head + 1)]
        return None if None in entries else entries  # type: ignore[return-value]


@dataclass(slots=True)
class DurableNode:
    """The on-disk state of a node. `generation` is 0 if unknown, because the log is new or `damaged`."""

    generation: int = 0
    peer_generations: dict[str, int] = field(default_factory=dict)
    groups: dict[GroupId, DurableGroup] = field(default_factory=dict)
    boot: Boot | None = None
    damaged: bool = False


def staged_crc(entries: Iterable[Entry]) -> int:
    """The checksum in an Install record over the entries before it."""
    crc = 0
    for entry in entries:
        crc = crc32(b"%d %d %d;" % (entry.op, entry.view, entry.crc), crc)
    return crc


class Replay:
    """Applies records one by one; `node` is the state after those applied so far."""

    def __init__(self) -> None:
        self.node = DurableNode()
        self._staged: dict[GroupId, list[Entry]] = {}
        self._entering: dict[GroupId, Entered] = {}

    def apply(self, record: Record) -> None:
        if type(record) is Append:  # nearly all of them
            group = self._group(record)
            entry = record.entry
            group.gap |= entry.op != group.head + 1
            group.entries[entry.op] = entry
            group.head = entry.op
            return
        match record:
            case NodeGeneration(generation):
                self.node.generation = max(self.node.generation, generation)
                self._entering.clear()  # rule 14: the previous process exited before its Install
            case PeerGeneration(name, generation):
                known = self.node.peer_generations.get(name, 0)
                self.node.peer_generations[name] = max(known, generation)
            case DamagedLog():
                self.node.damaged = True
            case Boot():
                self.node.boot = record
                self._staged.clear()
            case _:
                self._apply_to_group(record)

    def _apply_to_group(self, record: GroupRecord) -> None:
        group = self._group(record)
        match record:
            case GroupState():
                if group.phase is Phase.BLANK and group.era == 0:
                    self._begin(group, record)
            case Formed():
                if record.base != KEEP_LOG:
                    group.void(record.era, Phase.FORMING, record.placement)
                    group.base = group.head = record.base
                    group.log_view = 0
                group.era, group.view, group.placement = record.era, record.view, record.placement
                group.seeded, group.coordinator = record.seeded, record.coordinator
                group.phase = Phase.FORMING
            case Opened():
                open_group(group)
            case Lost(_, era, placement):
                group.void(era, Phase.LOST, placement)
                group.view = 0
            case Blank(_, era, placement):
                group.void(era, Phase.BLANK, placement)
            case Promise(_, view):
                group.view = max(group.view, view)
            case Staged(_, entry):
                self._staged.setdefault(record.group, []).append(entry)
            case Copied(_, entry):
                group.entries[entry.op] = entry
            case Install():
                self._install(group, record)
            case Entered():
                if record.awaits_log:
                    self._entering[record.group] = record
                else:
                    group.view, group.placement = record.view, record.placement
            case Left(_, era, view, placement):
                group.void(era, Phase.OPEN, placement)
                group.view = view
            case Base(_, op, view):
                for old in range(group.base + 1, op + 1):
                    group.entries.pop(old, None)
                group.base, group.base_view = op, view
                group.head = max(group.head, op)

    def _group(self, record: GroupRecord) -> DurableGroup:
        group = self.node.groups.get(record.group)
        if group is None:
            group = self.node.groups[record.group] = DurableGroup(UNKNOWN_PLACEMENT)
        return group

    @staticmethod
    def _begin(group: DurableGroup, state: GroupState) -> None:
        group.era, group.view, group.log_view = state.era, state.view, state.log_view
        group.base, group.base_view, group.head = state.base, state.base_view, state.head
        group.phase, group.seeded, group.coordinator = Phase(state.phase), state.seeded, state.coordinator
        group.placement = state.placement

    def _install(self, group: DurableGroup, record: Install) -> None:
        staged, entered = self._staged.pop(record.group, []), self._entering.pop(record.group, None)
        count = record.head - record.prev_op
        entries = staged[len(staged) - count :] if count else []
        if len(entries) != count or staged_crc(entries) != record.crc:
            group.gap = True  # rule 10: an Install without its staged entries is damage
            return
        if record.jump:
            group.entries.clear()
            group.base, group.base_view = record.prev_op, record.prev_view
        else:
            for op in range(record.prev_op + 1, group.head + 1):
                group.entries.pop(op, None)
        group.entries.update((entry.op, entry) for entry in entries)
        group.head, group.log_view = record.head, record.log_view
        group.phase = Phase.OPEN
        if entered is not None:
            group.view, group.placement = entered.view, entered.placement

    def finish(self) -> DurableNode:
        """The state after the last record. Groups with missing entries are LOST."""
        for group in self.node.groups.values():
            if group.gap or group.dense_entries() is None:
                group.void(group.era, Phase.LOST, group.placement)
        return self.node


def open_group(group: DurableGroup) -> None:
    """Finish bootstrapping. Without a seed, the replicas have agreed on an empty log for this view."""
    group.phase = Phase.OPEN
    if not group.seeded:
        group.log_view = group.view


def replay(records: Iterable[Record]) -> DurableNode:
    """The state of a node after these records."""
    state = Replay()
    for record in records:
        state.apply(record)
    return state.finish()
