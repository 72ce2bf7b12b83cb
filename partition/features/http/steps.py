"""Applies the steps of HTTP requests: replies, stores the answer, and resumes a request that has failed.

Invariants for a request with an idempotency key:

* Only a success is stored as its answer. A failure is an error, or a response with a status from 400 on.
* No committed step runs twice. After a failure, the next attempt continues at the call or `then` that failed.
  It starts over only if nothing was committed, or if the plugin has compensated (`progress`).
* A parked `then` runs either for the operator or for the next attempt, whichever comes first.

The progress is written in the same log entry as the step, so all this holds across a failover.
"""

from __future__ import annotations

from typing import Final

from connserver.protocol.ids import format_oid
from connserver.protocol.records import replace
from partition.features.core import Core
from partition.features.http.answers import HttpAnswers, StoredAnswer, slot_of_request
from partition.features.http.budgets import HttpBudgets
from partition.features.http.progress import Awaited, Progress
from partition.features.http.users import HttpUsers
from partition.features.http.webhooks import Webhooks, for_provider
from partition.kernel.footprints import IRREVERSIBLE, compensates, footprint_of, has_committed
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.http_results import error_of_response, is_error_response, reply_fields
from partition.kernel.handlers.payments import Branches
from partition.messages.callers import Caller
from partition.messages.operations import Return
from partition.messages.pending_requests import PendingRequest

NO_GATEWAY: Final = (0, 0, 0)
"""The source of a request that the ledger repeats."""


class HttpSteps:
    """Follows each HTTP request of a group from its handler to its answer."""

    def __init__(
        self, core: Core, answers: HttpAnswers, users: HttpUsers, budgets: HttpBudgets, webhooks: Webhooks
    ) -> None:
        self._core = core
        self._answers = answers
        self._users = users
        self._webhooks = webhooks
        self._budgets = budgets
        core.outcomes.handle_reply("http", self._apply)
        core.calls.keyed_result.connect(self._record_result)

    def withdraw(self, request: PendingRequest, caller: Caller) -> None:
        """Forget a request whose handler is blocked. It will be admitted again."""
        self._webhooks.forget(request)
        self._budgets.cancel(request)
        self._users.failed(caller, request, is_resumable=False)

    def resume(self, request: PendingRequest) -> bool:
        """Continue an earlier attempt that has failed; False if the request must run from the start."""
        core = self._core
        stored = self._stored(request)
        if stored is None or (progress := stored.progress) is None:
            return False
        core.calls.discard(progress.parked)
        if not progress.footprint:  # no step has committed anything
            self._answers.forget(request)
            return False
        self._answers.begin(request)
        self._answers.write(request, None, replace(progress, parked=0))
        self._webhooks.continues(request)
        awaited = progress.awaited
        caller = progress.caller
        if progress.result is None:  # the awaited call has failed, so repeat it
            core.outcomes.apply_effects(Outcome(effects=[awaited.effect()]), caller, request)
        else:  # the call has committed, so repeat only its `then`
            if caller.payment is not None:
                caller = replace(caller, payment=Branches(caller.payment).payment_of(awaited.effect()))
            oid = core.calls.wait(awaited.origin, awaited.then, awaited.arguments, caller, request)
            core.router.send(oid, replace(progress.result, continuation=oid))
        return True

    def _stored(self, request: PendingRequest) -> StoredAnswer | None:
        return self._answers.find(slot_of_request(request))

    def _record_result(self, request: PendingRequest, result: Return, is_parked: bool) -> None:
        stored = self._stored(request)
        if stored is None or (progress := stored.progress) is None:
            return
        progress = replace(progress, parked=result.continuation if is_parked else 0)
        if has_committed(result):
            footprint = progress.footprint | {format_oid(progress.awaited.target)}
            progress = replace(progress, footprint=footprint, result=result)
        self._answers.write(request, None, progress)

    def _apply(self, outcome: Outcome, caller: Caller, request: PendingRequest) -> None:
        stored = self._stored(request)
        if outcome.deferred:
            self._wait(outcome, caller, request, stored)
            self._core.outcomes.apply_effects(outcome, caller, request)
            return
        sent_error = outcome.error
        if sent_error is not None and not caller.user:
            sent_error = for_provider(sent_error)
        body = request.pack(reply_fields(outcome.result), sent_error)
        is_failure = outcome.error is not None or is_error_response(outcome.result)
        is_resumable = False
        is_in_ledger = False
        if is_failure:
            is_parked = bool(stored and stored.progress and stored.progress.parked)
            error = outcome.error or error_of_response(outcome.result)
            self._webhooks.failed(request, error, is_parked=is_parked)
        else:
            is_in_ledger = self._webhooks.succeeded(request, body)
        if request.has_key and is_failure:
            is_resumable = self._suspend(outcome, request, stored, body)
        elif is_in_ledger:  # which answers its duplicates from now on
            self._answers.forget(request)
        elif request.has_key or outcome.is_durable or stored is not None:
            self._answers.write(request, body)
        self._budgets.charge(request, self._core.turn.now)
        for source in self._answers.end(request):
            if source != NO_GATEWAY:
                self._core.reply_sender.send(source, body)
        self._core.outcomes.apply_effects(outcome, caller, request)
        if caller.user and is_failure:
            self._users.failed(caller, request, is_resumable=is_resumable)
        elif caller.user:
            self._users.succeeded(caller)

    def _wait(
        self, outcome: Outcome, caller: Caller, request: PendingRequest, stored: StoredAnswer | None
    ) -> None:
        self._answers.begin(request)
        awaited = Awaited.of(outcome)
        if awaited is None:
            return  # only steps that change nothing wait for a thread
        progress = None
        has_unknown_steps = stored is not None and stored.progress is None  # see `_suspend`
        if request.has_key and not has_unknown_steps:
            footprint = footprint_of(outcome, self._core.plugins.kinds)
            if stored is not None and stored.progress is not None:
                footprint |= stored.progress.footprint
            if awaited.job is not None:
                footprint |= {IRREVERSIBLE}  # even a failed job may have had its effect, so it keeps its ID
            progress = Progress(footprint, awaited, outcome.caller or caller)
        self._answers.write(request, None, progress)
        self._webhooks.continues(request)

    def _suspend(
        self, outcome: Outcome, request: PendingRequest, stored: StoredAnswer | None, body: bytes
    ) -> bool:
        """Prepare a failed request for its next attempt; returns whether that will resume it."""
        if stored is None:
            return False
        if (progress := stored.progress) is None:
            # It was stored without a record of its steps, so a retry might repeat one.
            self._answers.write(request, body)
            return False
        is_compensated = compensates(outcome, progress.footprint, self._core.plugins.kinds)
        if is_compensated or not (progress.footprint or progress.parked):
            self._answers.forget(request)
            return False
        self._answers.write(request, body, progress)
        return True
