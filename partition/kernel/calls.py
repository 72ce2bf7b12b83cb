"""Both sides of `ctx.call`: running the called method, and then the caller's `then` callback.

    caller's group                                            target's group, which may be the same
    `send` stores a continuation ───────CallObject──────────▶ `run` executes the method
    `on_return` runs `then`      ◀────────Return───────────── `_answer`

A *continuation* is a stored object that says what to do with the result. A call that nothing awaits has none.
Its *origin* is the object on which `then` runs. Its *question* is the request that the calling handler has
left unanswered, which gets the result of `then`, or that of the call if there is no `then`. A called method
answers a `PendingRequest`, as a client's method does, so it can defer its reply in the same ways and to any
depth.

    WAITING ──Return──▶ `then` runs ──commits or refuses──▶ deleted; the question gets the result
       │                  │     ▲
       │                fails  retry
       │                  ▼     │
       │                  FAILED (`parked` has the result)
       │                  │
       └─────`cancel`─────┴──▶ CANCELLED ──Return──▶ deleted; the question gets the error

Invariants:

* A continuation runs in the entry that deletes it, so its `then` commits at most once.
* It never runs on a successor of its origin with the same name, because deleting the origin cancels it.
* While it is retried or parked, the continuations that depend on its result keep waiting.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Final

import msgspec
from msgspec.structs import replace

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.errors import ClientError
from connserver.plugin.results import Result
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.records import pack_record
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard, guarded
from partition.kernel.footprints import compensates, footprint_of, has_committed, has_taken_effect
from partition.kernel.handlers import policies
from partition.kernel.handlers.arguments import RESULT
from partition.kernel.handlers.effects import Call, Outcome
from partition.kernel.handlers.http_results import as_received, as_sent, reports_failure
from partition.kernel.handlers.invocation import Invocation, stored_call
from partition.kernel.handlers.methods import Method, is_client_call
from partition.kernel.handlers.missing_objects import name_missing_object
from partition.kernel.moving_objects import MovingObjects
from partition.kernel.outcomes import Outcomes
from partition.kernel.signals import Signal
from partition.kernel.suspects import key_of
from partition.kernel.system_objects import Fields, StoredRecord, SystemObjects
from partition.kernel.waiting.work import Failure, Work
from partition.messages.callers import Caller
from partition.messages.operations import (
    CallMode,
    CallObject,
    ObjectDeleted,
    Operation,
    Refusal,
    Return,
    error_of,
)
from partition.messages.pending_requests import PendingRequest
from partition.messages.receivers import with_failures
from partition.messages.search_operations import SEARCH

CALLED: Final = "called"
"""In the footprint of a call: the changes of a further call that it has awaited."""

INTERRUPTED: Final = Refusal(
    "refused", "a restart of the server has interrupted a background function; try again", "interrupted"
)
"""Not `unavailable`, which clients repeat by themselves, because earlier steps may have committed."""


class Parked(msgspec.Struct):
    """The result on which a continuation failed, and the reason. It is named after its stored field.

    A parked one can lack its `failure`. Only an operator retries such a continuation,
    because one may have made up for it by hand.
    """

    incident: str | None
    reason: str = ""
    value: Any = None
    error: Refusal | None = None
    is_body: bool = False
    unchanged: bool = False
    is_partial: bool = False
    failure: Failure | None = None

    def result_for(self, continuation: int) -> Return:
        """Return the result as it has arrived."""
        return Return(
            continuation=continuation,
            value=self.value,
            error=self.error,
            is_body=self.is_body,
            unchanged=self.unchanged,
            is_partial=self.is_partial,
        )


class Continuation(StoredRecord):
    """The stored callback that awaits a call's result.

    `parked` is set once it has failed, even while it only awaits a retry; the field's name is stored.

    `moving_id` is the ID of the moving object whose body `origin` is, or 0. For `is_held`, see `Calls.hold`.
    `cancelled` is the error that `question` gets instead of the result, because `then` will never run.
    `dropped` names a `then` that is cancelled or only in memory, for the list of discarded work.
    """

    KIND: ClassVar[str] = "cs.call"

    origin: int
    then: str
    arguments: Fields
    caller: Caller
    question: PendingRequest | None
    parked: Parked | None = None
    moving_id: int = msgspec.field(default=0, name="entity")
    is_held: bool = False
    cancelled: Refusal | None = None
    dropped: str = ""

    def without_then(self, error: Refusal) -> Continuation:
        """Cancel it. Of its arguments, only the numbers stay, because its player may have been erased."""
        numbers = {name: value for name, value in self.arguments.items() if isinstance(value, int | float)}
        dropped = self.then if self.parked is None else ""  # failed work is listed when it is discarded
        return replace(self, then="", arguments=numbers, parked=None, cancelled=error, dropped=dropped)

    def as_call(self, target: int) -> CallObject:
        """Return its `then` as a call of this object."""
        return CallObject(
            target=target, method=self.then, arguments=self.arguments, caller=self.caller, continuation=0
        )


class Calls:
    """Sends calls, and executes incoming calls and results."""

    moving: MovingObjects
    """Set by the feature whose objects move."""

    def __init__(self, objects: SystemObjects, router: CallRouter, outcomes: Outcomes) -> None:
        self.keyed_result: Signal[[PendingRequest, Return, bool]] = Signal()
        """A `then` of a request with an idempotency key has run: (request, result, whether it is parked)."""
        self.other_result: Signal[[Return]] = Signal()
        """A result has arrived that is not addressed to a continuation."""
        self.borrowing: Signal[[Method, CallObject, Call, PendingRequest | None]] = Signal()
        """A call must collect the objects that its method borrows."""
        self.searching: Signal[[Call, Caller, PendingRequest | None]] = Signal()
        """A call stands for `ctx.objects.search`."""
        self._objects = objects
        self._router = router
        self._outcomes = outcomes
        self._executor = outcomes.executor
        self._store = outcomes.dispatcher.store
        self._in_memory: dict[int, Callable[[Result, Return], None]] = {}
        self._by_origin: dict[int, set[int]] = {}
        """The continuations with a `then`, by the public ID of their object."""
        router.handle(CallObject, self._on_call)
        router.handle(Return, self.on_return)
        router.handle(ObjectDeleted, lambda deleted: self._object_deleted(deleted.oid))
        outcomes.handle(Call, self.send)
        outcomes.handle_reply("call", self._answer)
        outcomes.deleted.connect(self._object_deleted)

    def load(self) -> None:
        """Index the continuations, and fail those that awaited the former worker's threads."""
        for oid, record in self._objects.all(Continuation):
            self._index(oid, record)
            if record.parked is not None:
                self._restore_failed(oid, record, record.parked)
            elif record.is_held:
                self._interrupt_held(oid, record)

    def _restore_failed(self, oid: int, record: Continuation, failed: Parked) -> None:
        failure = failed.failure
        if failure is None:
            # It was parked without its failure. The count of 0 leaves its retry to an operator.
            failure = Failure(
                method=record.then,
                target=record.origin,
                user=record.caller.user,
                name=record.caller.name,
                error=Refusal("plugin_error", failed.reason, incident=failed.incident),
                count=0,
                is_parked=True,
            )
        self._executor.retries.restore(_Then(oid, self, record, failed.result_for(oid), 0), failure)

    def _interrupt_held(self, oid: int, record: Continuation) -> None:
        """End what has awaited work in the former primary's memory; see `hold`."""
        has_receiver = record.then or record.question is not None
        if record.cancelled is None and (record.dropped or not has_receiver):  # 0.9.0 has stored no name
            lost = replace(record.as_call(record.origin), method=record.dropped or "then")
            reason = "a restart has interrupted it, and its arguments must not be stored"
            self._executor.list_lost(lost, reason, error_of(INTERRUPTED), kind="then")
        # Later, because plugins have no time limit or crash guard while the group loads.
        self._router.send_later(oid, Return(oid, None, INTERRUPTED))

    def _index(self, oid: int, continuation: Continuation) -> None:
        if continuation.then:
            self._by_origin.setdefault(continuation.moving_id or continuation.origin, set()).add(oid)

    def _delete(self, oid: int, continuation: Continuation) -> None:
        self._objects.delete(oid, Continuation.KIND)
        if continuation.parked is not None:
            self._executor.retries.forget(oid)
        origin = continuation.moving_id or continuation.origin
        oids = self._by_origin.get(origin)
        if oids is not None:
            oids.discard(oid)
            if not oids:
                del self._by_origin[origin]

    def _object_deleted(self, origin: int) -> None:
        self._executor.object_deleted(origin)
        for oid in sorted(self._by_origin.pop(origin, ())):
            self.cancel(oid, _missing(origin))

    def cancel(self, oid: int, error: Refusal) -> None:
        """Drop the `then` of a continuation. Its request still awaits the result."""
        record = self._objects.get(oid, Continuation)
        if record is None or not record.then:
            return
        self._objects.put(oid, record.without_then(error))
        if record.parked is not None:
            # No other `Return` would answer the question, whose retry must know if the call has committed.
            self._executor.retries.forget(oid)
            self._router.send(oid, record.parked.result_for(oid))

    def send(self, call: Call, caller: Caller, request: PendingRequest | None) -> None:
        """Send a call; if its result is needed, store a continuation first."""
        question = request if call.deferred else None
        if is_client_call(call.method):  # a transaction, which replies by itself
            self._send(call, caller, 0, question)
            return
        if call.method == SEARCH:
            self.searching.emit(call, caller, question)
            return
        # `then` gets the arguments of the call, but a password must not stay in a stored continuation.
        stored = {name: value for name, value in call.arguments.items() if name not in call.sensitive}
        oid = self.wait(call.origin, call.then, stored if call.then else {}, caller, question)
        self._send(call, caller, oid)

    def send_from_memory(
        self, call: Call, caller: Caller, on_result: Callable[[Result, Return], None]
    ) -> None:
        """Send a call whose continuation is not stored, so a crash discards it."""
        self._send(call, caller, self.wait_in_memory(call.origin, caller, on_result))

    def wait_in_memory(self, origin: int, caller: Caller, on_result: Callable[[Result, Return], None]) -> int:
        """Return the ID of a continuation that calls `on_result`.

        An empty continuation reserves the ID. Otherwise the next primary could assign it to another call,
        which would then receive this call's result.
        """
        oid = self._objects.allocate(partition_of(origin))
        self._objects.put(
            oid, Continuation(origin=origin, then="", arguments={}, caller=caller, question=None)
        )
        self._in_memory[oid] = on_result
        return oid

    def _send(
        self, call: Call, caller: Caller, continuation: int, question: PendingRequest | None = None
    ) -> None:
        sensitive = tuple(sorted(call.sensitive)) if call.sensitive else ()
        operation = CallObject(
            target=call.target,
            method=call.method,
            arguments=call.arguments,
            caller=caller,
            continuation=continuation,
            named=call.named,
            sensitive=sensitive,
            runs_once=call.runs_once,
            sender=call.sender,
            client_waits=call.deferred and continuation != 0 and caller.is_client,
            position=call.position,
            awaited_by=call.then,
            is_visit=call.is_visit,
            is_forwarded=call.is_forwarded,
        )
        if call.missing_ok:
            operation = operation.in_mode(CallMode.OPTIONAL)
        method = self._outcomes.dispatcher.plugins.called(call.method)
        if method is not None and (method.signature.borrows or call.rerun):
            self.borrowing.emit(method, operation, call, question)
        elif method is not None and method.after_commit:
            self._router.send_after_commit(call.target, operation)
        else:
            self._router.send(call.target, operation)

    def wait(
        self,
        origin: int,
        then: str,
        arguments: Fields,
        caller: Caller,
        question: PendingRequest | None = None,
    ) -> int:
        """Store a continuation and return its id, or 0 if nothing awaits the result.

        A callback for an HTTP request may have no `origin`. Its continuation is then stored beside the
        answer.
        """
        if not then and question is None:
            return 0
        neighbor = origin
        if not origin and question is not None:
            neighbor = question.session
        oid = self._objects.allocate(partition_of(neighbor))
        continuation = Continuation(
            origin=origin, then=then, arguments=arguments, caller=caller, question=question
        )
        if then and origin not in self._store:  # the calling handler has deleted it
            continuation = continuation.without_then(_missing(origin))
        elif then and (moving_id := self.moving.id_of(origin)):
            continuation = replace(continuation, moving_id=moving_id)
        self._objects.put(oid, continuation)
        self._index(oid, continuation)
        return oid

    def hold(self, continuation: Continuation) -> int:
        """Store a continuation that awaits work in memory, and return the ID for `release`.

        If the work is lost, the next worker passes INTERRUPTED to it, and lists a `dropped` `then`.
        """
        oid = self._objects.allocate(partition_of(continuation.origin))
        self._objects.put(oid, replace(continuation, is_held=True))
        self._index(oid, continuation)
        return oid

    def release(self, oid: int) -> None:
        """Delete what `hold` has stored, because its work has ended."""
        if (continuation := self._objects.get(oid, Continuation)) is not None:
            self._delete(oid, continuation)

    def _on_call(self, call: CallObject) -> None:
        if call.target in self._store or not self.moving.is_away(call.target):
            self.run(call, call.target, self._router.quarantined, call.failures)
        else:
            # The target is an entity whose body is in a zone of another partition.
            self._router.execute(self.moving.addressed(call), self._router.quarantined)

    def invocation(self, call: CallObject, me: int, result: Result | None = None) -> Invocation:
        """Return the invocation of a call on `me`, which is its target or the target's body."""
        plugins = self._outcomes.dispatcher.plugins
        return stored_call(plugins, policy_of(call), call.method, me, call.caller, call.arguments, result)

    def run(self, call: CallObject, me: int, error: ClientError | None = None, failures: int = 0) -> None:
        """Run a call on `me`, or fail it with `error`, and return the result."""
        invocation = self.invocation(call, me)
        if error is not None:
            invocation.error = error
        again: Operation = call if me == call.target else self.moving.addressed(call, me)
        if failures:
            again = with_failures(again, failures)
        outcome = self._executor.execute(invocation, again)
        if outcome is None:
            return
        # `missing_ok` excuses only a missing target, and not another object that the method has looked for.
        if outcome.error is not None and outcome.error.error == "not_found" and me not in self._store:
            name_missing_object(outcome, self._outcomes.dispatcher, call.target, call.named)
            if call.mode is CallMode.OPTIONAL:
                outcome.error = None
        is_by_other = call.caller.user != me and (call.caller.user or call.caller.is_client)
        if is_by_other and outcome.is_durable:
            self._outcomes.called_by_other.emit(me)
        self.finish(call, outcome)

    def finish(self, call: CallObject, outcome: Outcome, question: PendingRequest | None = None) -> None:
        """Apply the outcome of a call, and return its result to its continuation or to `question`."""
        request = question
        if call.position:
            self._executor.retries.leave_place((call.sender, call.target), call.position)
        if call.continuation:
            request = PendingRequest.of_call(call.continuation, call.awaited_by)
        if call.is_visit and not outcome.is_restarted:
            outcome.deferred = False  # a sweep would only count the failure of a call that it awaited
        self._outcomes.apply(outcome, call.caller, request)
        if request is None and outcome.error is not None:
            self._report_unawaited(call, outcome, outcome.error)

    def _report_unawaited(self, call: CallObject, outcome: Outcome, error: ClientError) -> None:
        """Tell operators about an error that no caller will see."""
        is_excused = call.mode in (CallMode.SERVER, CallMode.HOOK) or self._router.quarantined
        if not is_excused:
            self._outcomes.dispatcher.report_unheard(call.method, call.target, call.caller, error)
        # For example, it was queued behind a failing call, and its target was deleted meanwhile.
        has_waited_in_vain = bool(call.position) and error.error == "not_found"
        if call.sensitive and outcome.failed:
            self._executor.list_lost(call, "its sensitive arguments must not stay stored", error)
        elif has_waited_in_vain or not (is_excused or outcome.failed):
            self._executor.list_refusal(call, outcome)

    def list_late_refusal(self, then: CallObject, value: Any, outcome: Outcome) -> None:
        """List a `then` that refuses although its call `has_taken_effect`, which its caller cannot see.

        Its target is the ID under which its object is stored, and `value` is the call's result.
        """
        if outcome.is_raised and not outcome.failed and not outcome.is_skipped and then.target in self._store:
            me = self._outcomes.dispatcher.public_id(then.target)
            self._list_then(replace(then, target=me, arguments={RESULT: value, **then.arguments}), outcome)

    def _list_then(self, then: CallObject, outcome: Outcome) -> None:
        method = self._outcomes.dispatcher.plugins.called(then.method)
        # A part loses nothing this way, and a game could not change it.
        if method is None or not method.comes_with_server:
            self._executor.list_refusal(then, outcome, _Then.KIND)

    def _answer(self, outcome: Outcome, caller: Caller, request: PendingRequest) -> None:
        """Apply the effects of a step of a call, and return its result unless the step has deferred it."""
        footprint = request.footprint
        kinds = self._outcomes.dispatcher.plugins.kinds
        if outcome.deferred:
            request = replace(request, footprint=footprint | footprint_of(outcome, kinds))
            self._outcomes.apply_effects(outcome, caller, request)
            return
        self._outcomes.apply_effects(outcome, caller)
        result = as_sent(request, outcome, caller, unchanged=not (footprint or outcome.is_durable))
        if footprint and reports_failure(result):
            # An earlier step has committed, for example by taking gold, and this one fails. Unless it gives
            # the gold back, the caller must learn that repeating the call would take it again; see
            # `footprints`.
            is_partial = CALLED in footprint or not compensates(outcome, footprint, kinds)
            result = replace(result, is_partial=is_partial)
        self._router.send(request.continuation, result)

    def on_return(self, result: Return, failures: int = 0, error: ClientError | None = None) -> None:
        """Pass a result to its continuation. With `error`, its `then` fails without running."""
        oid = result.continuation
        continuation = self._objects.get(oid, Continuation)
        if continuation is None:
            if not result.is_parked:
                self.other_result.emit(result)
        elif (on_result := self._in_memory.pop(oid, None)) is not None:
            self._delete(oid, continuation)
            on_result(Result.of(result.value, error_of(result.error)), result)
        elif result.is_parked:
            # This is only a notice that a `then` further down is parked. The result follows after its retry.
            self._stall(oid, continuation, result.error)
        elif continuation.moving_id and continuation.then and continuation.origin not in self._store:
            self._follow(continuation, result)
        else:
            work = _Then(oid, self, continuation, result, failures)
            self._continue(work, error or self._router.quarantined)

    def _continue(self, work: _Then, error: ClientError | None) -> None:
        """Run a continuation's `then`, if it has one, and answer its question."""
        continuation = work.continuation
        caller = continuation.caller
        question = continuation.question
        then = continuation.then
        result = work.result = as_received(work.result, caller)
        if question is not None and question.continuation and has_committed(result):
            # This is a step within another call, whose later failure must count as partial; see `_answer`.
            question = replace(question, footprint=question.footprint | {CALLED})
        if caller.action:
            caller = replace(caller, depth=caller.depth + 1)  # after the call itself
        if then:
            given = Result.of(result.value, error_of(result.error))
            plugins = self._outcomes.dispatcher.plugins
            invocation = stored_call(
                plugins, policies.CALL, then, continuation.origin, caller, continuation.arguments, given
            )
            invocation.error = error or invocation.error
            outcome = self._executor.execute(invocation, work)
            if outcome is None:
                return  # the executor keeps it for a later attempt
        elif continuation.cancelled is not None:
            outcome = Outcome(error=error_of(continuation.cancelled))
            if continuation.dropped and question is None:
                lost = continuation.as_call(continuation.moving_id or continuation.origin)
                self._list_then(
                    replace(lost, method=continuation.dropped), Outcome(error=error_of(result.error))
                )
        else:
            outcome = Outcome(result=result.value, error=error_of(result.error))
        self._delete(work.key, continuation)
        if question is not None and question.has_key:
            self.keyed_result.emit(question, result, False)
        elif outcome.is_raised and has_taken_effect(result):
            self.list_late_refusal(continuation.as_call(continuation.origin), result.value, outcome)
        self._outcomes.apply(outcome, caller, question)

    def _follow(self, continuation: Continuation, result: Return) -> None:
        """Send a continuation after the object that has moved since it made the call."""
        self._delete(result.continuation, continuation)
        call = continuation.as_call(continuation.moving_id)
        self.moving.send_then(call, replace(result, awaited_by=continuation.then), continuation.question)

    def resume(self, body: int, then: CallObject, result: Return, question: PendingRequest | None) -> None:
        """Run a continuation that has caught up with its object. It is stored first, so it can be parked."""
        oid = self.wait(body, then.method, then.arguments, then.caller, question)
        self.on_return(replace(result, continuation=oid))

    def fail_restarted(
        self, body: int, then: CallObject, result: Result, error: ClientError, failures: int
    ) -> None:
        """Turn a `then` that has failed as a transaction back into a continuation, which can be parked."""
        question = PendingRequest.of_call(then.continuation, then.awaited_by) if then.continuation else None
        oid = self.wait(body, then.method, then.arguments, then.caller, question)
        self.on_return(Return(oid, result.value, Refusal.of(result.failure())), failures, error)

    def keep(self, continuation: Continuation, result: Return, failure: Failure) -> None:
        """Store a failed continuation with its result."""
        error = failure.error
        question = continuation.question
        failed = Parked(
            incident=error.incident,
            reason=error.reason,
            value=result.value,
            error=result.error,
            is_body=result.is_body,
            unchanged=result.unchanged,
            is_partial=result.is_partial,
            failure=failure,
        )
        stored = replace(continuation, parked=failed)
        # A retry follows shortly, so those who wait need not be told.
        if not failure.is_parked:
            self._objects.put(result.continuation, stored)
            return
        # The code tells a client that its request can still take effect.
        self._stall(result.continuation, stored, replace(error, code="parked"))
        if question is not None and question.has_key:
            self.keyed_result.emit(question, result, True)
            self._outcomes.apply(Outcome(error=error_of(error)), continuation.caller, question)

    def _stall(self, oid: int, continuation: Continuation, error: Refusal | None) -> None:
        """Store a continuation that depends on parked work, and send the error to the client.

        A calling `then` must not see the error, or it would refund what the retry delivers. An HTTP request
        with an idempotency key is kept too, so that the operator's retry completes the request and the
        sender's next attempt does not run it a second time.
        """
        question = continuation.question
        if question is not None and question.continuation:
            waiting = question.continuation
            self._router.send(waiting, Return(waiting, None, error, is_parked=True))
        elif question is not None and not question.has_key:
            continuation = replace(continuation, question=None)
            self._outcomes.apply(Outcome(error=error_of(error)), continuation.caller, question)
        self._objects.put(oid, continuation)

    def discard(self, oid: int) -> None:
        """Delete a parked continuation, because a retry of its HTTP request takes its place."""
        record = self._objects.get(oid, Continuation)
        if record is not None and record.parked is not None:
            self._delete(oid, record)


class _Then(Work):
    """A continuation with its result, as work that the executor can repeat. `key` is its ID."""

    KIND: ClassVar[str] = "then"
    calls: Calls
    continuation: Continuation
    result: Return
    count: int

    @property
    def failures(self) -> int:
        return self.count

    @property
    def size(self) -> int:
        return len(pack_record(replace(self.continuation, parked=None))) + len(pack_record(self.result))

    @property
    def is_awaited(self) -> bool:
        return self.continuation.question is not None

    def plain_arguments(self) -> Fields:
        if self.result.value is None:
            return self.continuation.arguments
        return {RESULT: self.result.value, **self.continuation.arguments}

    def restarted(self, call: Call) -> Call:
        if call.rerun is None:
            return call
        return replace(call, rerun=replace(call.rerun, is_late=has_taken_effect(self.result)))

    def operation(self) -> Return:
        return replace(self.result, awaited_by=self.continuation.then)

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        error = guarded(guard, key_of("then", format_oid(self.key)), self.continuation.then)
        self.calls.on_return(self.result, failures, error)

    def store(self, failure: Failure) -> None:
        self.calls.keep(self.continuation, self.result, failure)

    def abandon(self, error: Refusal) -> None:
        self.calls.cancel(self.key, error)

    def needs_operator(self, failure: Failure) -> bool:
        return not failure.count or super().needs_operator(failure)

    def describe(self, row: ParkedCall) -> ParkedCall:
        return replace(row, then=row.method)


def policy_of(call: CallObject) -> policies.Policy:
    """Return the policy of a call's method."""
    if is_client_call(call.method):
        return policies.DELAYED_REQUEST
    if call.runs_once:
        return policies.ONCE
    if call.is_visit:
        return policies.CALL
    if call.continuation or call.sensitive:  # sensitive arguments must not stay stored
        return policies.AWAITED_CALL
    return policies.STORED if call.mode is CallMode.HOOK else policies.CALL


def _missing(oid: int) -> Refusal:
    return Refusal("not_found", f"there is no object {format_oid(oid)}")
