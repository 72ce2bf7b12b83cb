"""Starts the background work of callbacks, and runs its `then` callback with the result."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import ClassVar, Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from connserver.errors import ClientError
from connserver.plugin.results import Result
from connserver.protocol.ids import format_oid
from connserver.protocol.model import Message, pack
from partition.features.core import Core
from partition.features.sessions.people import People
from partition.kernel.calls import INTERRUPTED, Continuation, Parked
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.footprints import has_taken_effect
from partition.kernel.handlers import policies
from partition.kernel.handlers.arguments import REFUSAL_OK
from partition.kernel.handlers.effects import Background, Outcome
from partition.kernel.handlers.invocation import stored_call
from partition.kernel.waiting.work import Failure, Work
from partition.messages.callers import Caller
from partition.messages.operations import CallObject, Refusal, Return, error_of
from partition.messages.pending_requests import PendingRequest

RESULT_LOST: Final = (
    "its job has ended, but a restart has lost the result; `parked retry` passes it the error `interrupted`"
)


class _Origin:
    """Tells an object from a successor with the same ID, for as long as work refers to it."""


class BackgroundWork:
    """Handles the `Background` effect. `submit` runs a function on one of the worker's threads."""

    def __init__(self, core: Core, people: People, submit: Callable[[Background, Caller], None]) -> None:
        self._core = core
        self._people = people
        self._submit = submit
        self._awaited: dict[int, Background] = {}
        """The work whose `then` has yet to run, by the identity of its arguments."""
        self._origins = WeakValueDictionary[int, _Origin]()
        core.outcomes.handle(Background, self._start)
        core.outcomes.deleted.connect(self._object_deleted)

    def _object_deleted(self, oid: int) -> None:
        self._origins.pop(oid, None)

    def _start(self, work: Background, caller: Caller, request: PendingRequest | None) -> None:
        if work.deferred:
            work = replace(work, question=request)
        if work.then and work.oid in self._core.dispatcher.store:
            work = replace(work, origin=self._origins.setdefault(work.oid, _Origin()))
            self._awaited[id(work.arguments)] = work
        is_awaited = work.origin is not None or work.question is not None
        if is_awaited and not work.runs_again:
            work = replace(work, held=self._hold(work, caller))
        if work.call is None:
            self._submit(work, caller)
        else:
            self._core.calls.send_from_memory(work.call, caller, partial(self.finish, work, caller))

    def only_in_memory(self) -> Iterator[Background]:
        """Yield the work whose `then` has yet to run, and is not stored."""
        for work in self._awaited.values():
            held = self._core.objects.get(work.held, Continuation) if work.held else None
            if held is None or not held.then:
                yield work

    def _hold(self, work: Background, caller: Caller) -> int:
        """Store what the next primary needs to end the work, if this one crashes."""
        question = work.question
        held = Continuation(origin=work.oid, then="", arguments={}, caller=caller, question=question)
        then = self._core.dispatcher.plugins.called(work.then) if work.origin is not None else None
        if then is None:
            return self._core.calls.hold(held)
        arguments = {name: value for name, value in work.arguments.items() if then.signature.takes(name)}
        # Returning the `Reply` is how games check a password, so all arguments then count as sensitive.
        is_storable = not any(work.deferred or name in work.sensitive for name in arguments)
        if is_storable:
            held = replace(held, then=work.then, arguments=_with_options(work, arguments))
        elif question is None:
            held = replace(held, dropped=work.then)
        elif work.is_later_step and not question.awaited_by and not then.is_built_in:
            # An earlier step may have taken gold, which only a `then` could give back.
            held = replace(held, dropped=work.then)
        return self._core.calls.hold(held)

    def finish(
        self, work: Background, caller: Caller, result: Result, returned: Return | None = None
    ) -> None:
        """Pass the result to the work's `then` callback or, if it has none, to the waiting request.

        `returned` is the message with that result, if the work was a call.
        """
        self.run_then(_Finished(work.held or object(), self, work, caller, result, returned))

    def run_then(self, finished: _Finished) -> None:
        """Make an attempt at the `then` of finished work."""
        core = self._core
        work = finished.work
        caller = finished.caller
        result = finished.result
        self._awaited.pop(id(work.arguments), None)
        if work.held and not core.router.is_local(work.held):
            return  # a split has moved the request to another worker
        outcome: Outcome | None
        if finished.error is not None:
            outcome = Outcome(error=error_of(finished.error))
        elif not work.then:
            outcome = core.dispatcher.returned(work.function, result, caller)
            if work.question is None:
                self._list_refusal(work, caller, outcome)
        elif work.origin is None or self._origins.get(work.oid) is not work.origin:
            outcome = Outcome(error=ClientError("not_found", f"there is no object {format_oid(work.oid)}"))
        else:
            arguments = _with_options(work, work.arguments)
            invocation = stored_call(
                core.dispatcher.plugins, _policy_of(work), work.then, work.oid, caller, arguments, result
            )
            with self._people.request_from(work.address):
                outcome = core.executor.execute(invocation, finished)
        if outcome is None:
            self._awaited[id(work.arguments)] = work
            return
        if work.held:
            core.calls.release(work.held)
        if work.call is not None and finished.returned is not None and has_taken_effect(finished.returned):
            then = CallObject(
                target=work.oid,
                method=work.then,
                arguments=work.arguments,
                caller=caller,
                continuation=0,
                sensitive=tuple(work.call.sensitive),
            )
            core.calls.list_late_refusal(then, result.value, outcome)
        core.outcomes.apply(outcome, caller, work.question)

    def _list_refusal(self, work: Background, caller: Caller, outcome: Outcome) -> None:
        arguments = _with_options(work, {})  # its own must not be stored
        lost = CallObject(
            target=work.oid, method=work.function, arguments=arguments, caller=caller, continuation=0
        )
        self._core.executor.list_refusal(lost, outcome, "job")

    def fail_soon(self, finished: _Finished, error: Refusal) -> None:
        """Answer with an error, once the outcome that is being applied is complete."""
        self._core.executor.soon(replace(finished, error=error))

    def park(self, finished: _Finished) -> None:
        """Leave a `then` to an operator if a crash loses its result. It would refund a job that has run."""
        objects = self._core.objects
        held = objects.get(finished.work.held, Continuation)
        if held is not None and held.then and held.parked is None:
            objects.put(
                finished.work.held, replace(held, parked=Parked(None, RESULT_LOST, error=INTERRUPTED))
            )


def _with_options(work: Background, arguments: Message) -> Message:
    return {**arguments, REFUSAL_OK: True} if work.refusal_ok else arguments


def _policy_of(work: Background) -> policies.Policy:
    if work.runs_again:
        return policies.RESENT_THEN
    return policies.THEN_IN_MEMORY if work.question is None else policies.AWAITED_THEN_IN_MEMORY


class _Finished(Work):
    KIND: ClassVar[str] = "then"
    background: BackgroundWork
    work: Background
    caller: Caller
    result: Result
    returned: Return | None
    error: Refusal | None = None

    @property
    def size(self) -> int:
        return len(pack({**self.work.arguments, "result": self.result.value}))

    @property
    def sensitive(self) -> tuple[str, ...]:
        call = self.work.call
        return tuple(self.work.arguments if call is None else call.sensitive)

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        self.background.run_then(self)

    def store(self, failure: Failure) -> None:
        if failure.is_parked:
            self.background.park(self)

    def abandon(self, error: Refusal) -> None:
        self.background.fail_soon(self, error)
