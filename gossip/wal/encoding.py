"""The format of the write-ahead log: encoding, decoding and damage detection, without I/O.

Upholds rule 10. A segment is a header followed by records. A record has a header and a body, each with its
own checksum, so a reader can distinguish three cases:

* A record cut off by the end of the last segment is a torn write. It was never reported as written.
* A damaged body after a good header affects only that record's group, and reading continues.
* After a damaged header, nothing can be trusted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import chain
from struct import Struct
from typing import Any
from zlib import crc32

from connserver.cluster.feature_levels import LOG_FORMATS
from connserver.errors import WireError
from connserver.protocol.ids import GroupId
from connserver.protocol.records import pack_record, record_reader, replace
from gossip.consensus.protocol import Entry
from gossip.consensus.records import (
    UNKNOWN_PLACEMENT,
    Append,
    Base,
    Blank,
    Boot,
    Copied,
    DamagedLog,
    DurableGroup,
    DurableNode,
    Entered,
    Formed,
    GroupState,
    Install,
    Left,
    Lost,
    NodeGeneration,
    Opened,
    PeerGeneration,
    Phase,
    Promise,
    Record,
    Replay,
    Staged,
)

FORMAT = max(LOG_FORMATS.values())
"""The newest format. Any change that an older reader would misread needs a new one, and a feature level."""
READABLE = range(2, FORMAT + 1)
"""Format 2 has no `Copied` records, and format 3 no `Entered`, `Left` or reconfiguration entries."""
MAGIC = b"CSWAL\x00\x00"
_FORMAT_OFFSET = len(MAGIC)
"""The byte after MAGIC is the segment's format."""
_SEGMENT = Struct("<8sQI")  # magic, segment number, crc of both
_HEADER = Struct("<IIIQBI")  # body length, body crc, group, sequence, kind, crc of all before
_ENTRY = Struct("<QQI")  # op, view, crc

SEGMENT_HEADER_BYTES = _SEGMENT.size
RECORD_HEADER_BYTES = _HEADER.size
NODE_WIDE = 0xFFFFFFFF
"""The group number in records of the node itself."""
MAX_NAMED_GROUPS = 20
"""At most this many groups are listed in an alert."""
MAX_RECORD_BODY_BYTES = 64 << 20
"""A longer body is damage, even after a valid header."""

_KINDS: dict[int, type] = {
    1: NodeGeneration,
    2: PeerGeneration,
    3: Boot,
    4: Formed,
    5: Opened,
    6: Lost,
    7: Blank,
    8: Promise,
    9: Append,
    10: Staged,
    11: Install,
    12: Base,
    13: GroupState,
    14: DamagedLog,
    15: Copied,
    16: Entered,
    17: Left,
}
_NUMBERS = {cls: kind for kind, cls in _KINDS.items()}
ENTRY_RECORDS = (Append, Staged, Copied)
_NODE_RECORDS = (NodeGeneration, PeerGeneration, Boot, DamagedLog)
_READERS: dict[int, Callable[[bytes], Any]] = {
    kind: record_reader(cls) for kind, cls in _KINDS.items() if cls not in ENTRY_RECORDS
}


def segment_header(number: int, written_by: int = FORMAT) -> bytes:
    head = _SEGMENT.pack(MAGIC + bytes((written_by,)), number, 0)[:-4]
    return head + crc32(head).to_bytes(4, "little")


def other_format(data: bytes) -> int:
    """The format of an undamaged segment that cannot be read; 0 if it can, or is damaged."""
    head = data[:SEGMENT_HEADER_BYTES]
    if len(head) < SEGMENT_HEADER_BYTES or not head.startswith(MAGIC) or head[_FORMAT_OFFSET] in READABLE:
        return 0
    return head[_FORMAT_OFFSET] if crc32(head[:-4]).to_bytes(4, "little") == head[-4:] else 0


def encode_record(record: Record, sequence: int) -> bytes:
    """A record as it is stored in a segment. `sequence` rises by one per record, across all segments."""
    kind = _NUMBERS[type(record)]
    if isinstance(record, ENTRY_RECORDS):
        entry, group = record.entry, record.group
        first, body = _ENTRY.pack(entry.op, entry.view, entry.crc), entry.payload
    else:
        group = GroupId(NODE_WIDE) if isinstance(record, _NODE_RECORDS) else record.group
        first, body = b"", pack_record(record)
    crc = crc32(body, crc32(first))
    head = _HEADER.pack(len(first) + len(body), crc, group, sequence, kind, 0)[:-4]
    return b"".join((head, crc32(head).to_bytes(4, "little"), first, body))


@dataclass(slots=True)
class SegmentContents:
    """The result of reading one segment, which can be appended to after its first `good_bytes`.

    `damaged_groups` have a record that cannot be read. `broken_at` is the offset of a damaged header, after
    which nothing can be read, or -1.
    """

    records: list[Record] = field(default_factory=list)
    good_bytes: int = 0
    next_sequence: int = 1
    broken_at: int = -1
    damaged_groups: set[int] = field(default_factory=set)


def read_segment(data: bytes, number: int, first_sequence: int | None, last: bool) -> SegmentContents:
    """Read one segment. `first_sequence` is None for the oldest, which may begin with any number."""
    contents = SegmentContents(next_sequence=first_sequence or 1)
    if len(data) < SEGMENT_HEADER_BYTES and last:
        return contents
    if data[:SEGMENT_HEADER_BYTES] not in [segment_header(number, each) for each in READABLE]:
        contents.broken_at = 0
        return contents
    at = contents.good_bytes = SEGMENT_HEADER_BYTES
    expected = first_sequence
    while at < len(data):
        if len(data) - at < RECORD_HEADER_BYTES:
            return _truncated(contents, at, last)
        head = data[at : at + RECORD_HEADER_BYTES]
        length, body_crc, group, sequence, kind, head_crc = _HEADER.unpack(head)
        out_of_order = expected is not None and sequence != expected
        if crc32(head[:-4]) != head_crc or out_of_order or length > MAX_RECORD_BODY_BYTES:
            contents.broken_at = at
            return contents
        body = data[at + RECORD_HEADER_BYTES : at + RECORD_HEADER_BYTES + length]
        if len(body) < length:
            return _truncated(contents, at, last)
        record = _decode(kind, group, body) if crc32(body) == body_crc else None
        if record is None:
            contents.damaged_groups.add(group)
        else:
            contents.records.append(record)
        at += RECORD_HEADER_BYTES + length
        contents.good_bytes = at
        expected = contents.next_sequence = sequence + 1
    return contents


def _truncated(contents: SegmentContents, at: int, last: bool) -> SegmentContents:
    if not last:
        contents.broken_at = at
    return contents


def _decode(kind: int, group: int, body: bytes) -> Record | None:
    cls = _KINDS.get(kind)
    if cls in ENTRY_RECORDS:
        if len(body) < _ENTRY.size:
            return None
        op, view, crc = _ENTRY.unpack_from(body)
        return cls(GroupId(group), Entry(op, view, crc, body[_ENTRY.size :]))
    try:
        return _READERS[kind](body)  # type: ignore[no-any-return]
    except KeyError, WireError:
        return None


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of reading all segments. `damage` has descriptions for the operator.

    `last_format` is the format of the last segment. `last_has_checkpoint` is set if that segment's checkpoint
    is complete, so that older segments can be deleted once their entries are not needed.
    """

    node: DurableNode
    next_segment: int
    next_sequence: int
    last_good_bytes: int
    last_format: int
    last_has_checkpoint: bool
    highest: dict[int, dict[GroupId, int]]
    """By segment: the highest op of each group that has entries in it."""
    damage: tuple[str, ...]


def restore(segments: Iterable[tuple[int, bytes]]) -> Restored:
    """Read segments (number, bytes), oldest first, and replay them.

    A group with a damaged record is LOST and recovers from its peers; so is every group if a header is
    damaged or a segment is missing. At most two segments are in memory at a time.
    """
    remaining = iter(segments)
    upcoming = next(remaining, None)
    number = 0
    state = Replay()
    damage: list[str] = []
    lost_groups: set[int] = set()
    highest: dict[int, dict[GroupId, int]] = {}
    sequence: int | None = None
    all_lost = False
    has_checkpoint = True
    good = written_by = 0
    while upcoming is not None:
        before, (number, data) = number, upcoming
        upcoming = next(remaining, None)
        last = upcoming is None
        if highest and number != before + 1:
            damage.append(f"segment {before + 1} is missing")
            all_lost = True
        contents = read_segment(data, number, sequence, last)
        if last:
            written_by = data[_FORMAT_OFFSET] if contents.good_bytes else 0
            has_checkpoint = _begins_with(contents.records, checkpoint(state.node))
        for record in contents.records:
            state.apply(record)
        highest[number] = highest_ops(contents.records)
        good, sequence = contents.good_bytes, contents.next_sequence
        if contents.damaged_groups:
            damage.append(f"segment {number}: damaged records of {_affected(contents.damaged_groups)}")
            lost_groups |= contents.damaged_groups
        if contents.broken_at >= 0:
            damage.append(f"segment {number}: damaged header at byte {contents.broken_at}")
            all_lost = True
            # The later segments are not replayed, but `next_segment` must be above them all.
            number = max([number, *(each for each, _ in chain([upcoming or (0, b"")], remaining))])
            break
    node = state.finish()
    if all_lost or NODE_WIDE in lost_groups:
        lose_all(node)
    for group in sorted(lost_groups - {NODE_WIDE}):
        # setdefault, because a group whose every record is damaged must not look new
        durable = node.groups.setdefault(GroupId(group), DurableGroup(UNKNOWN_PLACEMENT))
        durable.void(durable.era, Phase.LOST, durable.placement)
    return Restored(
        node=node,
        next_segment=number + 1,
        next_sequence=sequence or 1,
        last_good_bytes=good,
        last_format=written_by,
        last_has_checkpoint=has_checkpoint,
        highest=highest,
        damage=tuple(damage),
    )


def _begins_with(records: list[Record], checkpoint: list[Record]) -> bool:
    """Whether a segment's checkpoint is complete. It always has the same record types in the same order."""
    return [type(record) for record in records[: len(checkpoint)]] == [type(record) for record in checkpoint]


def _affected(groups: set[int]) -> str:
    if NODE_WIDE in groups:
        return "the node itself"
    named = [str(group) for group in sorted(groups)]
    more = f" and {len(named) - MAX_NAMED_GROUPS} more" if len(named) > MAX_NAMED_GROUPS else ""
    return f"groups {', '.join(named[:MAX_NAMED_GROUPS])}{more}"


def lose_all(node: DurableNode) -> None:
    """Mark every group and the node's generation as lost, because unknown records may be missing."""
    for durable in node.groups.values():
        durable.void(durable.era, Phase.LOST, durable.placement)
    node.generation = 0
    node.damaged = True


def highest_ops(records: Iterable[Record]) -> dict[GroupId, int]:
    """The highest op of each group that has an entry among these records."""
    highest: dict[GroupId, int] = {}
    for record in records:
        if isinstance(record, ENTRY_RECORDS):
            highest[record.group] = max(record.entry.op, highest.get(record.group, 0))
    return highest


def surviving_records(node: DurableNode) -> list[Record]:
    """The whole state including entries, as the start of a new log that replaces a damaged one."""
    records = _node_state(node)
    for group, state in node.groups.items():
        records.append(replace(_group_state(group, state), head=state.base))
        records += [Append(group, entry) for entry in state.dense_entries() or []]
    return records


def _node_state(node: DurableNode) -> list[Record]:
    records: list[Record] = [DamagedLog("")] if node.damaged else []
    if node.boot:
        records.append(node.boot)
    if node.generation:
        records.append(NodeGeneration(node.generation))
    return records + [PeerGeneration(name, number) for name, number in node.peer_generations.items()]


def checkpoint(node: DurableNode) -> list[Record]:
    """The records that a segment starts with: the node's whole state except for the entries."""
    return _node_state(node) + [_group_state(group, state) for group, state in node.groups.items()]


def _group_state(group: GroupId, state: DurableGroup) -> GroupState:
    return GroupState(
        group=group,
        era=state.era,
        view=state.view,
        log_view=state.log_view,
        base=state.base,
        base_view=state.base_view,
        head=state.head,
        phase=state.phase.value,
        seeded=state.seeded,
        coordinator=state.coordinator,
        placement=state.placement,
    )
