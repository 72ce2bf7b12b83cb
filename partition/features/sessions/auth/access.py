"""Decides whether a client may call a method: by its roles, its rate limit and the plugins' guards."""

from __future__ import annotations

from functools import partial
from typing import Any

from msgspec.structs import replace

from connserver.errors import ClientError
from connserver.protocol.model import Message
from partition.context.checks import require_read_only
from partition.context.context import RunContext
from partition.features.dispatcher import GroupOutcomes
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.policies import CHECK, USER_METHOD
from partition.messages.callers import Caller


def call_user_method(
    outcomes: GroupOutcomes, name: str, fields: Message, caller: Caller, now: float
) -> Outcome:
    """Run a client's call on its user. `fields` are the message's, without `msg` and `id`."""
    method = outcomes.dispatcher.plugins.methods.get(name)
    if method is None:
        return Outcome(error=ClientError("unknown_method", f"there is no method {name}"))
    if method.rate_hz:
        # Wait for due timers before the rate limit counts the call, or its second attempt would count again.
        timers_due = outcomes.executor.hold_for_timers(caller.user)
        if timers_due:
            return Outcome(error=timers_due)
    if method.roles or method.rate_hz or method.guard:
        refusal = refusal_of(outcomes, method, caller, now)
        if refusal:
            return Outcome(error=refusal)
    return outcomes.executor.execute_now(Invocation(USER_METHOD, method, caller.user, caller, fields))


def refusal_of(outcomes: GroupOutcomes, method: Method, caller: Caller, now: float) -> ClientError | None:
    """Return why a client may not call a method now."""
    error = outcomes.dispatcher.refusal(method, caller, now)  # by its roles or its rate limit
    if error is not None:
        return error
    if method.guard:
        return veto_of(outcomes, method.guard, caller)
    return None


def veto_of(outcomes: GroupOutcomes, topic: str, caller: Caller) -> ClientError | None:
    """Run the guards of a topic on the caller's user object, and return the first objection."""
    for guard in outcomes.dispatcher.plugins.guards.get(topic, ()):
        read_only = replace(guard, function=partial(_run_read_only, guard))
        outcome = outcomes.executor.execute_now(Invocation(CHECK, read_only, caller.user, caller, {}))
        if (error := outcome.error) is not None:
            if outcome.failed and error.error == "bad_argument":
                outcomes.dispatcher.report(error.reason)
            return error
    return None


def _run_read_only(guard: Method, context: RunContext, *positional: Any, **keywords: Any) -> None:
    """Run a guard outside a handler, where nothing would apply its changes or effects."""
    guard.function(context, *positional, **keywords)
    reason = f"the guard {guard.name} must not change or send anything; do that in the guarded method"
    require_read_only(context, reason)
