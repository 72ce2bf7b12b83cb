"""Work whose handler has failed: it awaits a retry, or is *parked* until a deployment or an operator's retry.

This is only an index. Each piece of work is stored by its owner, which adds it again after a failover.

Invariant: failed work holds no loan, and only its sender's later calls queue behind it; see `call_order`.
Those are entries too. A method that keeps exceeding its time limit pauses between retries, so that a backlog
of endless loops cannot occupy the worker.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Hashable, Iterator
from heapq import heappop, heappush
from itertools import count
from math import inf
from operator import attrgetter
from typing import Final

from msgspec import Struct

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.errors import NotFound
from connserver.protocol.ids import format_oid
from connserver.protocol.records import replace
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.signals import Signal
from partition.kernel.turn import TurnBuilder
from partition.kernel.waiting.backlog import ENTRY_BYTES, Backlog
from partition.kernel.waiting.call_order import AWAY, CallOrder, Pair
from partition.kernel.waiting.work import Failure, Work
from partition.messages.operations import Refusal
from partition.messages.payments import OwedStep

TIMEOUT_PAUSE_S: Final = 1.0
FAILING_S: Final = 60.0
KEPT_PLACE_S: Final = 30.0
"""A transaction can end in another group, which would not give up its place."""
MAX_STALE_ENTRIES: Final = 1_024

position_of: Final = attrgetter("failure.position")


class Entry(Struct, eq=False):
    """Failed work. It counts `size` bytes for `owner`, and its next attempt continues from `failures`."""

    work: Work
    failure: Failure
    owner: int
    size: int
    failures: int
    is_behind: bool = False
    """Whether it is due, and awaits only the removal of an earlier call."""


def owner_of(work: Work, failure: Failure) -> int:
    """Return for whom work counts in the backlog."""
    if failure.is_queued and not failure.is_stalled:
        return ~failure.user  # a separate allowance; see `Backlog`
    return work.owner or failure.user


class Retries:
    """The failed work of a group. `due` is the world time at which `resume_next` is needed."""

    def __init__(self, turn: TurnBuilder) -> None:
        self.due = inf
        self.parked = 0
        """How many entries are parked."""
        self.visit_bytes: Counter[str] = Counter()
        """By method, the size of the failed runs of `ctx.each`."""
        self.parked_visit_bytes: Counter[str] = Counter()
        self.backlog = Backlog()
        self.order = CallOrder()
        self.failed_at: dict[str, float] = {}
        """By method, when its work last used up its retries."""
        self.entries: dict[Hashable, Entry] = {}
        self.resumed: Entry | None = None
        """The entry whose work is running."""
        self.payment_abandoned: Signal[[OwedStep]] = Signal()
        self._turn = turn
        self._places: dict[tuple[Pair, int], float] = {}
        """By queue and position, when each kept place expires; the oldest first."""
        self._by_target: dict[int, dict[Hashable, Entry]] = {}
        self._delayed: list[tuple[float, int, Entry]] = []
        """A heap of (world time, serial, entry). The serial keeps entries with equal times in order."""
        self._serials = count()
        self._held_by_pause: dict[str, deque[Entry]] = {}
        """By method, the work that came due in a pause. Like `_delayed`, it can have stale entries."""
        self._paused_until: dict[str, float] = {}
        """By method, the world time at which its pause ends."""

    def __len__(self) -> int:
        return len(self.entries)

    def add(self, work: Work, failure: Failure, delay_s: float = inf) -> None:
        """Index failed work, which runs again after a delay. An infinite delay schedules no retry."""
        self.forget(work.key)
        size = work.size
        if size:
            size += ENTRY_BYTES
        entry = Entry(work, failure, owner_of(work, failure), size, failure.count)
        self.entries[work.key] = entry
        self._by_target.setdefault(failure.target, {})[work.key] = entry
        self._count(entry, 1)
        if failure.is_queued:
            entry.is_behind = True
        elif delay_s < inf:
            self._schedule(entry, self._turn.world_time + delay_s)
        if failure.is_ordered:
            self.order.add(failure.pair, failure.position, work.key, is_urgent=failure.is_urgent)
            self._advance(failure.pair)

    def _schedule(self, entry: Entry, due: float) -> None:
        entry.is_behind = False
        heappush(self._delayed, (due, next(self._serials), entry))
        self.due = min(self.due, due)
        if len(self._delayed) > 2 * len(self.entries) + MAX_STALE_ENTRIES:  # those of replaced timers
            self._delayed = sorted(item for item in self._delayed if self._is_current(item[2]))

    def _must_wait(self, call: Failure) -> bool:
        if call.is_urgent and self.is_stalled(call.pair):
            return False  # it resumes only to fail
        return call.is_ordered and self.order.must_wait(call.pair, call.position)

    def _advance(self, pair: Pair) -> None:
        """Schedule the first call of a queue if it is due, or the urgent calls if it is parked."""
        first = self.entries.get(self.order.first(pair))
        if first is None:
            return
        if first.is_behind:
            self._schedule(first, -inf)
        elif first.failure.is_parked:
            for key in self.order.queues[pair].urgent:
                if self.entries[key].is_behind:
                    self._schedule(self.entries[key], -inf)

    def keep_place(self, pair: Pair, position: int) -> None:
        """Make later calls wait for one that has no entry, until `leave_place`."""
        if (pair, position) not in self._places:
            self._places[pair, position] = expiry = self._turn.world_time + KEPT_PLACE_S
            self.order.add(pair, position, AWAY, is_urgent=False)
            self.due = min(self.due, expiry)

    def leave_place(self, pair: Pair, position: int) -> None:
        """Undo `keep_place`, if the call has kept one."""
        if self._places.pop((pair, position), None) is not None:
            self.order.remove(pair, position, AWAY)
            self._advance(pair)

    def is_stalled(self, pair: Pair) -> bool:
        """Whether the first call of a queue is parked."""
        first = self.entries.get(self.order.first(pair))
        return first is not None and first.failure.is_parked

    def is_failing(self, method: str) -> bool:
        """Whether work of this method has recently used up its retries."""
        return self._turn.world_time < self.failed_at.get(method, -inf) + FAILING_S

    def _is_current(self, entry: Entry) -> bool:
        return self.entries.get(entry.work.key) is entry

    def restore(self, work: Work, failure: Failure) -> None:
        """Index work on a new primary. It gets one attempt, because this worker may have other code."""
        self.add(work, failure, inf if work.needs_operator(failure) else 0.0)

    def forget(self, key: Hashable) -> None:
        """Remove work from the index, if it is there."""
        entry = self.entries.pop(key, None)
        if entry is None:
            return
        self._count(entry, -1)
        failure = entry.failure
        of_target = self._by_target[failure.target]
        del of_target[key]
        if not of_target:
            del self._by_target[failure.target]
        if failure.is_ordered:
            self.order.remove(failure.pair, failure.position, entry.work.key)
            self._advance(failure.pair)

    def _count(self, entry: Entry, sign: int) -> None:
        """Add an entry to the totals if `sign` is 1, or subtract it if `sign` is -1."""
        failure = entry.failure
        if failure.is_parked:
            self.parked += sign
        if failure.is_visit:
            self.visit_bytes[failure.method] += sign * entry.size
            if failure.is_parked:
                self.parked_visit_bytes[failure.method] += sign * entry.size
        self.backlog.count(entry.owner, failure.method, sign * entry.size, is_user=bool(failure.user))

    def of_target(self, target: int) -> list[Entry]:
        """Return the failed work on an object, the oldest first."""
        return list(self._by_target[target].values()) if target in self._by_target else []

    def of_user(self, user: int) -> list[Entry]:
        """Return the failed work that a user has caused, or that borrows the user."""
        return [
            entry for entry in self.entries.values() if user in (entry.failure.user, *entry.failure.borrowed)
        ]

    # --- running again ---

    def release(self) -> None:
        """Start all work over, because the code has changed.

        It runs in the order of its failures, except that calls swap places to keep their own order.
        """
        self._delayed = []
        self._held_by_pause = {}
        self._paused_until = {}
        self.failed_at.clear()
        entries = self.entries.values()
        calls = iter(sorted((each for each in entries if each.failure.position), key=position_of))
        for entry in entries:
            if entry.failure.position:
                entry = next(calls)  # the place of a call goes to the earliest call that has none yet
            if not entry.work.needs_operator(entry.failure):
                entry.failures = 0
                self._schedule(entry, -inf)

    def pause(self, method: str) -> None:
        """Delay the retries of a method, because one of them has exceeded the time limit."""
        self._paused_until[method] = self._turn.world_time + TIMEOUT_PAUSE_S

    def resume_next(self, guard: CrashGuard) -> None:
        """Resume the work that has been due the longest, unless its method is paused."""
        if self._next_expiry() <= self._turn.world_time:
            self.leave_place(*next(iter(self._places)))
        entry = self._take_due(self._turn.world_time)
        if entry is not None and self._is_current(entry):
            entry.is_behind = self._must_wait(entry.failure)
            if not entry.is_behind:
                self.resume(entry, guard)
        pauses = (self._paused_until.get(method, -inf) for method in self._held_by_pause)
        self.due = min([*pauses, self._next_expiry()])
        if self._delayed:
            self.due = min(self.due, self._delayed[0][0])

    def _next_expiry(self) -> float:
        return next(iter(self._places.values()), inf)

    def _take_due(self, now: float) -> Entry | None:
        """Remove and return a due entry. None if there is none, or the next one has to await a pause."""
        for method, queue in self._held_by_pause.items():
            if self._paused_until.get(method, -inf) <= now:
                if len(queue) == 1:
                    del self._held_by_pause[method]
                return queue.popleft()
        if not self._delayed or self._delayed[0][0] > now:
            return None
        _, _, entry = heappop(self._delayed)
        if entry.failure.is_queued or self._paused_until.get(entry.failure.method, -inf) <= now:
            return entry
        queue = self._held_by_pause.setdefault(entry.failure.method, deque())
        if entry.failures > 1 and not self.is_failing(entry.failure.method):
            queue.appendleft(entry)  # so that an endless loop is recognized in seconds, however many call it
        else:
            queue.append(entry)
        return None

    def resume(self, entry: Entry, guard: CrashGuard) -> None:
        """Run failed work now."""
        if entry.failure.is_ordered and entry.failure.borrowed:
            self.keep_place(entry.failure.pair, entry.failure.position)
        self.forget(entry.work.key)
        outer, self.resumed = self.resumed, entry
        entry.work.resume(guard, entry.failures)
        self.resumed = outer

    def take_resumed(self, method: str) -> Entry | None:
        """Return the former entry of work that has failed again. Other work that it leads to gets None."""
        if (entry := self.resumed) is None or entry.failure.method != method:
            return None
        self.resumed = None
        return entry

    def abandon(self, entry: Entry, error: Refusal | None = None) -> None:
        """Give work up. A waiting caller gets `error`, or else that of its last failure."""
        self.forget(entry.work.key)
        if entry.failure.payment is not None:
            self.payment_abandoned.emit(entry.failure.payment)
        entry.work.abandon(error or entry.failure.error)

    # --- for operators ---

    def find_parked(self, oid: int) -> Entry:
        """Return parked work by its ID, or raise NotFound."""
        entry = self.entries.get(oid)
        if entry is None or not entry.failure.is_parked:
            raise NotFound(f"no parked call has the id {format_oid(oid)}; see `cs-cluster parked list`")
        return entry

    def describe(self, above: int = -1) -> Iterator[ParkedCall]:
        """Yield the parked work with higher IDs than `above`, in order."""
        parked = (entry.work.key for entry in self.entries.values() if entry.failure.is_parked)
        for oid in sorted(oid for oid in parked if oid > above):
            work = self.entries[oid].work
            failure = self.entries[oid].failure
            row = failure.describe(oid, work.KIND)
            if self.order.first(failure.pair) == oid:
                row = replace(row, waiting=len(self.order.queues[failure.pair].calls) - 1)
            yield work.describe(row)
