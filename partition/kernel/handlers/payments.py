"""Finds the users that a step of a payment has reached, for their `on_payment` handlers."""

from __future__ import annotations

from collections.abc import Iterable
from uuid import UUID

from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.objects import Object
from partition.kernel.handlers.causes import is_silent
from partition.kernel.handlers.effects import Outcome, RecordFact
from partition.kernel.handlers.http_results import is_error_response
from partition.messages.callers import Caller
from partition.objects.schema.kinds import USER


def mark_payment(outcome: Outcome, caller: Caller, handler: str, targets: Iterable[Object]) -> None:
    """Pass a payment's ID on to the effects, and name the payer once the payment has reached a user."""
    outcome.caller = caller
    if is_silent(caller.action) or not _delivers(outcome):
        return
    for target in targets:
        is_user = target.oid == named_id(USER, target.named)
        if is_user:
            outcome.payers += (target.oid,)
            _record_unrepeatable(outcome, caller, handler, target)


def _record_unrepeatable(outcome: Outcome, caller: Caller, handler: str, payer: Object) -> None:
    """Let a restore at least list a client's payment, if the game does not say how to repeat it."""
    has_changed = bool(outcome.images or outcome.edits)
    is_recorded = any(isinstance(effect, RecordFact) for effect in outcome.effects)
    if caller.user and has_changed and not is_recorded:
        fact = RecordFact(
            type="payment",
            key=str(UUID(bytes=caller.action)),
            partition=partition_of(payer.oid),
            target=payer.oid,
            name=payer.named,
            source=handler,
        )
        outcome.effects.append(fact)


def _delivers(outcome: Outcome) -> bool:
    """Whether a step of a payment has accepted it. A step that waits for a verification has not."""
    if outcome.error is not None or is_error_response(outcome.result):
        return False
    awaited = [effect for effect in outcome.effects if getattr(effect, "deferred", False)]
    if not awaited:
        return True
    if any(getattr(effect, "then", "") for effect in awaited):
        return False  # the `then` can still refuse, for example after a check of the receipt
    # It returns the Reply of other work. Without changes of its own, it has only passed the payment on.
    return bool(outcome.images or outcome.edits)
