"""Remembers when the first timer of each packed table is due, so that a new primary need not read them."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from operator import attrgetter

import msgspec

from partition.objects.columns import Rows, can_pack
from partition.objects.image_tables import ImageTables
from partition.objects.kinds import TIMER


class _DueTime(msgspec.Struct, gc=False):
    due: float


_decode = msgspec.msgpack.Decoder(_DueTime).decode
_due = attrgetter("due")


def _first_due(timers: Rows) -> float:
    """Return the earliest due time, or 0 if a timer is damaged, so that the primary tries to recover it."""
    try:
        return min(map(_due, map(_decode, timers.values())), default=inf)
    except (msgspec.DecodeError, RecursionError):
        return 0.0


class DueTimes:
    """The first due time of each partition. Backups maintain it too."""

    def __init__(self, images: ImageTables) -> None:
        self._images = images
        self._when_packed: dict[int, float] = {}
        self.on_idle: Callable[[int], None] = lambda partition: None
        """Called when a partition's timers are packed, which can happen during any write."""

    def on_pack(self, partition: int, timers: Rows) -> None:
        """Record the timers of a table that is being packed."""
        self._when_packed[partition] = _first_due(timers)
        self.on_idle(partition)

    def by_partition(self, on_progress: Callable[[], None]) -> dict[int, float]:
        """Return, for each partition with timers, a time before which none of them is due."""
        due_times = {}
        for partition, timers in self._images.tables([TIMER]):
            if timers is None:
                due_times[partition] = self._when_packed[partition]
            else:
                due_times[partition] = _first_due(timers)
                on_progress()
        return due_times

    def never_packed(self) -> list[int]:
        """Return the partitions whose timers are too many or too large to be packed."""
        return [partition for partition, rows in self._images.tables([TIMER]) if rows and not can_pack(rows)]
