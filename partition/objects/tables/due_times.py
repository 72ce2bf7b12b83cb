"""Remembers when the first timer of each packed table is due, so that a new primary need not read them."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from operator import attrgetter

import msgspec

from partition.objects.schema.kinds import TIMER
from partition.objects.tables.columns import Rows, can_pack
from partition.objects.tables.image_tables import ImageTables


class _DueTime(msgspec.Struct, gc=False):
    due: float
    every_s: float = 0.0
    in_period: bool = False


_decode = msgspec.msgpack.Decoder(_DueTime).decode
_due = attrgetter("due")


class Span(msgspec.Struct, gc=False):
    """No timer of a partition is due before `first_due`, and one was set later than `set_after`."""

    first_due: float
    set_after: float = 0.0


def set_after(due: float, every_s: float) -> float:
    """Return a time after which a timer with `in_period` was set.

    It leaves a period to spare, so that a small correction of the clock does not repeat a run.
    """
    return due - 2 * every_s


def _span(timers: Rows) -> Span:
    """A damaged timer counts as due, so that the primary tries to recover it."""
    try:
        times = list(map(_decode, timers.values()))
    except msgspec.DecodeError, RecursionError:
        return Span(0.0)
    repeating = (set_after(each.due, each.every_s) for each in times if each.in_period)
    return Span(min(map(_due, times), default=inf), max(repeating, default=0.0))


class DueTimes:
    """The first due time of each partition. Backups maintain it too."""

    def __init__(self, images: ImageTables) -> None:
        self._images = images
        self._when_packed: dict[int, Span] = {}
        self.on_idle: Callable[[int], None] = lambda partition: None
        """Called when a partition's timers are packed, which can happen during any write."""

    def on_pack(self, partition: int, timers: Rows) -> None:
        """Record the timers of a table that is being packed."""
        self._when_packed[partition] = _span(timers)
        self.on_idle(partition)

    def by_partition(self, on_progress: Callable[[], None]) -> dict[int, Span]:
        """Return the span of each partition that has timers."""
        due_times = {}
        for partition, timers in self._images.tables([TIMER]):
            if timers is None:
                due_times[partition] = self._when_packed[partition]
            else:
                due_times[partition] = _span(timers)
                on_progress()
        return due_times

    def never_packed(self) -> list[int]:
        """Return the partitions whose timers are too many or too large to be packed."""
        return [partition for partition, rows in self._images.tables([TIMER]) if rows and not can_pack(rows)]
