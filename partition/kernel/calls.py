"""Both sides of `ctx.call`: running the called method, and then the caller's `then` callback.

A *continuation* is a stored object that says what to do with the result. A called method answers
a `PendingRequest`, as a client's method does, so it can defer its reply in the same ways and to any depth.

Invariant: a continuation runs in the entry that deletes it. If it fails, it is parked for an operator, never
dropped, and the continuations that depend on its result keep waiting.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Final

import msgspec
from msgspec.structs import replace

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.cluster.feature_levels import FeatureLevel
from connserver.errors import ClientError
from connserver.plugin import Result
from connserver.plugin.http import Envelope
from connserver.protocol.ids import format_oid, partition_of
from connserver.telemetry.lines import scrub
from connserver.world import Entity
from partition.callbacks.effects import Call, Caller, Outcome
from partition.callbacks.http_results import is_body, is_error_response
from partition.callbacks.missing_objects import name_missing_object
from partition.callbacks.plugin_table import Method, is_client_call
from partition.features.http.progress import compensates, footprint_of, has_committed
from partition.kernel.call_routing import CallRouter
from partition.kernel.late_refusals import LateRefusals
from partition.kernel.outcomes import Outcomes
from partition.kernel.system_objects import Fields, StoredRecord, SystemObjects
from partition.messages.operations import CallObject, Refusal, Return, error_of
from partition.messages.pending_requests import PendingRequest
from partition.messages.world_operations import CallEntity

CALLED: Final = "called"
"""In the footprint of a call: the changes of a further call that it has awaited."""

INTERRUPTED: Final = Refusal(
    "refused", "a restart of the server has interrupted a background function; try again", "interrupted"
)
"""Not `unavailable`, which clients repeat by themselves, because earlier steps may have committed."""


class Parked(msgspec.Struct):
    """The result on which a continuation failed, and the reason."""

    incident: str | None
    reason: str = ""
    value: Any = None
    error: Refusal | None = None
    is_body: bool = False
    unchanged: bool = False


class Continuation(StoredRecord):
    """The stored callback that awaits a call's result. `parked` is set if it has failed.

    `entity` is the ID of the entity whose body `origin` is, or 0. For `is_held`, see `Calls.hold`.
    """

    KIND: ClassVar[str] = "cs.call"

    origin: int
    then: str
    arguments: Fields
    caller: Caller
    question: PendingRequest | None
    parked: Parked | None = None
    entity: int = 0
    is_held: bool = False


class Calls:
    """Sends calls, and executes incoming calls and results."""

    def __init__(self, objects: SystemObjects, router: CallRouter, outcomes: Outcomes) -> None:
        self.parked = 0
        """Number of parked continuations."""
        self._objects = objects
        self._router = router
        self._in_memory: dict[int, Callable[[Result, Return], None]] = {}
        self.late_refusals = LateRefusals(outcomes.dispatcher)
        self._outcomes = outcomes
        self.on_http_result: Callable[[PendingRequest, Return, bool], None] = lambda *_: None
        """Called before the outcome of a continuation is applied: (request, result, whether it is parked)."""
        self.forward: Callable[[CallObject], bool] = lambda call: False
        """Called for a missing target. Returns whether it has taken the call, because that is an entity."""
        self.on_other_result: Callable[[Return], None] = lambda result: None
        """Called with a result that is not addressed to a continuation."""
        self.begin_transaction: Callable[[Method, CallObject, Call, PendingRequest | None], None] = (
            lambda *_: None
        )
        """Takes a call whose method borrows objects."""
        self._store = outcomes.dispatcher.store
        router.handle(CallObject, self._on_call)
        router.handle(Return, self._on_return)
        outcomes.handle(Call, self.send)
        outcomes.on_call_outcome(self._answer)

    def load(self) -> None:
        """Count the parked continuations, and fail the requests that awaited the former worker's threads."""
        self.parked = 0
        for oid, record in list(self._objects.all(Continuation)):
            if record.parked:
                self.parked += 1
            elif record.is_held:
                # Later, because plugins have no time limit or crash guard while the group loads.
                self._router.send_later(oid, Return(oid, None, INTERRUPTED))

    def send(self, call: Call, caller: Caller, request: PendingRequest | None) -> None:
        """Send a call; if its result is needed, store a continuation first."""
        question = request if call.deferred else None
        if is_client_call(call.method):  # a transaction, which replies by itself
            self._send(call, caller, 0, question)
            return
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
        self._objects.put(oid, Continuation(origin, "", {}, caller, None))
        self._in_memory[oid] = on_result
        return oid

    def _send(
        self, call: Call, caller: Caller, continuation: int, question: PendingRequest | None = None
    ) -> None:
        sensitive = tuple(sorted(call.sensitive)) if call.sensitive else ()
        operation = CallObject(
            call.target, call.method, call.arguments, caller, continuation, call.named, sensitive
        )
        method = self._outcomes.plugins.called(call.method)
        if method is not None and (method.signature.borrows or call.rerun):
            self.begin_transaction(method, operation, call, question)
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
        oid = self._objects.allocate(partition_of(origin or (question.session if question else 0)))
        live = self._store.live(origin) if then and self._outcomes.plugins.worlds else None
        entity = live.oid if isinstance(live, Entity) else 0
        self._objects.put(oid, Continuation(origin, then, arguments, caller, question, entity=entity))
        return oid

    def hold(self, origin: int, caller: Caller, request: PendingRequest) -> int:
        """Store a request that awaits work in memory, and return the ID for `release`.

        Nothing of the work is stored. If it is lost, the next worker fails the request with INTERRUPTED.
        """
        oid = self._objects.allocate(partition_of(origin))
        self._objects.put(oid, Continuation(origin, "", {}, caller, request, is_held=True))
        return oid

    def release(self, oid: int) -> None:
        """Take a held request back to answer it."""
        self._objects.delete(oid, Continuation.KIND)

    def _on_call(self, call: CallObject) -> None:
        if call.target in self._store or not self.forward(call):
            self.run(call, call.target)

    def run(self, call: CallObject, me: int) -> None:
        """Run a call on the object `me`, which is its target or the target's body, and return the result."""
        outcome = Outcome(error=self._router.quarantined)
        if outcome.error is None:
            outcome = self._outcomes.dispatcher.internal(
                call.method, call.arguments, me=me, caller=call.caller, now=self._outcomes.now
            )
            name_missing_object(outcome, self._outcomes.dispatcher, call.target, call.named)
        if outcome.waits_for:
            self._outcomes.loans.wait(outcome.waits_for, call if me == call.target else CallEntity(call, me))
        else:
            self.finish(call, outcome)

    def finish(self, call: CallObject, outcome: Outcome, question: PendingRequest | None = None) -> None:
        """Apply the outcome of a call, and return its result to its continuation or to `question`."""
        request = PendingRequest.of_call(call.continuation) if call.continuation else question
        if outcome.deferred and self._outcomes.dispatcher.level < FeatureLevel.CLUSTER_TIME:
            outcome.deferred = False  # like the previous release, whose workers could not answer the request
        self._outcomes.apply(outcome, call.caller, request)
        if request is None and outcome.error is not None and not (self._router.quarantined or call.is_quiet):
            self._outcomes.dispatcher.report_unheard(call.method, call.target, call.caller, outcome.error)

    def _answer(self, outcome: Outcome, caller: Caller, request: PendingRequest) -> None:
        """Apply the effects of a step of a call, and return its result unless the step has deferred it."""
        footprint, kinds = request.footprint, self._outcomes.plugins.kinds
        if outcome.deferred:
            request = replace(request, footprint=footprint | footprint_of(outcome, kinds))
            self._outcomes.apply_effects(outcome, caller, request)
            return
        self._outcomes.apply_effects(outcome, caller)
        fails_late = bool(footprint) and (outcome.error is not None or is_error_response(outcome.result))
        result = Return(
            request.continuation,
            outcome.result,
            Refusal.of(outcome.error),
            is_body=caller.http and is_body(outcome.result),
            unchanged=not (footprint or outcome.is_durable),
            is_partial=fails_late and (CALLED in footprint or not compensates(outcome, footprint, kinds)),
        )
        self._router.send(request.continuation, result)

    def _on_return(self, result: Return) -> None:
        continuation = self._objects.get(result.continuation, Continuation)
        if continuation is None:
            if not result.is_parked:
                self.on_other_result(result)
            return
        if (on_result := self._in_memory.pop(result.continuation, None)) is not None:
            self._objects.delete(result.continuation, Continuation.KIND)
            on_result(Result.of(result.value, error_of(result.error)), result)
            return
        if result.is_parked:
            self._stall(result.continuation, continuation, result.error)
            return
        if continuation.entity and continuation.origin not in self._store:
            self._follow_entity(continuation, result)
            return
        error, quarantined = error_of(result.error), self._router.quarantined
        caller, question, value = continuation.caller, continuation.question, result.value
        if caller.http and isinstance(value, dict) and not result.is_body:
            value = Envelope(value)
        result = replace(result, value=value) if caller.http else result
        if question is not None and question.continuation and has_committed(result):
            question = replace(question, footprint=question.footprint | {CALLED})
        if caller.action:
            caller = replace(caller, depth=caller.depth + 1)  # after the call itself
        if not continuation.then:
            outcome = Outcome(result=value, error=error)
        elif quarantined is not None:
            outcome = Outcome(error=quarantined)
        else:
            outcome = self._outcomes.dispatcher.internal(
                continuation.then,
                continuation.arguments,
                me=continuation.origin,
                caller=caller,
                now=self._outcomes.now,
                result=Result.of(value, error),
            )
        if outcome.waits_for:
            self._outcomes.loans.wait(outcome.waits_for, result)
            return
        failure = outcome.error if outcome.failed or quarantined is not None else None
        if failure is not None:
            self._park(replace(continuation, question=question), result, failure)
        else:
            self._objects.delete(result.continuation, Continuation.KIND)
        if question is not None and question.has_key:
            self.on_http_result(question, result, failure is not None)
        elif failure is not None:
            question = None  # `_park` has dealt with it
        else:
            self.late_refusals.check(continuation.then, continuation.origin, result, outcome)
        self._outcomes.apply(outcome, caller, question)

    def _follow_entity(self, continuation: Continuation, result: Return) -> None:
        """Send a continuation after the entity that has left its zone since it made the call."""
        self._objects.delete(result.continuation, Continuation.KIND)
        call = CallObject(
            continuation.entity, continuation.then, continuation.arguments, continuation.caller, 0
        )
        self._router.send(call.target, CallEntity(call, result=result, question=continuation.question))

    def resume(self, body: int, then: CallObject, result: Return, question: PendingRequest | None) -> None:
        """Run a continuation that has caught up with its entity. It is stored first, so that it can be
        parked.
        """
        oid = self.wait(body, then.method, then.arguments, then.caller, question)
        self._on_return(replace(result, continuation=oid))

    def park_rerun(self, body: int, then: CallObject, result: Result, error: ClientError) -> None:
        """Park a continuation that has failed after it had become a transaction."""
        question = PendingRequest.of_call(then.continuation) if then.continuation else None
        oid = self.wait(body, then.method, then.arguments, then.caller, question)
        continuation = self._objects.get(oid, Continuation)
        assert continuation is not None
        self._park(continuation, Return(oid, result.value, Refusal.of(result.failure())), error)

    def _park(self, continuation: Continuation, result: Return, error: ClientError) -> None:
        """Store a failed continuation with its result and incident, so that an operator can retry it."""
        self.parked += 1
        parked = Parked(
            error.incident, scrub(error.reason), result.value, result.error, result.is_body, result.unchanged
        )
        self._stall(result.continuation, replace(continuation, parked=parked), Refusal.of(error))

    def _stall(self, oid: int, continuation: Continuation, error: Refusal | None) -> None:
        """Store a continuation that depends on an operator's retry, and send the error to the client.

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
            self.parked -= 1
            self._objects.delete(oid, Continuation.KIND)

    def retry(self, oid: int) -> None:
        """Run a parked continuation again. Raises ValueError if there is none with this id."""
        record = self._objects.get(oid, Continuation)
        if record is None or record.parked is None:
            raise ValueError(f"no parked call has the id {format_oid(oid)}")
        self.parked -= 1
        parked = record.parked
        self._on_return(Return(oid, parked.value, parked.error, parked.is_body, parked.unchanged))

    def describe_parked(self) -> list[ParkedCall]:
        """The parked continuations for an operator, in the order of ids."""
        return [
            ParkedCall(
                call=format_oid(oid),
                object=format_oid(record.origin),
                then=record.then,
                user=record.caller.name,
                incident=record.parked.incident or "",
                reason=record.parked.reason,
                job="",
                job_id="",
            )
            for oid, record in self._objects.all(Continuation)
            if record.parked is not None
        ]
