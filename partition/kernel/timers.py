"""Durable timers on objects. A timer is stored when it is set, so it survives a crash."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Iterator, Set
from functools import partial
from math import inf
from typing import ClassVar

from msgspec import Struct
from msgspec.structs import replace

from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.model import Message
from partition.callbacks.effects import SYSTEM_CALLER, SetTimer
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.outcomes import Outcomes
from partition.kernel.suspects import key_of
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.kinds import TIMER

MAX_STALE_ENTRIES = 1_024
"""The heap is rebuilt when its stale entries outnumber the timers by more than this."""


class Timer(Struct, frozen=True):
    """`method` of the object `target` runs at `due` (Unix seconds) with `arguments`."""

    oid: int
    target: int
    name: str
    method: str
    due: float
    arguments: Message


def _stored(timer: Timer) -> Message:
    return {
        "target": timer.target,
        "name": timer.name,
        "method": timer.method,
        "due": timer.due,
        "arguments": timer.arguments,
    }


class _DueTime(StoredRecord):
    """The only field of a stored timer that a new primary reads at once."""

    KIND: ClassVar[str] = TIMER

    due: float


class Timers:
    """All timers of a group's objects. Setting a timer replaces the one with the same object and name.

    A timer is stored in its object's partition. The queue has every timer, but the rest of a partition's
    timers is read only when one of them is needed, so that a failover does not wait for all of them.
    """

    def __init__(self, objects: SystemObjects) -> None:
        self._objects = objects
        self._by_target: dict[int, dict[str, Timer]] = {}
        self._by_oid: dict[int, Timer] = {}
        self._read_partitions: set[int] = set()
        """The partitions whose timers are in `_by_target` and `_by_oid`."""
        self._unread = 0
        """The number of timers in the other partitions."""
        self._queue: list[tuple[float, int]] = []
        self._held: list[tuple[float, int]] = []
        """(due, id) of overdue timers that may not run; some may have been replaced since."""

    def load(self) -> None:
        """Load the due times from the group's objects."""
        self._queue = [(record.due, oid) for oid, record in self._objects.scan(_DueTime)]
        heapq.heapify(self._queue)
        self._unread = len(self._queue)

    def _read_partition(self, partition: int) -> None:
        if partition not in self._read_partitions:
            for oid, stored in self._objects.of_kind(TIMER, partition):
                fields = (stored[name] for name in ("target", "name", "method", "due", "arguments"))
                self._index(Timer(oid, *fields))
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
                self._remove(former)
            return
        oid = former.oid if former else self._objects.allocate(partition_of(change.oid))
        timer = Timer(oid, change.oid, change.name, change.method, change.due, change.arguments)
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
            self._remove(timer)
        return timers

    def reverse(self, oid: int, after: Message | None, before: Message | None) -> str:
        """Cancel the timer `after` and restore `before`. Return why that is impossible, or "" on success."""
        if after is not None:
            present = self._get(oid)
            if present is None or _stored(present) != after:
                return "has fired or was changed"
            self._remove(present)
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

    def due(self, now: float, may_run: Callable[[Timer], bool]) -> Iterator[Timer]:
        """Remove and yield the due timers one at a time, so that each runs in the entry that deletes it.

        A timer that may not run is held until `release`.
        """
        due_now: deque[tuple[float, int]] = deque()
        while self._queue and self._queue[0][0] <= now:
            due_now.append(heapq.heappop(self._queue))
        try:
            while due_now:
                due, oid = due_now.popleft()
                timer = self._get(oid)  # an earlier one may have cancelled or replaced it
                if timer is None or timer.due != due:
                    continue
                if may_run(timer):
                    self._remove(timer)
                    yield timer
                else:
                    self._held.append((due, oid))
        finally:
            for entry in due_now:  # the caller has run out of time
                heapq.heappush(self._queue, entry)

    def put_back(self, timer: Timer) -> None:
        """Store a due timer again that has to wait. It is not queued, but can still be cancelled."""
        self._objects.write(timer.oid, TIMER, _stored(timer))
        self._index(timer)

    def take_again(self, timer: Timer, may_run: Callable[[Timer], bool]) -> bool:
        """Remove a timer that was put back, and return whether it is still to run."""
        if self._by_oid.get(timer.oid) is not timer:
            return False
        if not may_run(timer):
            self._held.append((timer.due, timer.oid))
            return False
        self._remove(timer)
        return True

    def release(self) -> None:
        """Retry the held timers, after a change of plugins or the end of a quarantine."""
        for entry in self._held:
            heapq.heappush(self._queue, entry)
        self._held.clear()

    @property
    def held(self) -> list[Timer]:
        """Overdue timers that may not run."""
        entries = ((due, self._by_oid.get(oid)) for due, oid in self._held)
        return [timer for due, timer in entries if timer is not None and timer.due == due]

    def _index(self, timer: Timer) -> None:
        self._by_target.setdefault(timer.target, {})[timer.name] = timer
        self._by_oid[timer.oid] = timer

    def _add(self, timer: Timer) -> None:
        self._index(timer)
        heapq.heappush(self._queue, (timer.due, timer.oid))
        if len(self._queue) > 2 * (len(self._by_oid) + self._unread) + MAX_STALE_ENTRIES:
            # Most entries belong to timers that were replaced before they were due.
            unread = [entry for entry in self._queue if partition_of(entry[1]) not in self._read_partitions]
            read = {(timer.due, timer.oid) for timer in self._by_oid.values()}
            self._queue = [*unread, *read.difference(self._held)]
            heapq.heapify(self._queue)

    def _remove(self, timer: Timer) -> None:
        del self._by_target[timer.target][timer.name]
        if not self._by_target[timer.target]:
            del self._by_target[timer.target]
        del self._by_oid[timer.oid]
        self._objects.delete(timer.oid, TIMER)


class TimerRuns:
    """Runs the methods of timers that are due."""

    def __init__(self, timers: Timers, outcomes: Outcomes, router: CallRouter, turn: TurnBuilder) -> None:
        self._timers = timers
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        outcomes.handle(SetTimer, lambda effect, caller, request: timers.apply(effect))

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Run the due timers, until the time slice ends."""
        for timer in self._timers.due(self._turn.now, partial(self._may_run, guard)):
            self._fire(timer, guard)
            self._router.deliver_local()  # while the crash guard still has its key
            self._turn.end_if_large()
            if not has_time_left():
                break

    def _fire(self, timer: Timer, guard: CrashGuard) -> None:
        dispatcher = self._outcomes.dispatcher
        guard.enter(self._key(timer))
        outcome = dispatcher.internal(
            timer.method, timer.arguments, me=timer.target, caller=SYSTEM_CALLER, now=self._turn.now
        )
        if outcome.waits_for:
            self._timers.put_back(timer)
            (dispatcher.store.previous_images or {}).pop(timer.oid, None)  # no change for the history
            self._outcomes.loans.retry(outcome.waits_for, timer.oid, partial(self._fire_again, timer))
        else:
            if outcome.deferred and outcome.caller is None:
                # It continues as a transaction, which must share its action with the timer's deletion.
                dispatcher.record_cause(outcome, SYSTEM_CALLER, timer.method)
            self._outcomes.apply(outcome, SYSTEM_CALLER)

    def _fire_again(self, timer: Timer, guard: CrashGuard) -> None:
        if self._timers.take_again(timer, partial(self._may_run, guard)):
            self._fire(timer, guard)

    def next_due(self) -> float:
        """When the first timer may be due; infinity if there is none."""
        return self._timers.next_due

    def _may_run(self, guard: CrashGuard, timer: Timer) -> bool:
        method = self._outcomes.plugins.internals.get(timer.method)
        if method is None or not method.signature.fits(timer.arguments):
            return False
        return guard.allows(self._key(timer), timer.method, method.plugin, method.version)

    def _key(self, timer: Timer) -> int:
        """Return a timer's crash guard key. It includes the version, so that a fixed plugin may run it
        again.
        """
        method = self._outcomes.plugins.internals[timer.method]
        return key_of("timer", format_oid(timer.oid), method.plugin, method.version)
