"""Starts the background work of callbacks, and runs its `then` callback with the result."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from connserver.plugin.results import Result
from partition.callbacks.effects import Background, Caller
from partition.features.core import Core
from partition.features.sessions.people import People
from partition.messages.operations import Return
from partition.messages.pending_requests import PendingRequest


class BackgroundWork:
    """Handles the `Background` effect. `submit` runs a function on one of the worker's threads."""

    def __init__(self, core: Core, people: People, submit: Callable[[Background, Caller], None]) -> None:
        self._core = core
        self._people = people
        self._submit = submit
        core.outcomes.handle(Background, self._start)

    def _start(self, work: Background, caller: Caller, request: PendingRequest | None) -> None:
        if work.deferred and request is not None:
            held = 0 if work.runs_again else self._core.calls.hold(work.oid, caller, request)
            work = replace(work, question=request, held=held)
        if work.call is None:
            self._submit(work, caller)
        else:
            self._core.calls.send_from_memory(work.call, caller, partial(self.finish, work, caller))

    def finish(
        self, work: Background, caller: Caller, result: Result, returned: Return | None = None
    ) -> None:
        """Pass the result to the work's `then` callback or, if it has none, to the waiting request.

        `returned` is the message with that result, if the work was a call.
        """
        if work.held and not self._core.router.is_local(work.held):
            return  # a split has moved the request to another worker
        dispatcher = self._core.dispatcher
        if work.then:
            with self._people.request_from(work.address):
                outcome = dispatcher.internal(
                    work.then,
                    work.arguments,
                    me=work.oid,
                    caller=caller,
                    now=self._core.turn.now,
                    result=result,
                    runs_again=work.runs_again,
                    can_restart=False,  # its result and arguments cannot be stored
                )
        else:
            outcome = dispatcher.returned(work.function, result, caller)
        if outcome.waits_for:
            self._core.loans.retry(
                outcome.waits_for, object(), lambda _: self.finish(work, caller, result, returned)
            )
            return
        if work.held:
            self._core.calls.release(work.held)
        if returned is not None:
            self._core.calls.late_refusals.check(work.then, work.oid, returned, outcome)
        self._core.outcomes.apply(outcome, caller, work.question)
