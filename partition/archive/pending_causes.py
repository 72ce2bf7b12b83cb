"""Buffers the causes that the history in PostgreSQL lacks.

They are kept apart from the images, because they must outlast a rewrite of the whole group: the state can be
taken from memory again, but not the changes that led to it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from itertools import takewhile

from connserver.cluster.messages import Cause
from connserver.limits import ARCHIVE_ROW_BYTES
from partition.archive.pending_images import image_size
from partition.objects.schema.kinds import SYSTEM

Causes = tuple[int, list[Cause] | None]
"""An operation and the causes of its changes, or None if they are unknown."""


class PendingCauses:
    """The causes of consecutive operations, which follow op `after`. `size` is approximate, in bytes."""

    __slots__ = ("_entries", "_last", "after", "size")

    def __init__(self, after: int) -> None:
        self.after = after
        self.size = 0
        self._last = after
        self._entries: deque[Causes] = deque()

    def put(self, op: int, kinds: Iterable[str], causes: list[Cause] | None) -> None:
        """Add an operation that has changed objects of these kinds, unless it is known already."""
        if op <= self._last:
            return
        if op > self._last + 1:
            self.drop_upto(op - 1)
        self._last = op
        if causes or any(not kind.startswith(SYSTEM) for kind in kinds):
            self._entries.append((op, causes))
            self.size += _size(causes)

    def drop_upto(self, op: int) -> None:
        """Forget all operations up to `op`."""
        while self._entries and self._entries[0][0] <= op:
            self.size -= _size(self._entries.popleft()[1])
        self.after = max(self.after, op)
        self._last = max(self._last, op)

    def between(self, archived_op: int, op: int) -> list[Causes]:
        """What an archive at `archived_op` lacks up to `op`. The last forgotten operation has no causes."""
        if op > self._last:
            return [(op, None)]
        known = list(takewhile(lambda entry: entry[0] <= op, self._entries))
        if self.after > archived_op:
            return [(self.after, None), *known]
        return known


def _size(causes: list[Cause] | None) -> int:
    size = ARCHIVE_ROW_BYTES
    for cause in causes or ():
        size += ARCHIVE_ROW_BYTES + sum(map(image_size, cause.former))
        size += sum(ARCHIVE_ROW_BYTES + sum(map(len, patch.insert)) for patch in cause.patches)
    return size
