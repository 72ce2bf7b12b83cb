"""Adds the outcome of a handler to the current turn: first its changes, then its reply, then its effects.

When an `Outcome` gets here, the handler's transaction has already changed the objects in memory. Its *images*
are their new stored forms. Its *effects* are what it has asked for through `ctx`, such as calls, timers and
events; features register a function for each type. A *deferred* outcome has no reply yet, because the handler
has returned the `Reply` of a call or a job. That effect takes over the request.

Invariants:

* Changes, reply and effects join the same turn, so a failover keeps all of them or none.
* Whenever something of an outcome is stored, the unsaved transient fields of its partition are stored with
  it. Otherwise a crash could keep a coin in a player's stored purse, and put it back on the room's transient
  board.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from connserver.cluster.messages import Image
from connserver.errors import ClientError
from connserver.protocol.ids import partition_of
from connserver.protocol.model import Message
from connserver.protocol.records import replace
from connserver.protocol.results import fields_for
from partition.kernel.executor import Again, Executor
from partition.kernel.handlers.ancestry import Descendants
from partition.kernel.handlers.causes import is_payment
from partition.kernel.handlers.effects import Background, CallEffect, Outcome
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.payments import Branches
from partition.kernel.handlers.room_order import with_room_order
from partition.kernel.signals import Signal
from partition.kernel.timers import Timers
from partition.kernel.transients import Transients
from partition.kernel.turn import TurnBuilder
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.pending_requests import PendingRequest, RequestSource, RequestType
from partition.objects.schema.kinds import USER

E = TypeVar("E", bound=CallEffect)

EffectHandler = Callable[[E, Caller, PendingRequest | None], None]
"""Executes an effect. Arguments: the effect, its caller, and the request whose reply it may defer."""


class Replies(Protocol):
    """Answers the requests of sessions; see `partition.features.sessions.replies`."""

    def mark_pending(self, request: PendingRequest | None, *, durable: bool = True) -> None: ...

    def reply(
        self, request: PendingRequest, fields: Message, error: ClientError | None = None, *, durable: bool
    ) -> None: ...

    def take_resent(self, request: PendingRequest) -> RequestSource | None: ...

    def received(self, request: PendingRequest) -> None: ...

    def keep(
        self, request: PendingRequest, body: bytes, *, is_sent: bool = False, later: bool = False
    ) -> None: ...

    def send(self, source: RequestSource, body: bytes) -> None: ...


class Outcomes:
    """Applies the results and effects of callbacks. Each effect type has exactly one handler per group."""

    def __init__(
        self, executor: Executor, replies: Replies, transients: Transients, timers: Timers, turn: TurnBuilder
    ) -> None:
        self.executor = executor
        self.dispatcher = executor.dispatcher
        self.replies = replies
        self._store = executor.dispatcher.store
        self.image_listeners: dict[str, Callable[[Image, Caller], None]] = {}
        """By kind, what to call with each changed or deleted object."""
        self.deleted: Signal[[int]] = Signal()
        """A plugin or an operator has deleted the object with this ID."""
        self.image_deleted: Signal[[Image]] = Signal()
        """Like `deleted`, with the empty image that names the object's kind."""
        self.users_deleted: Signal[[Outcome]] = Signal()
        """This outcome has filled `Store.deleted_users`."""
        self.user_changed: Signal[[Image, Caller]] = Signal()
        """A user object was deleted, or was changed by a caller other than its own user."""
        self.called_by_other: Signal[[int]] = Signal()
        """A call of another player, an operator or a webhook has run on this object, with an effect."""
        self.paid: Signal[[int]] = Signal()
        """A payment has reached this user."""
        self.object_paid: Signal[[int]] = Signal()
        """A step of a payment has changed the object that is stored under this ID, or could have."""
        self.shared_changed: Signal[[]] = Signal()
        """Objects that clients see have changed."""
        self.settling: Signal[[]] = Signal()
        """Objects that can move may have changed. It follows the effects, which they may take with them."""
        self.timers = timers
        self._transients = transients
        self._turn = turn
        self._handlers: dict[type[Any], EffectHandler[Any]] = {}
        self._repliers: dict[str, Callable[[Outcome, Caller, PendingRequest], None]] = {}

    @property
    def now(self) -> float:
        """The current time of the group, in Unix seconds."""
        return self._turn.now

    def handle(self, effect: type[E], handler: EffectHandler[E]) -> None:
        """Register the handler for an effect type."""
        assert effect not in self._handlers, effect
        self._handlers[effect] = handler

    def handle_reply(
        self, kind: RequestType, handler: Callable[[Outcome, Caller, PendingRequest], None]
    ) -> None:
        """Register the handler that answers one kind of request, and applies its effects."""
        assert kind not in self._repliers, kind
        self._repliers[kind] = handler

    def run(
        self, invocation: Invocation, again: Again, request: PendingRequest | None = None
    ) -> Outcome | None:
        """Like `Executor.execute`, and apply the outcome."""
        if (outcome := self.executor.execute(invocation, again)) is not None:
            self.apply(outcome, invocation.caller, request)
        return outcome

    def apply(self, outcome: Outcome, caller: Caller, request: PendingRequest | None = None) -> None:
        """Apply an outcome. `request` is the request that caused it, if that has no reply yet."""
        if outcome.images or outcome.effects or outcome.has_stored_cause or self._store.shared_changes:
            self.apply_images(outcome, caller)  # most inputs change only transient fields
        for body in outcome.paid_objects:
            self.object_paid.emit(body)
        for payer in outcome.payers:
            self.paid.emit(payer)
        if request is None:
            self.apply_effects(outcome, caller)
            return
        writes = self._turn.writes
        if (kind := request.kind) != "session":
            # A `ctx.call` or an HTTP request awaits this outcome. Its replier also applies the effects.
            self._repliers[kind](outcome, caller, request)
        else:
            if outcome.deferred:
                # Work on a thread is lost in a crash, so the request must then be able to run again.
                waits = any(isinstance(each, Background) and each.runs_again for each in outcome.effects)
                self.replies.mark_pending(request, durable=not waits)
            else:
                fields = fields_for(outcome.result) if isinstance(outcome.result, dict) else {}
                self.replies.reply(request, fields, outcome.error, durable=outcome.is_durable)
            self.apply_effects(outcome, caller, request)
        if self._turn.writes != writes and outcome.partition in self._transients.unsaved:
            # The reply is stored, so the request will not run again after a crash.
            self._transients.save(outcome.partition)

    def apply_images(self, outcome: Outcome, caller: Caller = SYSTEM_CALLER) -> None:
        """Add the changed objects to the turn, and publish their shared fields.

        If anything of the outcome is durable, the transient fields of its partition are saved with it.
        """
        for image in outcome.images:
            self._turn.image(image)
            if image.kind in self.image_listeners:
                self.image_listeners[image.kind](image, caller)
            is_own_change = image.oid == caller.user and image.data is not None
            if not is_own_change and image.kind in (USER, self.dispatcher.plugins.kinds.user):
                self.user_changed.emit(image, caller)
            if image.data is None:  # the object was deleted
                self._transients.forget(image.oid)
                self._discard_failed_work(image.oid)  # first, so that failed timers are listed
                if not outcome.keeps_timers:
                    self.timers.take(image.oid)
                self.image_deleted.emit(image)
                self.deleted.emit(image.oid)
        if outcome.images:
            if outcome.caller is not None and is_payment(outcome.caller.action):
                for image in outcome.images:
                    self.object_paid.emit(image.oid)
            # An operator's change has no `partition`.
            partition = outcome.partition if outcome.partition >= 0 else partition_of(outcome.images[0].oid)
            if partition in self._transients.unsaved:
                self._transients.save(partition)
        elif outcome.has_stored_cause or (outcome.effects and outcome.is_durable):
            # For example, a timer has changed only transient fields. The log records that it has fired, so
            # nothing would repeat those changes after a crash.
            self._transients.save(outcome.partition)
        if self._store.shared_changes:
            for listener in self.shared_changed.listeners:
                listener()
        if self._store.deleted_users:
            self.users_deleted.emit(outcome)

    def _discard_failed_work(self, body: int) -> None:
        """Discard the failed work on a deleted object.

        Work is indexed by the object's public ID. An entity away from its home has a body with another ID, so
        the public one is taken from the failure of one of its timers.
        """
        if entries := self.executor.retries.entries:
            timers = [entries[timer.oid] for timer in self.timers.of_objects({body}) if timer.oid in entries]
            self.executor.object_deleted(timers[0].failure.target if timers else body)

    def save_transients(self, oid: int) -> None:
        """Save the transient fields of an object's partition with this turn."""
        self._transients.save(partition_of(oid))

    def apply_effects(self, outcome: Outcome, caller: Caller, request: PendingRequest | None = None) -> None:
        """Execute the effects that a callback has requested."""
        caller = outcome.caller or caller
        descendants = Descendants(outcome.ancestry) if outcome.ancestry else None
        branches = None if caller.payment is None else Branches(caller.payment)
        effects = outcome.effects
        if effects and len(effects) > 1:
            effects = with_room_order(effects)
        for effect in effects:
            if descendants is not None:
                caller = replace(caller, ancestry=descendants.of_effect(effect))
            if branches is not None:
                caller = replace(caller, payment=branches.payment_of(effect))
            self._handlers[type(effect)](effect, caller, request)
        # The effects have set or cancelled timers. The history records those changes too, with their cause.
        if self._store.previous_images and self.dispatcher.causes is not None:
            self.dispatcher.causes.add(caller, "ctx.timer")
        if self._store.changed_entities or self.image_listeners:  # new tiles can move entities
            for listener in self.settling.listeners:
                listener()
