"""Runs an object's timers in the order of their times, and before the requests that arrive later.

A timer usually ends in the step in which it begins, and nothing has to wait. An object gets a *queue* only
when a timer or a request finds an earlier timer unfinished. The queue runs them one by one, ahead of the
group's other overdue timers. The order follows from the stored timers, so a new primary finds the same.

That cannot deadlock. A timer waits only for earlier ones of its own object, never for those of an object
that it borrows, and nothing in a queue holds a loan.

An object's timers serve all its players, and its requests wait for them. Unlike a call, a timer therefore
*yields* its place once it is parked, or when it has failed in a method that is failing.
It also yields to a request after FAILURES_BEFORE_REQUESTS, and to anything after
BLOCKED_TIMER_S, unless a group is down. A timer that times out delays later ones by about five seconds.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from math import inf
from typing import Final

from msgspec import Struct, field

from connserver.limits import BLOCKED_TIMER_S, OVERDUE_TIMER_CHAIN, STALLED_LOAN_S
from connserver.protocol.ids import format_oid
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers.blocked import TimersDue
from partition.kernel.signals import Signal
from partition.kernel.turn import TurnBuilder
from partition.kernel.waiting.postponed import PROBE_S, Postponed
from partition.kernel.waiting.retries import Retries
from partition.kernel.waiting.work import StoredOperation, Work
lazy from partition.kernel.timers import Timer, Timers

FAILURES_BEFORE_REQUESTS: Final = 2
"""One timeout can be a stall of the machine, which must not let a player dodge a timer."""


class _Queue(Struct):
    """What waits at one object. `head` has been its first timer since `head_since`."""

    head: Timer | None
    head_since: float
    patience_s: float = BLOCKED_TIMER_S
    """How long a head that has begun may block the queue before it yields."""
    last_outage: float = -inf
    """When another group was last seen to be down. The patience starts over from then."""
    last_timer: tuple[float, int] = (-inf, 0)
    """The position of the last timer that the queue has to run."""
    requests: OrderedDict[Hashable, tuple[Work, float]] = field(default_factory=OrderedDict)
    """Each with the time of its arrival."""
    deadlines: OrderedDict[Hashable, float] = field(default_factory=OrderedDict)
    """For the requests that can get `busy`, when they do."""
    operations: int = 0
    """How many of the requests are stored operations."""
    chain: int = 0
    """How many timers were set to a past time while it has existed."""


class TimerOrder:
    """The queues of a group, by the ID under which their object is stored."""

    timers: Timers
    """Set by `TimerRuns`, because the timers are built after the executor."""

    def __init__(
        self, turn: TurnBuilder, postponed: Postponed, retries: Retries, has_outage: Callable[[], bool]
    ) -> None:
        self.queues: dict[int, _Queue] = {}
        self.turn_came: Signal[[Timer, CrashGuard]] = Signal()
        """This timer is the first of its queue, and has to start."""
        self._turn = turn
        self._postponed = postponed
        self._retries = retries
        self._has_outage = has_outage
        self._resumed: dict[int, float] = {}
        """While a request resumes, its object and the time of its arrival."""

    # --- timers ---

    def holds(self, timer: Timer) -> bool:
        """Queue a due timer if an earlier one has not finished, and return whether it has to wait."""
        first = self.timers.first(timer.target)
        if first is None or first is timer or first.position > timer.position:
            return False
        self.timers.reset(timer)
        queue = self._open(timer.target)
        queue.last_timer = max(queue.last_timer, timer.position)
        return True

    def timer_set(self, target: int, name: str) -> None:
        """Keep a timer that forever sets itself to a past time from occupying a queue."""
        if (queue := self.queues.get(target)) is None:
            return
        timer = self.timers.find(target, name)
        if timer is not None and timer.due < self._turn.now:
            queue.chain += 1
            if queue.chain > OVERDUE_TIMER_CHAIN:
                self.timers.let_overtake(timer)

    def wake(self, target: int) -> None:
        """Look at an object's queue again, because one of its timers has changed."""
        if target in self.queues:
            self._postponed.wake((_Step, target))

    # --- requests ---

    def obstacle(self, body: int, arrived: float) -> TimersDue | None:
        """Return the error for a request that has to wait for an object's timers."""
        first = self.timers.first(body)
        if first is None or not self._precedes(first, min(arrived, self._resumed.get(body, inf))):
            return None
        return self._error(body)

    def earlier_request(self, body: int) -> TimersDue | None:
        """Return the error for an operation that would overtake one which waits for timers."""
        queue = self.queues.get(body)
        if queue is None or not queue.operations or body in self._resumed:
            return None
        return self._error(body)

    def end_turn(self, body: int) -> None:
        """Note that a resumed request has run. The next call of its connection may have arrived later."""
        self._resumed.pop(body, None)

    def add(self, body: int, work: Work, arrived: float, *, can_fail: bool) -> None:
        """Resume a request after the timers that were due when it arrived."""
        queue = self._open(body)
        if work.key not in queue.requests:
            queue.operations += isinstance(work, StoredOperation)
            if can_fail:
                queue.deadlines[work.key] = self._turn.now + STALLED_LOAN_S
        else:
            _, arrived = queue.requests[work.key]  # a held call is also tried at intervals
        queue.requests[work.key] = work, arrived

    def _precedes(self, timer: Timer, arrived: float) -> bool:
        if timer.due == arrived:
            # The clock stands still within a turn, so a timer with after_s=0 could follow itself forever.
            return self.timers.has_begun(timer)
        return timer.due < arrived

    def _error(self, body: int) -> TimersDue:
        queue = self.queues.get(body)
        is_stalled = queue is not None and self._turn.now - queue.head_since > STALLED_LOAN_S
        problem = f"object {format_oid(body)} has timers that must run first"
        # A request resumes before its timers have run only at its deadline.
        return TimersDue(body, is_overdue=is_stalled or body in self._resumed, problem=problem)

    # --- running a queue ---

    def _open(self, body: int) -> _Queue:
        if body not in self.queues:
            self.queues[body] = _Queue(None, self._turn.now)
            self._postponed.add((_Step, body), _Step(body, self))
            self.wake(body)
        return self.queues[body]

    def step(self, body: int, guard: CrashGuard) -> None:
        """Run one timer or request of a queue, or remove the queue."""
        queue = self.queues[body]
        head = self.timers.first(body)
        if head is not queue.head:
            self._replace_head(queue, head)
        if not queue.requests and (head is None or not self._is_owed(queue, head)):
            del self.queues[body]
            return
        has_progressed = self._advance(body, queue, guard)
        self._postponed.add((_Step, body), _Step(body, self))
        if has_progressed:
            self.wake(body)

    def _replace_head(self, queue: _Queue, head: Timer | None) -> None:
        if queue.head is not None and not self.timers.is_current(queue.head):
            queue.patience_s = BLOCKED_TIMER_S  # it has finished, so timers get through again
        queue.head = head
        queue.head_since = self._turn.now

    def _is_owed(self, queue: _Queue, head: Timer) -> bool:
        """Whether a queue without requests must stay, to start its head or to await its end."""
        return head.position <= queue.last_timer or self.timers.has_begun(head)

    def _advance(self, body: int, queue: _Queue, guard: CrashGuard) -> bool:
        """Do the next thing that a queue can do, and return whether there was one."""
        if (key := self._next_request(queue)) is not None:
            work, self._resumed[body] = queue.requests.pop(key)
            queue.deadlines.pop(key, None)
            queue.operations -= isinstance(work, StoredOperation)
            work.resume(guard)
            self.end_turn(body)
            return True
        assert queue.head is not None
        if not self.timers.has_begun(queue.head):
            self.turn_came.emit(queue.head, guard)
            return True
        if self._must_yield(queue, queue.head):
            self.timers.let_overtake(queue.head)
            return True
        return False

    def _next_request(self, queue: _Queue) -> Hashable | None:
        """Return the first request if its timers have run, or else one whose deadline has passed."""
        if queue.requests:
            key, (_, arrived) = next(iter(queue.requests.items()))
            if queue.head is None or not self._precedes(queue.head, arrived):
                return key
        if queue.deadlines:
            key, deadline = next(iter(queue.deadlines.items()))
            if deadline <= self._turn.now:
                return key
        return None

    def _must_yield(self, queue: _Queue, head: Timer) -> bool:
        """Whether a timer that has begun must let the work behind it go first."""
        if (entry := self._retries.entries.get(head.oid)) is not None:
            # A hundred timers with the same bug must not each wait for the retry after the circuit breaker.
            was_put_off = entry.failure.error.error == "timeout" and entry.failure.error.incident is None
            is_failing = self._retries.is_failing(entry.failure.method)
            delays_player = bool(queue.requests) and entry.failure.count >= FAILURES_BEFORE_REQUESTS
            return is_failing or was_put_off or delays_player
        now = self._turn.now
        if now - queue.head_since < PROBE_S:
            return False
        if self._has_outage():
            queue.last_outage = now
        if now - max(queue.head_since, queue.last_outage) < queue.patience_s:
            return False
        # All groups answer, so it may borrow from a plugin that is detached. So may the timers behind it.
        queue.patience_s = PROBE_S
        return True

    @property
    def first_due(self) -> float:
        """The time of the earliest timer for which something waits; infinity if there is none."""
        return min((queue.head.due for queue in self.queues.values() if queue.head), default=inf)


class _Step(Work):
    """The next step of the queue of the object `key`."""

    order: TimerOrder

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        self.order.step(self.key, guard)
