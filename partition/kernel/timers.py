"""Durable timers on objects. A timer is stored when it is set, so it survives a crash."""

from __future__ import annotations

import heapq
import sys
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Set
from math import inf
from operator import attrgetter, itemgetter

from msgspec import Struct
from msgspec.structs import replace

from connserver.protocol.ids import object_id, partition_of
from connserver.protocol.model import Message
from partition.kernel.handlers.ancestry import derive
from partition.kernel.handlers.dispatch import BaseDispatcher
from partition.kernel.handlers.effects import SetTimer
from partition.kernel.scans import Scan, Scans
from partition.kernel.signals import Signal
from partition.kernel.system_objects import SystemObjects
from partition.kernel.waiting.retries import Retries
from partition.objects.schema.kinds import TIMER
from partition.objects.tables.due_times import set_after

MAX_STALE_ENTRIES = 1_024
"""The heap is rebuilt when its stale entries outnumber the timers by more than this."""

DROP_PARTITIONS = 256
"""The timers of this many idle partitions are dropped in one tick, in a few milliseconds."""

_required_fields = itemgetter("target", "name", "method", "due", "arguments")
_position_of = attrgetter("due", "oid")
_work_of = attrgetter("method", "due", "arguments")


class Timer(Struct, frozen=True):
    """`method` of the object `target` runs at `due` (Unix seconds) with `arguments`, then `every_s`.

    `in_period`: it repeats, and was due soon after it was set, unlike one with a distant first run.
    `ancestry`: see `partition.kernel.handlers.ancestry`. A stored timer can lack it.
    `is_paid`: a payment has set it, so its run is a payment too, which an undo keeps.
    `origin`: see `Caller.origin`. A stored timer can lack it.
    """

    oid: int
    target: int
    name: str
    method: str
    due: float
    arguments: Message
    every_s: float = 0.0
    in_period: bool = False
    ancestry: int = 0
    is_paid: bool = False
    origin: int = 0

    @property
    def identity(self) -> int:
        """The ancestry of its next run. It must be stored before the timer moves or is postponed."""
        return self.ancestry or derive(self.oid, self.due)

    @property
    def position(self) -> tuple[float, int]:
        """Its place among its object's timers. IDs ascend, so of equal times, the older timer is first."""
        return self.due, self.oid

    def first_after(self, time: float) -> float:
        """Return the first time after this one that fits the rhythm of a repeating timer."""
        return self.due + self.every_s * ((time - self.due) // self.every_s + 1)


def _stored(timer: Timer) -> Message:
    stored: Message = {
        "target": timer.target,
        "name": timer.name,
        "method": timer.method,
        "due": timer.due,
        "arguments": timer.arguments,
    }
    if timer.in_period:
        stored["in_period"] = True
    if timer.is_paid:
        stored["is_paid"] = True
    if timer.ancestry:
        stored["ancestry"] = timer.ancestry
    if timer.origin:
        stored["origin"] = timer.origin
    if timer.every_s:
        stored["every_s"] = timer.every_s
    return stored


class Timers:
    """All timers of a group's objects. Setting a timer replaces the one with the same object and name.

    A timer is stored in its object's partition. A partition's timers are decoded when one of them is needed,
    and dropped once the store has packed them. An unread partition has one entry in the queue: its first due
    time with its local id 0, which sorts before its timers. `oid >> 48` is an inlined `partition_of`.
    """

    def __init__(
        self,
        objects: SystemObjects,
        retries: Retries,
        dispatcher: BaseDispatcher,
        scans: Scans,
        is_paused: Callable[[int], bool],
    ) -> None:
        self._is_paused = is_paused
        """Whether an object's timers must not run. When that may have changed, call `unpause`."""
        self._paused: set[int] = set()
        """The objects whose due timers have left the queue because they are paused."""
        self._scans = scans
        self._retries = retries
        self._objects = objects
        due_times = self._due_times = dispatcher.store.due_times
        self._by_target: dict[int, dict[str, Timer]] = {}
        """The decoded timers, by their object and name."""
        self._by_oid: dict[int, Timer] = {}
        self._by_partition: dict[int, set[int]] = {}
        """The ids of the decoded timers."""
        self._unread: dict[int, float] = {}
        """The first due time of each partition whose timers are not decoded."""
        self._idle: set[int] = set()
        """The partitions that the store has packed, for `drop_idle`."""
        due_times.on_idle = self._idle.add
        self._queue: list[tuple[float, int]] = []
        """A heap of (due time, timer ID). Cancelled and replaced timers leave stale entries in it."""
        self._waiting: set[int] = set()
        """The overdue timers that the executor keeps, and that are therefore not queued."""
        self._in_order: dict[int, list[Timer]] = {}
        """By object, the timers that later ones must wait for. A list is made when it is first needed."""
        self.changed: Signal[[int]] = Signal()
        """A timer of this object was set or removed."""
        self._added: list[tuple[float, int]] | None = None
        """While `due` runs, the new entries of the queue. A timer that sets itself waits for a tick."""

    def load(self) -> None:
        """Load the due times from the group's objects."""
        spans = self._due_times.by_partition(self._objects.on_progress)
        now = self._objects.turn.now
        self._unread = {partition: span.first_due for partition, span in spans.items()}
        self._rebuild_queue()
        self._scans.start("timers", self._read_large_partitions())
        ahead = [partition for partition, span in spans.items() if span.set_after > now]
        self._scans.start("timers ahead", self._bring_back(ahead))

    def _bring_back(self, partitions: list[int]) -> Scan:
        """Reschedule the repeating timers that last ran while the clock was ahead.

        A group loads again whenever the time is set.
        """
        for partition in partitions:
            self._read_partition(partition)
            for oid in sorted(self._by_partition.get(partition, ())):
                timer = self._get(oid)
                now = self._objects.turn.now
                if timer is not None and timer.in_period and set_after(timer.due, timer.every_s) > now:
                    self._put(replace(timer, due=timer.first_after(now)))
                yield 1

    def _read_large_partitions(self) -> Scan:
        """Decode the timers that are never dropped. Otherwise new data could take the memory they need."""
        for partition in self._due_times.never_packed():
            self._read_partition(partition)
            yield len(self._by_partition.get(partition, ()))

    def _read_partition(self, partition: int) -> None:
        """Decode and queue a partition's timers, if it is unread."""
        if partition not in self._unread:
            return
        self.drop_idle(2)  # so that a burst of reads frees as much as it takes
        for oid, stored in self._objects.of_kind(TIMER, partition):
            try:
                target, name, method, due, arguments = _required_fields(stored)
                method = sys.intern(method)  # or a new primary would need more memory than the former
            except KeyError, TypeError:
                continue  # damaged
            timer = Timer(
                oid=oid,
                target=target,
                name=name,
                method=method,
                due=due,
                arguments=arguments,
                every_s=stored.get("every_s", 0.0),
                in_period="in_period" in stored,
                ancestry=stored.get("ancestry", 0),
                is_paid="is_paid" in stored,
                origin=stored.get("origin", 0),
            )
            self._index(timer)
            heapq.heappush(self._queue, (due, oid))
        del self._unread[partition]
        self._idle.discard(partition)

    def drop_idle(self, partitions: int = DROP_PARTITIONS) -> None:
        """Drop the decoded timers of some partitions that the store has packed."""
        while self._idle and partitions:
            partition = self._idle.pop()
            oids = self._by_partition.get(partition)
            if oids and self._waiting.isdisjoint(oids):  # `is_current` needs the instance of a waiting timer
                timers = [self._by_oid.pop(oid) for oid in self._by_partition.pop(partition)]
                for timer in timers:
                    self._by_target.pop(timer.target, None)
                    self._in_order.pop(timer.target, None)
                due = self._unread[partition] = min(timer.due for timer in timers)
                self._enqueue(due, object_id(partition, 0))
                partitions -= 1

    def _get(self, oid: int) -> Timer | None:
        self._read_partition(partition_of(oid))
        return self._by_oid.get(oid)

    def _of(self, target: int) -> dict[str, Timer]:
        """Return the timers of an object by name."""
        self._read_partition(partition_of(target))
        return self._by_target.get(target, {})

    def apply(self, change: SetTimer, ancestry: int = 0, origin: int = 0) -> None:
        """Set, replace or cancel a timer. Without an `ancestry`, it begins one."""
        former = self._of(change.oid).get(change.name)
        if change.cancel:
            if former:
                self.remove(former)
            return
        oid = former.oid if former else self._objects.allocate(partition_of(change.oid))
        timer = Timer(
            oid, change.oid, change.name, change.method, change.due, change.arguments, change.every_s
        )
        if timer.every_s:
            timer = replace(timer, in_period=set_after(timer.due, timer.every_s) < self._objects.turn.now)
        replaces_paid_timer = former is not None and former.is_paid
        if change.is_paid or replaces_paid_timer:
            timer = replace(timer, is_paid=True)
        if former and _work_of(former) == _work_of(timer):
            ancestry = former.identity  # a game may set the same timer at each login
            origin = former.origin
        if not ancestry:
            # IDs alone are not unique: another cluster assigns them too.
            ancestry = derive(oid, self._objects.turn.now)
        self._put(replace(timer, ancestry=ancestry, origin=origin))

    def _put(self, timer: Timer) -> None:
        self._objects.write(timer.oid, TIMER, _stored(timer))
        self._add(timer)

    def delay(self, targets: Set[int], since: float, seconds: float) -> None:
        """Postpone these objects' timers that were due after `since` by `seconds`."""
        for timer in [timer for timer in self.of_objects(targets) if timer.due > since]:
            self._read_partition(partition_of(timer.oid))
            self._put(replace(timer, due=timer.due + seconds, ancestry=timer.identity))

    def of_objects(self, targets: Set[int]) -> list[Timer]:
        """Return the pending timers of these objects."""
        return [timer for target in sorted(targets) for timer in self._of(target).values()]

    def take(self, target: int) -> list[Timer]:
        """Cancel and return the timers of one object, in their order."""
        timers = sorted(self._of(target).values(), key=_position_of)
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
                if due < self._unread.get(oid >> 48, due):
                    continue  # a stale entry is no reason to read its partition
                timer = self._get(oid)  # an earlier one may have cancelled or replaced it
                if timer is None or timer.due != due or oid in self._waiting:
                    continue
                if not self._pause_if_needed(timer.target):
                    yield timer
        finally:
            self._added = None
            for entry in added:
                heapq.heappush(self._queue, entry)
            self._compact()

    def _pause_if_needed(self, target: int) -> bool:
        """Return whether an object's timers are paused, and if so, remember it for `unpause`."""
        if not self._is_paused(target):
            return False
        self._paused.add(target)
        return True

    def unpause(self, target: int) -> None:
        """Queue an object's timers again, if they were paused."""
        if target in self._paused:
            self._paused.remove(target)
            for timer in self._of(target).values():
                self._enqueue(timer.due, timer.oid)

    def unpause_all(self) -> None:
        """Queue all paused timers again."""
        for target in sorted(self._paused):
            self.unpause(target)

    def put_back(self, timer: Timer) -> None:
        """Store a removed timer again that has to wait. It is not queued, but can still be cancelled."""
        self._read_partition(partition_of(timer.oid))
        self._objects.write(timer.oid, TIMER, _stored(timer))
        self._index(timer)
        self._waiting.add(timer.oid)

    def reset(self, timer: Timer) -> None:
        """Give a timer its place in its object's order again, as one that has not begun."""
        self._end_wait(timer.oid)
        self._index(timer)

    def first(self, target: int) -> Timer | None:
        """Return an object's earliest timer that may not be overtaken. It can be None if that is not due."""
        if self._unread.get(target >> 48, inf) <= self._objects.turn.now:
            self._read_partition(target >> 48)
        if (timers := self._by_target.get(target)) is None:
            return None
        if self._pause_if_needed(target):
            return None
        if len(timers) == 1 and target not in self._in_order:
            return next(iter(timers.values()))
        ordered = self._ordered(target)
        return ordered[0] if ordered else None

    def _ordered(self, target: int) -> list[Timer]:
        if target not in self._in_order:
            self._in_order[target] = sorted(self._of(target).values(), key=_position_of)
        return self._in_order[target]

    def let_overtake(self, timer: Timer) -> None:
        """Leave a timer out of `first`, until its next attempt."""
        ordered = self._ordered(timer.target)
        index = bisect_left(ordered, timer.position, key=_position_of)
        if index < len(ordered) and ordered[index].oid == timer.oid:
            del ordered[index]

    def is_waiting(self, timer: Timer) -> bool:
        """Whether a timer has begun, or is due behind one that has."""
        if self.has_begun(timer):
            return True
        first = self.first(timer.target)
        return first is not None and self.has_begun(first) and timer.due <= self._objects.turn.now

    def has_begun(self, timer: Timer) -> bool:
        """Whether a timer has begun, and now waits, borrows or has failed."""
        return timer.oid in self._waiting

    def awaits_turn(self, timer: Timer) -> bool:
        """Whether a timer has not begun at this primary, and an earlier one has to run first."""
        if self.has_begun(timer):
            return False
        first = self.first(timer.target)
        return first is not None and first.position < timer.position

    def is_current(self, timer: Timer) -> bool:
        """Whether a timer has been neither cancelled nor replaced."""
        return self._by_oid.get(timer.oid) is timer

    def find(self, target: int, name: str) -> Timer | None:
        """Return a timer of an object."""
        return self._of(target).get(name)

    def _index(self, timer: Timer) -> None:
        if timer.target in self._in_order:
            if (former := self._by_oid.get(timer.oid)) is not None:
                # The new timer may have another position, so the former one has to leave the order.
                self.let_overtake(former)
            insort(self._in_order[timer.target], timer, key=_position_of)
        self._by_target.setdefault(timer.target, {})[timer.name] = timer
        self._by_oid[timer.oid] = timer
        self._by_partition.setdefault(timer.oid >> 48, set()).add(timer.oid)

    def _add(self, timer: Timer) -> None:
        self._index(timer)
        self._end_wait(timer.oid)
        self._enqueue(timer.due, timer.oid)
        self.changed.emit(timer.target)

    def _enqueue(self, due: float, oid: int) -> None:
        if self._added is None:
            heapq.heappush(self._queue, (due, oid))
            self._compact()
        else:
            self._added.append((due, oid))

    def _end_wait(self, oid: int) -> None:
        if oid in self._waiting:
            self._waiting.remove(oid)
            self._retries.forget(oid)

    def _compact(self) -> None:
        if len(self._queue) > 2 * (len(self._by_oid) + len(self._unread)) + MAX_STALE_ENTRIES:
            self._rebuild_queue()  # most entries belong to timers that were replaced or dropped

    def _rebuild_queue(self) -> None:
        self._queue = [(due, partition << 48) for partition, due in self._unread.items()]
        self._queue += [(timer.due, timer.oid) for timer in self._by_oid.values()]
        heapq.heapify(self._queue)

    def remove(self, timer: Timer) -> None:
        """Cancel a timer."""
        partition = timer.oid >> 48
        self._read_partition(partition)  # the caller may have held the timer while it was dropped
        self._by_partition[partition].remove(timer.oid)
        if not self._by_partition[partition]:
            del self._by_partition[partition]
        self._end_wait(timer.oid)
        if timer.target in self._in_order:
            self.let_overtake(timer)
        del self._by_target[timer.target][timer.name]
        if not self._by_target[timer.target]:
            del self._by_target[timer.target]
            self._in_order.pop(timer.target, None)
        del self._by_oid[timer.oid]
        self.changed.emit(timer.target)
        self._objects.delete(timer.oid, TIMER)
