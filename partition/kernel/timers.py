"""Durable timers on objects. A timer is stored when it is set, so it survives a crash."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Set
from math import inf
from typing import ClassVar

from msgspec import Struct
from msgspec.structs import replace

from connserver.protocol.ids import partition_of
from connserver.protocol.model import Message
from partition.callbacks.effects import SetTimer
from partition.kernel.retries import Retries
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.objects.kinds import TIMER

MAX_STALE_ENTRIES = 1_024
"""The heap is rebuilt when its stale entries outnumber the timers by more than this."""


class Timer(Struct, frozen=True):
    """`method` of the object `target` runs at `due` (Unix seconds) with `arguments`, then `every_s`."""

    oid: int
    target: int
    name: str
    method: str
    due: float
    arguments: Message
    every_s: float = 0.0


def _stored(timer: Timer) -> Message:
    stored: Message = {
        "target": timer.target,
        "name": timer.name,
        "method": timer.method,
        "due": timer.due,
        "arguments": timer.arguments,
    }
    return {**stored, "every_s": timer.every_s} if timer.every_s else stored


class _DueTime(StoredRecord):
    """The only field of a stored timer that a new primary reads at once."""

    KIND: ClassVar[str] = TIMER

    due: float


class Timers:
    """All timers of a group's objects. Setting a timer replaces the one with the same object and name.

    A timer is stored in its object's partition. The queue has every timer, but the rest of a partition's
    timers is read only when one of them is needed, so that a failover does not wait for all of them.
    """

    def __init__(self, objects: SystemObjects, retries: Retries) -> None:
        self._retries = retries
        self._objects = objects
        self._by_target: dict[int, dict[str, Timer]] = {}
        self._by_oid: dict[int, Timer] = {}
        self._read_partitions: set[int] = set()
        """The partitions whose timers are in `_by_target` and `_by_oid`."""
        self._unread = 0
        """The number of timers in the other partitions."""
        self._queue: list[tuple[float, int]] = []
        self._waiting: set[int] = set()
        """The overdue timers that the executor keeps, and that are therefore not queued."""
        self._added: list[tuple[float, int]] | None = None
        """While `due` runs, the new entries of the queue. A timer that sets itself waits for a tick."""

    def load(self) -> None:
        """Load the due times from the group's objects."""
        self._queue = [(record.due, oid) for oid, record in self._objects.scan(_DueTime)]
        heapq.heapify(self._queue)
        self._unread = len(self._queue)

    def _read_partition(self, partition: int) -> None:
        if partition not in self._read_partitions:
            for oid, stored in self._objects.of_kind(TIMER, partition):
                fields = (stored[name] for name in ("target", "name", "method", "due", "arguments"))
                self._index(replace(Timer(oid, *fields), every_s=stored.get("every_s", 0.0)))
                self._unread -= 1
            self._read_partitions.add(partition)

    def _get(self, oid: int) -> Timer | None:
        self._read_partition(partition_of(oid))
        return self._by_oid.get(oid)

    def _of(self, target: int) -> dict[str, Timer]:
        """Return the timers of an object by name."""
        self._read_partition(partition_of(target))
        return self._by_target.get(target, {})

    def apply(self, change: SetTimer) -> None:
        """Set, replace or cancel a timer."""
        former = self._of(change.oid).get(change.name)
        if change.cancel:
            if former:
                self.remove(former)
            return
        oid = former.oid if former else self._objects.allocate(partition_of(change.oid))
        timer = Timer(
            oid, change.oid, change.name, change.method, change.due, change.arguments, change.every_s
        )
        self._objects.write(oid, TIMER, _stored(timer))
        self._add(timer)

    def delay(self, targets: Set[int], since: float, seconds: float) -> None:
        """Postpone these objects' timers that were due after `since` by `seconds`."""
        for timer in [timer for timer in self.of_objects(targets) if timer.due > since]:
            later = replace(timer, due=timer.due + seconds)
            self._objects.write(later.oid, TIMER, _stored(later))
            self._add(later)

    def of_objects(self, targets: Set[int]) -> list[Timer]:
        """Return the pending timers of these objects."""
        return [timer for target in sorted(targets) for timer in self._of(target).values()]

    def take(self, target: int) -> list[Timer]:
        """Cancel and return the timers of one object."""
        timers = list(self._of(target).values())
        for timer in timers:
            self.remove(timer)
        return timers

    def reverse(self, oid: int, after: Message | None, before: Message | None) -> str:
        """Cancel the timer `after` and restore `before`. Return why that is impossible, or "" on success."""
        if after is not None:
            present = self._get(oid)
            if present is None or _stored(present) != after:
                return "has fired or was changed"
            self.remove(present)
        if before is not None:
            timer = Timer(oid, **before)  # type: ignore[arg-type]
            if timer.name not in self._of(timer.target):
                self._objects.write(oid, TIMER, before)
                self._add(timer)
        return ""

    @property
    def next_due(self) -> float:
        """When the first timer may be due; infinity if there is none."""
        return self._queue[0][0] if self._queue else inf

    def due(self, now: float) -> Iterator[Timer]:
        """Yield the due timers one at a time. The caller removes them."""
        added = self._added = []
        try:
            while self._queue and self._queue[0][0] <= now:
                due, oid = heapq.heappop(self._queue)
                timer = self._get(oid)  # an earlier one may have cancelled or replaced it
                if timer is not None and timer.due == due and oid not in self._waiting:
                    yield timer
        finally:
            self._added = None
            for entry in added:
                heapq.heappush(self._queue, entry)
            self._compact()

    def put_back(self, timer: Timer) -> None:
        """Store a removed timer again that has to wait. It is not queued, but can still be cancelled."""
        self._objects.write(timer.oid, TIMER, _stored(timer))
        self._index(timer)
        self._waiting.add(timer.oid)

    def is_waiting(self, timer: Timer) -> bool:
        """Whether a timer has begun, and now waits, borrows or has failed."""
        return timer.oid in self._waiting

    def is_current(self, timer: Timer) -> bool:
        """Whether a timer has been neither cancelled nor replaced."""
        return self._by_oid.get(timer.oid) is timer

    def find(self, target: int, name: str) -> Timer | None:
        """Return a timer of an object."""
        return self._of(target).get(name)

    def _index(self, timer: Timer) -> None:
        self._by_target.setdefault(timer.target, {})[timer.name] = timer
        self._by_oid[timer.oid] = timer

    def _add(self, timer: Timer) -> None:
        self._index(timer)
        self._end_wait(timer.oid)
        if self._added is None:
            heapq.heappush(self._queue, (timer.due, timer.oid))
            self._compact()
        else:
            self._added.append((timer.due, timer.oid))

    def _end_wait(self, oid: int) -> None:
        if oid in self._waiting:
            self._waiting.remove(oid)
            self._retries.forget(oid)

    def _compact(self) -> None:
        if len(self._queue) > 2 * (len(self._by_oid) + self._unread) + MAX_STALE_ENTRIES:
            # Most entries belong to timers that were replaced before they were due.
            unread = [entry for entry in self._queue if partition_of(entry[1]) not in self._read_partitions]
            read = {(timer.due, timer.oid) for timer in self._by_oid.values()}
            self._queue = [*unread, *read]
            heapq.heapify(self._queue)

    def remove(self, timer: Timer) -> None:
        """Cancel a timer."""
        self._end_wait(timer.oid)
        del self._by_target[timer.target][timer.name]
        if not self._by_target[timer.target]:
            del self._by_target[timer.target]
        del self._by_oid[timer.oid]
        self._objects.delete(timer.oid, TIMER)
