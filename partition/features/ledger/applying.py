"""Applies pending entries: those of a restore, and the failed ones that an operator retries or assigns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from connserver.errors import ClientError
from connserver.protocol.ids import format_oid, named_id, partition_of
from connserver.protocol.records import replace
from partition.features.core import Core
from partition.features.ledger.entries import IN_EFFECT_STATES, OWED_STATES, Details, Entry, slot_of_fact
from partition.features.ledger.reviewing import replay_of
from partition.kernel.crash_guard import CrashGuard, guarded
from partition.kernel.executor import NOT_RUN, RequestMustWait
from partition.kernel.handlers import policies
from partition.kernel.handlers.arguments import Signature
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.invocation import Invocation, stored_call
from partition.kernel.handlers.missing_objects import name_missing_object
from partition.kernel.suspects import key_of
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import Refusal, Return
from partition.messages.payments import Delivery, Payment, Step
from partition.messages.pending_requests import PendingRequest
from partition.objects.schema.kinds import USER
lazy from partition.features.http.webhook_replays import WebhookReplays
lazy from partition.features.sessions.services import SessionServices

MAX_TIMEOUTS: Final = 3
MAX_DECISION_TIMEOUTS: Final = 100
"""A listed payment can wait for an operator, but a listed password change lets a thief in."""
KICK: Final = "kick"
"""The reference of a stored entry that records a kick. A restore revokes all sessions anyway."""
NO_DETAILS: Final = (
    "its request has expired, was erased or was never recorded; have its provider resend it, or else credit "
    "or refund it by hand"
)
AMBIGUOUS: Final = (
    "its ctx.record has not said which object it is about; give a payment to its buyer with "
    "`cs-cluster ledger assign`, and repeat anything else by hand"
)


class Applying:
    """An entry that has to wait stays pending, and `start` is called again."""

    def __init__(self, core: Core, sessions: SessionServices, webhooks: WebhookReplays) -> None:
        self._core = core
        self._ledger = core.ledger
        self._sessions = sessions
        self._webhooks = webhooks
        self._timeouts: Counter[int] = Counter()
        core.ledger.retried.connect(self.start)
        core.calls.other_result.connect(self._on_result)

    def start_pending(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Try the pending entries in order."""
        for oid in list(self._ledger.pending):
            self.start(oid, guard)
            if not has_time_left():
                return

    def start(self, oid: int, guard: CrashGuard) -> None:
        """Begin to apply an entry, if it is pending."""
        entry = self._ledger.get(oid)
        if entry is None or entry.state != "pending":
            return
        try:
            if error := guarded(guard, key_of("ledger", format_oid(oid)), entry.source):
                raise error
            self._apply(oid, entry, entry.details())
        except RequestMustWait:
            pass  # it stays pending
        except ClientError as error:
            self._ledger.fail(oid, entry, Refusal.of(error) or NOT_RUN)
        self._core.router.deliver_local()  # while the crash guard still has its key
        guard.enter(0)
        self._core.turn.end_if_large()

    def _apply(self, oid: int, entry: Entry, details: Details) -> None:
        if entry.type == "erasure":
            self._erase(oid, entry)
            return
        if self._sessions.erasures.is_erasing(entry.target):
            return  # the entry is about the next player with this name
        if entry.is_ambiguous and entry.slot(oid) not in self._ledger.waived:
            raise ClientError("conflict", AMBIGUOUS)
        if entry.packed and (entry.is_repeated or entry.players):
            self._create_buyers(entry)
        if details.webhook is not None:
            self._webhooks.replay(oid, entry, details.webhook, lambda run: self._attempt(oid, entry, run))
        elif details.method:
            self._call(oid, entry, details)
        elif entry.type == "role":
            self._sessions.roles.replace(entry.name, frozenset(details.arguments.get("roles", ())))
            self._ledger.succeed(oid, entry)
        elif entry.type == "access" and entry.reference == KICK:
            self._ledger.succeed(oid, entry)
        else:
            raise ClientError("not_found", NO_DETAILS)

    def _erase(self, oid: int, entry: Entry) -> None:
        """Repeat an erasure. Its entry stays running until `Blanking.end_erasure`."""
        self._ledger.put(oid, replace(entry, state="running"))
        if name := self._core.dispatcher.user_name(entry.target):
            self._sessions.erasures.begin(name, source="restore")
        elif not self._sessions.erasures.is_erasing(entry.target):
            # Roles and failed payments can exist without a user object.
            self._sessions.roles.forget(entry.target)
            self._core.blanking.blank_user(entry.target)
            self._core.blanking.end_erasure(entry.target)

    def _call(self, oid: int, entry: Entry, details: Details) -> None:
        """Apply an entry by its internal method. `_on_result` ends the entry."""
        core = self._core
        if entry.is_about_user and not entry.is_payment:
            has_user = self._prepare_user(entry)
            if not has_user:
                self._ledger.succeed(oid, entry)
                return
        caller = SYSTEM_CALLER
        if entry.is_payment:
            payment = Payment(stage="callback", slot=entry.slot(oid), seed=entry.seed)
            caller = replace(caller, payment=replay_of(payment, entry))
        invocation = stored_call(
            core.plugins, policies.COMMAND, details.method, entry.target, caller, details.arguments
        )
        if invocation.error is None:
            _refuse_unknown_arguments(invocation.method.signature, details)
        if invocation.method.create:
            invocation.named = entry.name
        if not entry.target:  # see `checked_fact`
            invocation = replace(invocation, me=None, positional=[None], partition=partition_of(oid))
        outcome = self._attempt(oid, entry, invocation)
        if outcome is None:
            return  # it stays pending
        name_missing_object(outcome, core.dispatcher, entry.target, entry.name)
        self._ledger.put(oid, replace(entry, state="running"))
        core.outcomes.apply(outcome, SYSTEM_CALLER, PendingRequest.of_call(oid))

    def _create_buyers(self, payment: Entry) -> None:
        """Create those who have joined after the restored moment, ahead of the payment's calls to them."""
        if payment.is_about_user:
            self._sessions.user_creation.create(payment.name)
        for name in sorted(payment.players):
            self._sessions.user_creation.request(name)

    def _prepare_user(self, decision: Entry) -> bool:
        """Create a decision's user if necessary. Returns False if the game has deleted that user."""
        core = self._core
        if decision.type in ("access", "ban") and not self._ledger.is_replaying:
            self._sessions.terminator.kick(decision.target)  # who could log in while the entry was listed
        if decision.target in core.store:
            return True
        if decision.expires:  # `Blanking` sets this when the user is deleted
            return False
        # Otherwise a player who joined and was banned after the backup could log in again.
        core.outcomes.apply(core.dispatcher.open_user(decision.target, decision.name), SYSTEM_CALLER)
        return True

    def _attempt(self, oid: int, entry: Entry, invocation: Invocation) -> Outcome | None:
        """Run an entry's handler. Returns None if it had no effect, and another attempt may succeed."""
        outcome = self._core.executor.execute_now(invocation)
        if outcome.is_skipped:
            return None
        # A machine is busy while it starts, so one timeout says little about the handler.
        is_timeout = outcome.failed and outcome.error is not None and outcome.error.error == "timeout"
        limit = MAX_TIMEOUTS if entry.is_payment else MAX_DECISION_TIMEOUTS
        if is_timeout and self._timeouts[oid] < limit:
            self._timeouts[oid] += 1
            return None
        del self._timeouts[oid]
        return outcome

    def _on_result(self, result: Return) -> None:
        entry = self._ledger.get(result.continuation)
        if entry is None or entry.state != "running":
            return
        if result.error is None:
            if entry.is_repeated:  # no step has taken the first one's place, as for a purchase that is void
                entry = replace(entry, owed=())
            self._ledger.succeed(result.continuation, entry)
        else:
            self._ledger.fail(result.continuation, entry, result.error)

    def assign(self, oid: int, name: str) -> Entry:
        """Give a payment that has not been applied to a user, and return its entry. Raises ValueError."""
        entry = self._ledger.get(oid)
        if entry is None or not entry.is_payment:
            raise ValueError(f"{format_oid(oid)} is no payment; see `cs-cluster ledger list`")
        if entry.owed and entry.state in IN_EFFECT_STATES:
            raise ValueError("a part of this payment has been delivered; see `cs-cluster parked list`")
        if entry.state not in OWED_STATES:
            raise ValueError(f"this payment is {entry.state}, so it cannot be given to anybody again")
        if not entry.packed:
            raise ValueError(NO_DETAILS)
        user = named_id(USER, name)
        successor = replace(entry, target=user, name=name, state="pending", is_unproven=False)
        if entry.steps is not None:
            steps = tuple(_step_for(name, step, entry) for step in entry.steps)
            successor = replace(successor, steps=steps)
        successor = replace(successor, is_ambiguous=False, remainder="awaited")
        if (webhook := entry.details().webhook) is not None:
            slot = self._webhooks.slot_for_user(oid, entry, webhook, user)
        elif entry.is_about_user:
            slot = slot_of_fact(partition_of(user), user, entry.type, entry.reference)
        else:
            raise ValueError("this payment is not for a player; use `cs-cluster parked retry`")
        if slot.key == entry.key:
            self._ledger.put(oid, successor)
        else:
            self._ledger.move(oid, entry, slot, successor, is_assigned=True)
        return successor


def _step_for(name: str, step: Step, payment: Entry) -> Step:
    """Return what a step has to deliver once its payment is assigned to another player."""
    deliveries: list[Delivery] = []
    for delivery in step.deliveries:
        if payment.is_ambiguous:  # the record has the changes of all who might be the buyer
            if delivery.name in ("", name):
                deliveries.append(delivery)
        elif delivery.is_player and delivery.name == payment.name:
            deliveries.append(replace(delivery, name=name))
        else:
            deliveries.append(delivery)
    return replace(step, deliveries=tuple(deliveries))


def _refuse_unknown_arguments(signature: Signature, details: Details) -> None:
    """A backup's code can precede the renaming of a parameter, and would use its default."""
    unknown = signature.translated(details.arguments).keys() - {each.name for each in signature.parameters}
    if unknown and not signature.rest:
        reason = f"{signature.label} has no parameter {min(unknown)}; deploy the code that has recorded this"
        raise ClientError("bad_argument", reason)
