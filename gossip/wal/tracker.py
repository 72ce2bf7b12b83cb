"""Tracks which segments are still needed, and compacts the log by copying entries out of the oldest one.

Invariant: compaction never blocks the process for long. Entries are copied in small batches along with
ordinary writes, and a segment is deleted only when everything that is still needed has been copied out of it.
"""

from __future__ import annotations

from connserver.protocol.ids import GroupId
from gossip.consensus.records import (
    KEEP_LOG,
    Blank,
    Copied,
    DurableNode,
    Formed,
    Install,
    Left,
    Lost,
    Record,
    Replay,
)
from gossip.wal.encoding import ENTRY_RECORDS, checkpoint

SPARE_SEGMENTS = 4
"""Compaction starts when the log has this many segments more than twice what its entries need."""
COPY_BYTES = 512 << 10
"""The bytes copied along with one write (less than a millisecond), or as many as that write had."""


class Tracker:
    """Knows which segments are still needed, and the checkpoint that a new segment starts with.

    Each segment starts with the node's whole state except for the entries, so an older segment can be deleted
    as soon as no group needs an entry in it.
    """

    def __init__(self, node: DurableNode, highest: dict[int, dict[GroupId, int]]) -> None:
        self._replay = Replay()
        self._replay.node = node
        self._highest = highest
        """By segment: the highest op of each group that may still need entries from it."""
        self._segment = max(highest, default=0)
        self._copying = 0  # the segment whose entries are being copied; 0: none
        self._next_copy: dict[GroupId, int] = {}
        """By group: the op at which `next_copies` continues."""

    def begin(self, segment: int, segment_bytes: int, room: int) -> list[Record]:
        """Start a segment and return its checkpoint records. `room` is the free disk space in bytes."""
        self._segment = segment
        self._highest[segment] = {}
        self._choose_copying(segment_bytes, room)
        return checkpoint(self._replay.node)

    def _choose_copying(self, segment_bytes: int, room: int) -> None:
        """Decide whether the entries in the oldest segment are copied, so that it can be deleted.

        Otherwise a group that writes rarely would keep all segments. Entries are copied only if they fit
        into half of the free space, because others write to the disk, too. If not, the segments are kept
        until there is space.
        """
        if self._copying:
            return
        groups = self._replay.node.groups
        live = sum(len(entry.payload) for state in groups.values() for entry in state.entries.values())
        oldest = min(self._highest)
        if len(self._highest) <= SPARE_SEGMENTS + 2 * live // segment_bytes:
            return
        size = sum(
            len(entry.payload)
            for group, last in self._highest[oldest].items()
            for op, entry in groups[group].entries.items()
            if op <= last
        )
        if size <= room // 2:
            self._copying, self._next_copy = oldest, {}

    @property
    def copies(self) -> bool:
        """Whether entries are still to be copied."""
        return self._copying > 0

    def next_copies(self, max_bytes: int) -> list[Record]:
        """Return the next entries to copy, about `max_bytes` of them. The caller must write them at once."""
        records: list[Record] = []
        held = self._highest.get(self._copying, {})
        for group, last in list(held.items()):
            state = self._replay.node.groups[group]
            for op in range(max(state.base + 1, self._next_copy.get(group, 0)), min(last, state.head) + 1):
                if max_bytes <= 0:
                    self._next_copy[group] = op
                    return records
                entry = state.entries[op]
                records.append(Copied(group, entry))
                max_bytes -= len(entry.payload)
            del held[group]
        self._copying = 0
        return records

    def note(self, record: Record) -> None:
        """Account for a record that was written to the current segment."""
        self._replay.apply(record)
        if isinstance(record, Blank | Left | Lost) or (
            isinstance(record, Formed) and record.base != KEEP_LOG
        ):
            for held in self._highest.values():
                held.pop(record.group, None)  # the log is void, and the next one may begin at lower ops
        if isinstance(record, Install) and record.jump:
            for segment, held in self._highest.items():
                if segment != self._segment:
                    held.pop(record.group, None)  # its whole log is in this segment
        if isinstance(record, ENTRY_RECORDS):
            highest = self._highest.setdefault(self._segment, {})
            highest[record.group] = max(record.entry.op, highest.get(record.group, 0))

    def removable(self) -> list[int]:
        """Segments that can be deleted, oldest first; never the current one."""
        segments = []
        for segment in sorted(self._highest):
            if segment == self._segment or not self._empty(segment):
                break
            segments.append(segment)
        return segments

    def forget(self, segment: int) -> None:
        """Forget a segment that was deleted."""
        del self._highest[segment]

    def _empty(self, segment: int) -> bool:
        groups = self._replay.node.groups
        return all(
            group in groups and op <= groups[group].base for group, op in self._highest[segment].items()
        )
