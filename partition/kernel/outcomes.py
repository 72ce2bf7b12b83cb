"""Applies the outcomes of callbacks: changes, then the reply to the client, then effects."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from connserver.cluster.messages import Image
from connserver.protocol.ids import partition_of
from connserver.protocol.model import Value
from connserver.protocol.records import replace
from partition.callbacks.causes import new_payment
from partition.callbacks.dispatch import Dispatcher
from partition.callbacks.effects import SYSTEM_CALLER, Background, CallEffect, Caller, Outcome
from partition.callbacks.plugin_table import Method, PluginTable
from partition.features.sessions.replies import ReplySender
from partition.kernel.call_routing import CallRouter
from partition.kernel.loans import Loans
from partition.kernel.transients import Transients
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import CallObject, UserDeleted
from partition.messages.pending_requests import PendingRequest

E = TypeVar("E", bound=CallEffect)

EffectHandler = Callable[[E, Caller, PendingRequest | None], None]
"""Executes an effect. Arguments: the effect, its caller, and the request whose reply it may defer."""


class Outcomes:
    """Applies the results and effects of callbacks. Each effect type has exactly one handler per group."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        replies: ReplySender,
        transients: Transients,
        loans: Loans,
        router: CallRouter,
        turn: TurnBuilder,
    ) -> None:
        self.dispatcher = dispatcher
        self.replies = replies
        self.loans = loans
        self.image_listeners: dict[str, Callable[[Image], None]] = {}
        """By kind, what to call with each changed or deleted object."""
        self._router = router
        self._transients = transients
        self._turn = turn
        self._handlers: dict[type[Any], EffectHandler[Any]] = {}
        self._deleted: list[Callable[[int], None]] = []
        self._shared: Callable[[], None] = lambda: None
        self._entities: Callable[[], None] = lambda: None
        self._http: Callable[[Outcome, Caller, PendingRequest], None] = self.apply_effects
        self._call: Callable[[Outcome, Caller, PendingRequest], None] = self.apply_effects
        router.handle(UserDeleted, self._resume_on_delete)

    @property
    def plugins(self) -> PluginTable:
        """The plugins that the next call will use."""
        return self.dispatcher.plugins

    @property
    def now(self) -> float:
        """The current time of the group, in Unix seconds."""
        return self._turn.now

    def handle(self, effect: type[E], handler: EffectHandler[E]) -> None:
        """Register the handler for an effect type."""
        assert effect not in self._handlers, effect
        self._handlers[effect] = handler

    def on_deleted(self, listener: Callable[[int], None]) -> None:
        """Register a listener for the id of each object that a plugin or an operator deletes."""
        self._deleted.append(listener)

    def on_shared_change(self, listener: Callable[[], None]) -> None:
        """Register the listener for changes to objects that clients see."""
        self._shared = listener

    def on_entities_changed(self, listener: Callable[[], None]) -> None:
        """Register the listener for changes to entities. It runs after the effects, which it may move
        away.
        """
        self._entities = listener

    def on_http_outcome(self, handler: Callable[[Outcome, Caller, PendingRequest], None]) -> None:
        """Register the handler that replies to an HTTP request and then applies the outcome's effects."""
        self._http = handler

    def on_call_outcome(self, handler: Callable[[Outcome, Caller, PendingRequest], None]) -> None:
        """Register the handler that applies an outcome's effects and then replies to a `ctx.call`."""
        self._call = handler

    def apply(self, outcome: Outcome, caller: Caller, request: PendingRequest | None = None) -> None:
        """Apply an outcome. `request` is the request that caused it, if that has no reply yet."""
        self.apply_images(outcome)
        for payer in outcome.payers:
            self._notify_payment(payer)
        if request is None:
            self.apply_effects(outcome, caller)
            return
        writes = self._turn.writes
        if request.kept_s:
            # An HTTP request, which has no session to cache its reply.
            self._http(outcome, caller, request)
        elif request.continuation:
            self._call(outcome, caller, request)
        else:
            if outcome.deferred:
                # Work on a thread is lost in a crash, so the request must then be able to run again.
                waits = any(isinstance(each, Background) and each.runs_again for each in outcome.effects)
                self.replies.mark_pending(request, durable=not waits)
            else:
                fields = outcome.result if isinstance(outcome.result, dict) else {}
                self.replies.reply(request, fields, outcome.error, durable=outcome.is_durable)
            self.apply_effects(outcome, caller, request)
        if self._turn.writes != writes and outcome.partition in self._transients.unsaved:
            # The reply is stored, so the request will not run again after a crash.
            self._transients.save(outcome.partition)

    def _notify_payment(self, user: int) -> None:
        for method in self.plugins.hooks.get("on_payment", ()):
            action = new_payment(self.now, self.dispatcher.random, is_silent=True)
            caller = replace(SYSTEM_CALLER, action=action)
            self.run_hook(method, user, caller)

    def run_hook(self, method: Method, user: int, caller: Caller, **offered: Value) -> None:
        """Run a hook on a user object. It becomes a call if that is lent or in another group."""
        call = CallObject(user, self.plugins.call_name(method), offered, caller, 0, is_quiet=True)
        if not self._router.is_local(user):
            self._router.send(user, call)
        elif (outcome := self.dispatcher.hook(method, user, caller, self.now, offered)).waits_for:
            self.loans.wait(outcome.waits_for, call)
        else:
            self.apply(outcome, caller)

    def apply_images(self, outcome: Outcome) -> None:
        """Add the changed objects to the turn, and publish their shared fields.

        If anything of the outcome is durable, the transient fields of its partition are saved with it.
        """
        for image in outcome.images:
            self._turn.image(image)
            if image.kind in self.image_listeners:
                self.image_listeners[image.kind](image)
            if image.data is None:
                self._transients.forget(image.oid)
                for deleted in self._deleted:
                    deleted(image.oid)
        if outcome.images:
            # An operator's change has no `partition`.
            partition = outcome.partition if outcome.partition >= 0 else partition_of(outcome.images[0].oid)
            if partition in self._transients.unsaved:
                self._transients.save(partition)
        elif outcome.has_stored_cause or (outcome.effects and outcome.is_durable):
            self._transients.save(outcome.partition)
        if self.dispatcher.store.shared_changes:
            self._shared()
        if self.dispatcher.store.deleted_users:
            self._notify_deleted_users(outcome.caller, temporary=outcome.is_temporary_user)

    def _notify_deleted_users(self, cause: Caller | None, *, temporary: bool) -> None:
        """Run the `on_delete` handlers, so that plugins can remove their other data about deleted users.

        Their changes continue the action of `cause`, so that an erasure finds them in the history.
        """
        caller = replace(SYSTEM_CALLER, action=cause.action, depth=cause.depth) if cause else SYSTEM_CALLER
        names, self.dispatcher.store.deleted_users = self.dispatcher.store.deleted_users, []
        for name in names:
            for method in self.plugins.deletions:
                self._run_on_delete(method, UserDeleted(name, method.name, caller, temporary))

    def _run_on_delete(self, method: Method, deleted: UserDeleted) -> None:
        name, caller = deleted.name, deleted.caller
        outcome = self.dispatcher.about_user(method, name, self.now, caller, temporary=deleted.temporary)
        if outcome.waits_for:
            self.loans.wait(outcome.waits_for, deleted)
        else:
            self.apply(outcome, caller)

    def _resume_on_delete(self, deleted: UserDeleted) -> None:
        for method in self.plugins.deletions:
            if method.name == deleted.method and self._router.quarantined is None:
                self._run_on_delete(method, deleted)

    def save_transients(self, oid: int) -> None:
        """Save the transient fields of an object's partition with this turn."""
        self._transients.save(partition_of(oid))

    def apply_effects(self, outcome: Outcome, caller: Caller, request: PendingRequest | None = None) -> None:
        """Execute the effects that a callback has requested."""
        caller = outcome.caller or caller
        for effect in outcome.effects:
            self._handlers[type(effect)](effect, caller, request)
        if self.dispatcher.store.previous_images and self.dispatcher.causes is not None:
            self.dispatcher.causes.add(caller, "ctx.timer")
        if self.dispatcher.store.changed_entities or self.image_listeners:  # new tiles can move entities
            self._entities()
