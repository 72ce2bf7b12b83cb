"""Runs every handler of a group, and decides what becomes of one that cannot finish.

A caller passes an `Invocation`, which names its policy, and `again`, which says how to come back to the work.
It receives a final outcome to apply, or None if the executor has *kept* the work for a later attempt. `run`
*resumes* kept work through `again`, so that its caller builds a new invocation and calls `execute` once more.

    execute ─┬─ a request finds timers due ─▶ WAITING in `timer_order`, until they have run
             ├─ an earlier call has failed ─▶ QUEUED in `retries`, until that call has left the queue
             └─ attempt ─┬─ committed or refused ─▶ final outcome
                         ├─ must borrow ──────────▶ an outcome that restarts it as a transaction
                         ├─ object is lent ───────▶ WAITING in `loans`, until the object returns
                         ├─ data is missing ──────▶ WAITING in `postponed`, until the data arrives
                         └─ failed ─┬─ RETRY ─────▶ DELAYED in `retries`, until its backoff has passed
                       (`verdicts`) ├─ PARK ──────▶ PARKED in `retries`, until new code or an operator's retry
                                    └─ REPLY ─────▶ final outcome

If the policy does not allow waiting or retries, the error is the final outcome. An invocation that already
has an `error` fails without running its handler, and then takes the same path.

Invariants:

* Stored work ends in one visible way. It commits, its error reaches whatever awaits it, or it is parked. Work
  that has to be discarded stays listed for operators, and so does an unexpected refusal that nobody receives.
* An attempt that is blocked or fails has been rolled back, so repeating it applies nothing twice.
* A call that is retried or parked is not overtaken by its sender's later calls to the same target, nor a
  room's hook by later ones about the same member; see `call_order`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from dataclasses import asdict
from functools import partial
from math import inf
from typing import Final, TypeAlias

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.errors import ClientError
from connserver.limits import DEFERRED_HANDLERS
from connserver.protocol.ids import format_oid, parse_oid, partition_of
from connserver.protocol.records import pack_record, replace
from connserver.telemetry.lines import scrub
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers.arguments import REFUSAL_OK, RESULT
from partition.kernel.handlers.blocked import DataMissing, MustBorrow, TimersDue
from partition.kernel.handlers.dispatch import BaseDispatcher, UpdateInProgress
from partition.kernel.handlers.effects import Call, Outcome
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.payments import PaymentDiffers, owed_step
from partition.kernel.handlers.policies import AVATAR_LEAVE, ERASURE, OnFailure, WhenBlocked
from partition.kernel.signals import Signal
from partition.kernel.system_objects import SystemObjects
from partition.kernel.waiting.backlog import ENTRY_BYTES
from partition.kernel.waiting.circuit_breaker import CircuitBreaker
from partition.kernel.waiting.discarded import DiscardedWork, reason_of_loss
from partition.kernel.waiting.loans import Loans
from partition.kernel.waiting.postponed import Delay, Postponed
from partition.kernel.waiting.retries import Entry, Retries, owner_of, position_of
from partition.kernel.waiting.shown_arguments import format_arguments
from partition.kernel.waiting.timer_order import TimerOrder
from partition.kernel.waiting.verdicts import RETRY_S, Cause, Verdict, cause_of, decide
from partition.kernel.waiting.work import Failure, StoredOperation, Waiter, Waiters, Work
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import (
    NO_OBJECT,
    BacklogFull,
    Borrow,
    CallObject,
    Operation,
    Refusal,
    Return,
    RoomHook,
)
from partition.messages.payments import OwedStep
from partition.messages.receivers import (
    call_of,
    ordered_of,
    with_failures,
    with_position,
    without_continuation,
)
from partition.messages.reruns import Rerun
from partition.objects.transaction import Blocked, ObjectLent

MAX_REASON_CHARS: Final = 300
NOT_RUN: Final = Refusal("conflict", "it had to wait, and has not run")

Again: TypeAlias = Operation | Work
"""How to come back to a handler; see `partition.kernel.waiting.work`."""


class RequestMustWait(Exception):
    """A request is blocked before it has had an effect. Its connection holds it, and then repeats it."""

    def __init__(self, obstacle: Blocked) -> None:
        super().__init__(obstacle.reason)
        self.obstacle = obstacle


class Executor:
    """The only caller of `BaseDispatcher.attempt`. Kept work resumes as timed work, under a crash guard."""

    def __init__(
        self, dispatcher: BaseDispatcher, objects: SystemObjects, router: CallRouter, first_partition: int
    ) -> None:
        self.dispatcher = dispatcher
        self.entering: Signal[[int]] = Signal()
        """A handler is about to run in this partition. It has listeners only while they have work there."""
        self.payment_parked: Signal[[OwedStep]] = Signal()
        self.payment_differs: Signal[[PaymentDiffers]] = Signal()
        self._objects = objects
        self._router = router
        self._turn = objects.turn
        self._waiters = Waiters(objects, router)
        self.loans = Loans(self._waiters, dispatcher.store)
        self.postponed = Postponed(objects.turn)
        self.retries = Retries(objects.turn)
        self.timer_order = TimerOrder(objects.turn, self.postponed, self.retries, router.has_outage)
        self.discarded = DiscardedWork(objects, dispatcher, first_partition)
        self._backlog = self.retries.backlog
        self._order = self.retries.order
        self._breaker = CircuitBreaker()
        router.handle(
            BacklogFull, lambda full: self._backlog.bar(full.user, full.method, self._turn.world_time)
        )

    def load(self) -> None:
        """Load the loans and the stored operations. IDs ascend in the order of their arrival."""
        self.loans.load()
        self.discarded.load()
        for record, waiter in self._objects.all(Waiter):
            work = StoredOperation(record, self._waiters, len(waiter.operation))
            if waiter.body:
                self.loans.restore(record, waiter)
            elif waiter.failure is not None:
                self.retries.restore(work, waiter.failure)
            elif waiter.timers_of:
                can_fail = self._waiters.read(record).is_request
                self.timer_order.add(waiter.timers_of, work, self._turn.now, can_fail=can_fail)
            else:
                # What it was waiting for is not stored. The next attempt reveals that again.
                self.postponed.add(None, work)
        self.postponed.wake_all()

    def plugins_changed(self) -> None:
        """Try everything that new code may let through."""
        self._backlog.remote.clear()
        self.retries.release()
        self.postponed.wake_all()

    # --- running a handler ---

    def execute(self, invocation: Invocation, again: Again) -> Outcome | None:
        """Run a handler. Returns None if it will be repeated through `again`."""
        if not invocation.policy.stale_reads and (due := self._due_timers(invocation, again)):
            invocation.partition = partition_of(due.oid)
            is_kept = self._block(invocation, due, again)
            return None if is_kept else Outcome(error=due)
        if self._order.queues:
            is_kept = self.queue(invocation, again)
            if is_kept:
                return None
        if self._breaker.recent:
            self._apply_breaker(invocation, again)
        has_backlog = self._backlog.full or self._backlog.remote
        if has_backlog:
            self._apply_backpressure(invocation)
        if self.entering.listeners:
            self.entering.emit(partition_of(invocation.me) if invocation.me else invocation.partition)
        outcome = self.dispatcher.attempt(invocation, self._turn.now)
        if (error := outcome.error) is None:
            if has_backlog:
                self._pass_on_backpressure(invocation, outcome, again)
            return outcome
        return self._handle_error(invocation, outcome, error, again)

    def _handle_error(
        self, invocation: Invocation, outcome: Outcome, error: ClientError, again: Again
    ) -> Outcome | None:
        if isinstance(error, MustBorrow):
            return self._restart(invocation, error, again) or outcome
        if isinstance(error, PaymentDiffers):
            self.payment_differs.emit(error)
        if isinstance(error, Blocked):
            is_kept = self._block(invocation, error, again)
        elif invocation.policy.retries and (outcome.failed or _would_lose_payment(invocation, outcome)):
            is_kept = self._fail(invocation, outcome, again)
        else:
            is_kept = False
            self._list_if_unheard(invocation, outcome, again)
        invocation.error = error
        return None if is_kept else outcome

    def execute_now(self, invocation: Invocation) -> Outcome:
        """Run a handler whose policy keeps nothing. With HOLD, it can raise RequestMustWait."""
        if invocation.policy.follows_timers and invocation.me:
            if (due := self.hold_for_timers(invocation.me)) is not None:
                return Outcome(error=due)
            if self.timer_order.queues:
                self.timer_order.end_turn(invocation.me)
        if self._backlog.full or self._backlog.remote:
            self._apply_backpressure(invocation)
        if self.entering.listeners:
            self.entering.emit(partition_of(invocation.me) if invocation.me else invocation.partition)
        outcome = self.dispatcher.attempt(invocation, self._turn.now)
        if (error := outcome.error) is None:
            return outcome
        assert not invocation.policy.retries
        if isinstance(error, MustBorrow):
            return self._restart(invocation, error, None) or outcome
        if isinstance(error, Blocked) and invocation.policy.when_blocked is WhenBlocked.HOLD:
            self._hold(error)
        return outcome

    def _apply_backpressure(self, invocation: Invocation) -> None:
        """Name the methods for which this handler may not add work, because too much of it has failed.

        For example, a player repeats a request whose timer always raises. Refusing the request loses nothing,
        whereas work that was already accepted must go on, and the player must still be able to log in.
        """
        policy = invocation.policy
        user = invocation.caller.user
        must_go_on = policy.retries or policy.is_begun or policy.admits
        if user and not must_go_on:
            invocation.barred = self._backlog.barred(user, invocation.me or 0, self._turn.world_time)

    def _pass_on_backpressure(self, invocation: Invocation, outcome: Outcome, again: Again) -> None:
        """Bar a call that had to go on and has added to a backlog, so that its request is refused instead."""
        user = invocation.caller.user
        call = call_of(again)
        if not user or call is None:
            return
        barred = self._backlog.barred(user, 0, self._turn.world_time)
        if any(getattr(effect, "method", "") in barred for effect in outcome.effects):
            self._report_backlog(user, call.method, call.sender)

    def _report_backlog(self, user: int, method: str, sender: int) -> None:
        """Tell the groups that add this work: the user's own, and that of a sender such as a guild."""
        is_known_here = method in self._backlog.barred(user, 0, self._turn.world_time)
        for oid in sorted({user, sender or user}):
            if not (is_known_here and self._router.is_local(oid)):
                self._router.send_volatile(oid, BacklogFull(user, method))

    def _apply_breaker(self, invocation: Invocation, again: Again) -> None:
        """Fail a first attempt without running it, if its method has just failed many times.

        A hundred timers with an endless loop would otherwise use up a hundred time limits in a row. This
        sends most of them straight to the retries, which are paced.
        """
        error = self._breaker.refusal(invocation, self._turn.world_time)
        # A queued call has not run yet either, but its queue stops at each timeout, which is pacing enough.
        is_first = self.retries.resumed is None and not getattr(again, "failures", 0)
        if is_first and invocation.policy.retries and invocation.arguments is not None:
            invocation.error = invocation.error or error

    def _restart(self, invocation: Invocation, needed: MustBorrow, again: Again | None) -> Outcome | None:
        """Return the outcome that repeats a handler as a transaction, whose result then becomes its own."""
        policy = invocation.policy
        me = invocation.me
        result = invocation.result
        # A handler without an object cannot be called, and one that has borrowed is a transaction already.
        if me is None or invocation.borrowed is not None:
            return None
        rerun = None
        if needed.chunks:
            may_fail = policy.from_client or policy.on_failure is OnFailure.DROP
            rerun = Rerun(needed.chunks, may_fail, None if result is None else asdict(result))
        former = call_of(again)
        call = Call(
            target=self.dispatcher.public_id(me),
            origin=me,
            method=self.dispatcher.plugins.call_name(invocation.method),
            arguments=invocation.arguments or {},
            then="",
            deferred=True,
            rerun=rerun,
            runs_once=not policy.retries,
            sender=former.sender if former else 0,
            position=former.position if former else 0,
            is_visit=former is not None and former.is_visit,
            is_forwarded=former is not None and former.is_forwarded,
        )
        if isinstance(again, Work):
            call = again.restarted(replace(call, failures=again.failures))
        return Outcome(
            [call], partition_of(me), deferred=True, is_restarted=True, has_stored_cause=policy.is_stored
        )

    # --- waiting ---

    def _block(self, invocation: Invocation, obstacle: Blocked, again: Again) -> bool:
        """Let a blocked handler wait if its policy allows that, and return whether it does."""
        rule = invocation.policy.when_blocked
        # A transaction holds loans, so its own protocol decides how it can wait without a deadlock.
        if rule is WhenBlocked.SKIP or invocation.borrowed is not None or not obstacle.oid:
            return False
        # The borrower's group may be down. A client then gets `busy`, instead of waiting out the outage.
        if rule is WhenBlocked.HOLD and self._is_stalled(obstacle):
            return False
        # Inputs and hits keep arriving for a lent entity, so only a limited number may wait.
        if rule is WhenBlocked.DEFER and self.loans.queued(obstacle.oid) >= DEFERRED_HANDLERS:
            return False
        # The position records that this call came before those that its sender makes while it waits.
        if ordered_of(again) is not None:
            again = self._positioned(again, invocation.partition)
        # Later calls wait for a lent target as well, but would pass any other obstacle.
        if invocation.me and obstacle.oid != invocation.me and (ordered := ordered_of(again)):
            pair = ordered.sender, self.dispatcher.public_id(invocation.me)
            self.retries.keep_place(pair, ordered.position)
        self.wait(obstacle, again, invocation.partition, is_awaited=rule is WhenBlocked.HOLD)
        return True

    def wait(self, obstacle: Blocked, again: Again, partition: int = 0, *, is_awaited: bool = False) -> None:
        """Repeat work once an obstacle is gone. An operation that awaits data is stored in `partition`."""
        # A `then`, for example, waits as its stored `Return`, or a failover would lose the result.
        if isinstance(again, Work):
            again = again.operation() or again
        if isinstance(obstacle, TimersDue):
            can_fail = isinstance(again, Work) or again.is_request
            self._wait_for_timers(obstacle.oid, again, can_fail=can_fail)
        elif not isinstance(obstacle, ObjectLent):
            self.postponed.add(obstacle.oid, self._as_work(again, partition), is_awaited=is_awaited)
        elif isinstance(again, Work):
            self.loans.retry(obstacle.oid, again.key, partial(again.resume, failures=again.failures))
        else:
            self.loans.wait(obstacle.oid, again)

    def soon(self, work: Work) -> None:
        """Resume work after the current event."""
        self.loans.retry(0, work.key, work.resume)

    def wait_if_lent(self, oid: int, again: Again) -> bool:
        """Let the server's own change of an object wait for its loan, and return whether there is one."""
        if oid not in self.dispatcher.store.lent:
            return False
        self.wait(ObjectLent(oid), again)
        return True

    def hold_if_lent(self, oid: int) -> None:
        """Raise RequestMustWait if an object is lent, unless its loan has stalled."""
        if oid in self.dispatcher.store.lent:
            self._hold(ObjectLent(oid))

    def postpone(self, borrow: Borrow, cause: Hashable, obstacle: int, partition: int) -> None:
        """Store a transaction that has no loans, and start it again once others with this cause succeed."""
        delay = Delay(borrow.called, borrow.ticket[0], obstacle)
        work = self._as_work(borrow, partition)
        is_awaited = borrow.is_awaited
        self.postponed.add((cause, is_awaited), work, delay, is_awaited=is_awaited)

    def _hold(self, obstacle: Blocked) -> None:
        if obstacle.oid and not self._is_stalled(obstacle):
            raise RequestMustWait(obstacle)

    def _is_stalled(self, obstacle: Blocked) -> bool:
        if isinstance(obstacle, DataMissing):
            return obstacle.is_overdue
        return self.loans.is_stalled(obstacle.oid)

    def _as_work(self, again: Again, partition: int) -> Work:
        if isinstance(again, Work):
            return again
        return StoredOperation(self._waiters.add(partition, again), self._waiters)

    # --- the order of timers ---

    def hold_for_timers(self, oid: int) -> TimersDue | None:
        """Raise RequestMustWait if an object has due timers, or return the error if they have stalled."""
        due = self.timer_order.obstacle(oid, self._turn.now)
        if due is not None:
            self._hold(due)
        return due

    def wait_behind_requests(self, oid: int, operation: Operation) -> bool:
        """Let an operation follow the requests that await timers, for a while. Returns whether it waits."""
        if self.timer_order.earlier_request(oid) is None:
            return False
        self._wait_for_timers(oid, operation, can_fail=True)
        return True

    def has_waited_at(self, oid: int) -> bool:
        """Whether the running work has passed an object's timers before, and so precedes their queue."""
        return self.loans.granted == oid or self.retries.resumed is not None

    def _due_timers(self, invocation: Invocation, again: Again) -> TimersDue | None:
        """Return why a handler has to wait for the timers of its object."""
        me = invocation.me
        # A transaction has waited for them while it collected its objects.
        if not me or invocation.borrowed is not None or invocation.error is not None:
            return None
        call = call_of(again)
        is_request = invocation.policy.follows_timers or (call is not None and call.client_waits)
        due = self.timer_order.obstacle(me, self._turn.now) if is_request else None
        if due is None and me in self.timer_order.queues:
            # No timer is in its way, but it must not overtake a stored request that waits for one.
            is_stored_then = isinstance(again, Work) and again.operation() is not None
            if is_request or call is not None or is_stored_then:
                due = self.timer_order.earlier_request(me)
        if due is None or self.has_waited_at(me):
            return None
        return due

    def _wait_for_timers(self, oid: int, again: Again, *, can_fail: bool) -> None:
        arrived = self._turn.now
        if isinstance(again, Borrow):
            arrived = min(arrived, again.ticket[0])
        if not isinstance(again, Work):
            record = self._waiters.add(partition_of(oid), again, timers_of=oid)
            again = StoredOperation(record, self._waiters)
        self.timer_order.add(oid, again, arrived, can_fail=can_fail)

    # --- the order of calls ---

    def queue(self, invocation: Invocation, again: Again) -> bool:
        """Queue a call or hook behind an earlier one that has failed, and return whether it waits.

        A handler sends `price=1` and then `price=100`, and the first call fails. If the second ran now, the
        retry would overwrite it. One that cannot wait therefore gets an `error`, with which it fails.
        """
        ordered = ordered_of(again)
        me = invocation.me
        if ordered is None or me is None:
            return False
        partition = partition_of(me)
        pair = ordered.sender, self.dispatcher.public_id(me)
        self.retries.leave_place(pair, ordered.position)
        # A call without a position has just arrived, and is behind all others.
        position = _position_in(partition, ordered) or inf
        if invocation.error is not None or not self._order.must_wait(pair, position):
            return False
        again = self._positioned(again, partition)
        failure = replace(self._failure(invocation, again, NOT_RUN), is_stalled=self.retries.is_stalled(pair))
        may_wait = not (failure.is_urgent and failure.is_stalled)
        if not may_wait and invocation.method.comes_with_server:
            return False  # a game's parked call must not keep a player from logging in, for example
        if may_wait and self._keep(self._unstored(again, partition, None), failure, is_new=True):
            return True
        reason = f"{invocation.method.name} must wait for an earlier call that has failed; try again later"
        invocation.error = ClientError("refused", reason, code="backlog")
        return False

    def _positioned(self, again: Again, partition: int) -> Again:
        """Give a call or hook its position, unless it has waited here before."""
        ordered = ordered_of(again) or call_of(again)
        if isinstance(again, Work) or ordered is None or _position_in(partition, ordered):
            return again
        return with_position(again, self._objects.allocate(partition))

    def object_moved(self, oid: int) -> None:
        """Send the failed and queued calls after their target, where later calls would overtake them."""
        entries = [entry for entry in self.retries.of_target(oid) if entry.failure.is_ordered]
        for entry in sorted(entries, key=position_of):
            if entry.work.needs_operator(entry.failure):
                continue  # it would run on its arrival
            self.retries.forget(entry.work.key)
            self._waiters.resend(entry.work.key, entry.failures)

    # --- failures ---

    def _fail(self, invocation: Invocation, outcome: Outcome, again: Again) -> bool:
        """Carry out the verdict on a failed handler, and return whether its work is kept."""
        name = invocation.method.name
        error = Refusal.of(outcome.error)
        call = call_of(again)
        assert error is not None
        resumed = self.retries.take_resumed(name)
        cause = cause_of(outcome)
        if resumed:
            count = 1 + resumed.failures
            is_new = resumed.failure.is_queued  # a queued call is resumed too, but for its first attempt
        else:
            # Work that has waited for a loan or moved since its last failure carries the count itself.
            count = 1 + getattr(again, "failures", 0)
            is_new = count == 1
        client_waits = call is not None and call.client_waits
        verdict = decide(_on_failure(invocation, error), cause, count, client_waits=client_waits)

        if verdict is not Verdict.RETRY and cause is not Cause.BUG:
            self.retries.failed_at[name] = self._turn.world_time
        self._pace(invocation, error, is_repeated=not is_new)
        if verdict is Verdict.REPLY:
            return False

        is_parked = verdict is Verdict.PARK
        is_unreported = is_new and not error.incident and not isinstance(again, Work)
        if is_parked:
            again = self._detach_from_sweep(again, error)
        again = self._positioned(again, invocation.partition)
        failure = self._failure(invocation, again, error, count, is_parked=is_parked)
        if is_parked and call is not None and invocation.method.comes_with_server:
            # A part's shard sends for many players, who must not all wait. Its calls carry their own order;
            # see `connserver.parts.ordering`.
            failure = replace(failure, sender=0)
        work = self._unstored(again, invocation.partition, resumed)
        is_kept = self._keep(work, failure, is_new=is_new)
        if is_kept and is_parked and is_unreported and failure.payment is None:
            # The handler has not begun, for example because a reload has removed its method. No incident has
            # told the operator yet.
            self.dispatcher.report(f"{name} is parked: {_reason(error)}")
        if is_kept:
            return True
        self._record_loss(work, failure, "too much work is parked already; see `cs-cluster parked list`")
        # A run that has left its sweep must not answer a second time, even if it was discarded.
        return is_parked and failure.is_visit

    def _detach_from_sweep(self, again: Again, error: Refusal) -> Again:
        """Let a `ctx.each` count a run as failed, and go on without it."""
        call = call_of(again)
        if isinstance(again, Work) or call is None:
            return again
        is_awaited_by_sweep = call.is_visit and call.continuation
        if not is_awaited_by_sweep:
            return again
        self._router.send(call.continuation, Return(call.continuation, None, error))
        return without_continuation(again)

    def _pace(self, invocation: Invocation, error: Refusal, *, is_repeated: bool) -> None:
        """Limit the time that a failing method takes.

        A repeated timeout pauses the method's retries. A first failure counts for the circuit breaker, but
        only with an incident, which shows that the handler has run. Otherwise the breaker's own refusals
        would keep it open.
        """
        if error.error == "quarantined":
            return  # it has not run, and the breaker would extend one player's quarantine to the others
        is_timeout = error.error == "timeout"
        if is_repeated and is_timeout:
            self.retries.pause(invocation.method.name)
        elif error.incident and not is_repeated:
            self._breaker.count(invocation, self._turn.world_time, is_timeout=is_timeout)

    def _failure(
        self, invocation: Invocation, again: Again, error: Refusal, count: int = 0, *, is_parked: bool = False
    ) -> Failure:
        caller = invocation.caller
        me = invocation.me
        call = call_of(again)
        ordered = ordered_of(again) or call
        return Failure(
            method=invocation.method.name,
            target=self.dispatcher.public_id(me) if me else 0,
            user=caller.user,
            name=caller.name,
            error=replace(error, reason=_reason(error), retry_after_ms=None),
            count=count,
            is_parked=is_parked,
            borrowed=tuple(invocation.borrowed or ()),
            sender=ordered.sender if ordered else 0,
            position=ordered.position if ordered else 0,
            is_visit=call is not None and call.is_visit,
            payment=owed_step(invocation, error),
            is_urgent=call is not None and _is_urgent(call),
            action=caller.action,
        )

    def _unstored(self, again: Again, partition: int, resumed: Entry | None) -> Work:
        """Return work that `_keep` can store.

        An operation that has failed before keeps its ID, by which operators and the crash guard know it.
        """
        if isinstance(again, Work):
            return again
        if resumed is not None and isinstance(resumed.work, StoredOperation):
            record = resumed.work.key
        else:
            record = self._objects.allocate(partition)
        packed = pack_record(with_failures(again, 0))
        return StoredOperation(record, self._waiters, len(packed), packed)

    def _keep(self, work: Work, failure: Failure, *, is_new: bool) -> bool:
        """Store work for its next attempt, unless it is new and the backlog has no room for it."""
        user = failure.user
        method = failure.method
        memory = self.dispatcher.memory
        self._backlog.is_memory_short = memory is not None and not memory.has_room(self.dispatcher.store.size)
        owner = owner_of(work, failure)
        is_flood = is_new and user and method in self._backlog.full.get(owner, ())
        if is_flood:
            self._report_backlog(user, method, max(failure.sender, 0))
        # A timer has an owner, and is stored whether or not it has failed.
        needs_room = is_new and not work.owner
        if needs_room and not self._backlog.has_room(owner, method, work.size + ENTRY_BYTES):
            return False
        work.store(failure)
        delay_s = work.parked_for_s(self._turn.now) if failure.is_parked else RETRY_S.delay(failure.count)
        if failure.is_parked and failure.error.code == UpdateInProgress.CODE:
            delay_s = UpdateInProgress.RETRY_S  # an abandoned update brings no new code to release it
        self.retries.add(work, failure, delay_s)
        if failure.is_parked and failure.payment is not None:
            self.payment_parked.emit(failure.payment)
        return True

    # --- work that cannot run any more ---

    def discard(self, entry: Entry, reason: str, error: Refusal | None = None) -> None:
        """Give up failed work."""
        self._record_loss(entry.work, entry.failure, reason)
        self.retries.abandon(entry, error)

    def list_lost(
        self, call: CallObject, reason: str, error: ClientError | None = None, *, kind: str = "call"
    ) -> None:
        """List work that ends without an entry in `retries`. It reports no incident."""
        caller = call.caller
        last = Refusal.of(error) or NOT_RUN
        last = replace(last, reason=_reason(last))
        failure = Failure(
            method=call.method,
            target=call.target,
            user=caller.user,
            name=caller.name,
            error=last,
            count=0,
            is_parked=False,
            action=caller.action,
        )
        self.discarded.add(failure, reason, call.plain_arguments, kind, caller.player_tag)

    def list_refusal(self, call: CallObject, outcome: Outcome, kind: str = "call") -> None:
        """List work that has ended with an error, unless the game expects its refusal."""
        error = outcome.error
        if error is None or outcome.is_listed:
            return
        if error.error == "refused" and call.arguments.get(REFUSAL_OK):
            return
        outcome.is_listed = True
        user = call.caller.user
        is_user_gone = user and self._router.is_local(user) and user not in self.dispatcher.store
        if is_user_gone:
            call = replace(call, caller=SYSTEM_CALLER)  # the user's erasure may have passed the list already
        # Without the error's text, which the game may have made of a player's data.
        reason = scrub(reason_of_loss(error))
        if call.sender > NO_OBJECT and not call.caller.name and not is_user_gone:
            reason += f"; its sender is {format_oid(call.sender)}"
        self.list_lost(call, reason, ClientError(error.error, reason), kind=kind)

    def _list_if_unheard(self, invocation: Invocation, outcome: Outcome, again: Again) -> None:
        """List stored work that a refusal has rolled back, unless a caller receives that."""
        policy = invocation.policy
        is_unawaited = policy.on_failure is OnFailure.PARK or policy in (AVATAR_LEAVE, ERASURE)
        if not is_unawaited or not outcome.is_raised or outcome.failed:
            return
        if isinstance(again, Work) and again.is_awaited:
            return
        me = invocation.me
        if me and me not in self.dispatcher.store and not invocation.named:
            return  # only its caller knows whether the target may be missing
        arguments = invocation.arguments or {}
        if invocation.result is not None and invocation.result.value is not None:
            arguments = {RESULT: invocation.result.value, **arguments}
        lost = CallObject(
            target=self.dispatcher.public_id(me) if me else 0,
            method=invocation.method.name,
            arguments=arguments,
            caller=invocation.caller,
            continuation=0,
            sensitive=again.sensitive if isinstance(again, Work) else (),
            sender=call.sender if (call := call_of(again)) else 0,
        )
        self.list_refusal(lost, outcome, again.KIND if isinstance(again, Work) else "call")

    def object_deleted(self, oid: int) -> None:
        """Discard the failed work on an object, which must not run on a successor with the same name."""
        for entry in self.retries.of_target(oid):
            # A queued call has not run yet. Like one that arrives after the deletion, it may create the
            # object again.
            if not entry.failure.is_queued:
                error = Refusal("not_found", f"there is no object {format_oid(oid)}")
                self.discard(entry, "its object was deleted", error)

    @property
    def unresolved(self) -> int:
        """How much work needs an operator's attention."""
        return self.retries.parked + len(self.discarded)

    def parked(self, above: int = -1) -> Iterator[ParkedCall]:
        """Yield the parked work with higher IDs than `above`, in order."""
        for row in self.retries.describe(above):
            method = self.dispatcher.plugins.internals.get(row.method)
            name = row.object and self.dispatcher.shown_name(parse_oid(row.object))
            arguments = self.retries.entries[parse_oid(row.call)].work.plain_arguments()
            yield replace(
                row,
                borrows=bool(method and method.signature.borrows),
                object_name=name or row.object_name,
                arguments=row.arguments or format_arguments(self.dispatcher.plugins, row.method, arguments),
            )

    def _record_loss(self, work: Work, failure: Failure, reason: str) -> None:
        self.discarded.add(failure, reason, work.plain_arguments(), work.KIND)
        where = f" at {format_oid(failure.target)}" if failure.target else ""
        self.dispatcher.report(
            f"{failure.method}{where} will not run again, because {reason}\n"
            f"Its last error: {failure.error.reason}"
        )

    # --- timed work ---

    def next_due(self) -> float:
        """Return when `run` is next needed."""
        if self.loans.returned or self.loans.ready:
            return 0.0
        if self.retries.due == self.postponed.due == self.loans.due == inf:
            return inf
        # The three sources count in world time, and the caller in Unix time.
        due = min(self.retries.due, self.postponed.due, self.loans.due)
        return max(due - self.dispatcher.world_offset, 0.0)

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Resume kept work until the time slice ends. Its three sources take turns."""
        loans = self.loans
        turn = self._turn
        loans.end_reservations()
        while self.next_due() <= turn.now and has_time_left():
            if loans.due - self.dispatcher.world_offset <= turn.now:
                loans.evict_requests()
            if loans.returned or loans.ready:
                self._step(loans.resume_next, guard)
            for source in (self.postponed, self.retries):
                if source.due - self.dispatcher.world_offset <= turn.now:
                    self._step(source.resume_next, guard)

    def _step(self, resume: Callable[[CrashGuard], None], guard: CrashGuard) -> None:
        resume(guard)
        self._router.deliver_local()  # while the crash guard still has its key
        guard.enter(0)
        self._turn.end_if_large()

    def check_invariants(self) -> None:
        """Assert that the loans are consistent, and that all parked work is stored."""
        self.loans.check_invariants()
        parked = [entry.work.key for entry in self.retries.entries.values() if entry.failure.is_parked]
        assert len(parked) == self.retries.parked and all(oid in self._objects for oid in parked)


def _is_urgent(call: CallObject) -> bool:
    """Whether a client or a replay of the ledger waits for a call, or its arguments must not stay stored."""
    payment = call.caller.payment
    is_replayed = payment is not None and payment.expected is not None
    return call.client_waits or is_replayed or bool(call.sensitive)


def _position_in(partition: int, call: CallObject | RoomHook) -> int:
    """Positions are object IDs, which ascend only within a partition."""
    return call.position if partition_of(call.position) == partition else 0


def _reason(error: Refusal) -> str:
    return scrub(error.reason)[:MAX_REASON_CHARS]


def _would_lose_payment(invocation: Invocation, outcome: Outcome) -> bool:
    """Whether a refused handler has delivered goods before a restore, and nothing awaits its error."""
    if outcome.error is None or not outcome.is_raised:
        return False  # a handler that returns its error has committed, and must not run again
    is_unawaited = invocation.policy.on_failure is OnFailure.PARK
    return is_unawaited and owed_step(invocation, outcome.error) is not None


def _on_failure(invocation: Invocation, error: Refusal) -> OnFailure:
    """Park a step of a replay even if it is awaited, so that a retry continues exactly there.

    A request that is resent has committed nothing yet, and can start over.
    """
    if owed_step(invocation, error) is not None and not invocation.policy.is_resent:
        return OnFailure.PARK
    return invocation.policy.on_failure
