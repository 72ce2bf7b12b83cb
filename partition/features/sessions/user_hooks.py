"""Runs the plugins' hooks for what happens to users, such as payments and deletions."""

from __future__ import annotations

from connserver.cluster.messages import Image
from connserver.errors import ClientError
from connserver.protocol.ids import named_id
from connserver.protocol.model import Value
from connserver.protocol.objects import Object
from connserver.protocol.records import replace
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.deletion_handlers import about_deleted_user, reads_last_fields
from partition.kernel.call_routing import CallRouter
from partition.kernel.calls import Calls
from partition.kernel.handlers.causes import new_payment
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.policies import COPYING_HOOK
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import CallMode, CallObject, UserDeleted
from partition.objects.schema.kinds import USER
from partition.objects.tracking.storing import store_new


class UserHooks:
    """A hook on a user object is a call, which runs at once if the user is in this group."""

    def __init__(self, outcomes: GroupOutcomes, calls: Calls, router: CallRouter) -> None:
        self._outcomes = outcomes
        self._dispatcher = outcomes.dispatcher
        self._calls = calls
        self._router = router
        router.handle(UserDeleted, self._resume_on_delete)
        outcomes.paid.connect(self._on_payment)
        outcomes.users_deleted.connect(self._on_users_deleted)

    def run(
        self, method: Method, user: int, caller: Caller, error: ClientError | None = None, **offered: Value
    ) -> None:
        """Run a hook with those `offered` arguments that it declares, or park it because of an `error`."""
        name = self._dispatcher.plugins.call_name(method)
        call = CallObject(
            target=user,
            method=name,
            arguments=offered,
            caller=caller,
            continuation=0,
        ).in_mode(CallMode.HOOK)
        if self._router.is_local(user):
            self._calls.run(call, user, error)
        else:
            self._router.send(user, call)

    def _on_payment(self, user: int) -> None:
        for method in self._dispatcher.plugins.hooks.get("on_payment", ()):
            action = new_payment(self._outcomes.now, self._dispatcher.random, is_silent=True)
            self.run(method, user, replace(SYSTEM_CALLER, action=action))

    def _on_users_deleted(self, outcome: Outcome) -> None:
        """Run the `on_delete` handlers, so that plugins can remove their other data about deleted users.

        Their changes continue the action of the deletion, so that an erasure finds them in the history.
        """
        cause = outcome.caller
        store = self._dispatcher.store
        caller = replace(SYSTEM_CALLER, action=cause.action, depth=cause.depth) if cause else SYSTEM_CALLER
        users, store.deleted_users = store.deleted_users, []
        for user, stored in users:
            for method in self._dispatcher.plugins.deletions:
                last = self._last_image(user, stored) if reads_last_fields(method) else None
                self._on_delete(
                    method,
                    UserDeleted(
                        name=user.named,
                        method=method.name,
                        caller=caller,
                        temporary=outcome.is_temporary_user,
                        last=last,
                    ),
                )

    def _last_image(self, user: Object, stored: Image) -> Image:
        """Include the changes of the handler that deleted the user, which may have paid out its gold."""
        try:
            return store_new(self._dispatcher.plugins.kind_of_user(), user).image
        except Exception:  # the fields of a deleted object were never checked, so they can hold anything
            return stored

    def _resume_on_delete(self, deleted: UserDeleted) -> None:
        methods = [method for method in self._dispatcher.plugins.deletions if method.name == deleted.method]
        if named_id(USER, deleted.name) in self._dispatcher.store:
            self._list_lost(deleted, "a new user has the same name")
        elif not methods:
            self._list_lost(deleted, "no plugin has this handler any more")
        else:
            for method in methods:
                self._on_delete(method, deleted, self._router.quarantined)

    def _list_lost(self, deleted: UserDeleted, reason: str) -> None:
        self._dispatcher.report(f"{deleted.method} will not run for a deleted user, because {reason}")
        user = named_id(USER, deleted.name)
        caller = replace(deleted.caller, user=user, name=deleted.name)
        lost = CallObject(target=user, method=deleted.method, arguments={}, caller=caller, continuation=0)
        self._outcomes.executor.list_lost(lost, reason)

    def _on_delete(self, method: Method, deleted: UserDeleted, error: ClientError | None = None) -> None:
        invocation = about_deleted_user(
            COPYING_HOOK, method, deleted.name, deleted.caller, deleted.last, temporary=deleted.temporary
        )
        invocation.error = error
        self._outcomes.run(invocation, deleted)
