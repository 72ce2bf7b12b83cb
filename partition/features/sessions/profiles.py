"""Builds user profiles from the `@plugin.profile` callbacks, and sends them to rooms."""

from __future__ import annotations

from connserver.limits import CLAIMS_BYTES
from connserver.protocol.ids import named_id
from connserver.protocol.model import Message, pack
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.session import Session, caller_of_session
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.sessions.user_hooks import UserHooks
from partition.kernel.call_routing import CallRouter
from partition.kernel.handlers import policies
from partition.kernel.handlers.effects import UpdateProfile
from partition.kernel.handlers.invocation import Invocation
from partition.messages.callers import Caller
from partition.messages.operations import ProfileChanged, ShowProfile


class Profiles:
    """The profiles of a group's users. Rooms store their own copies."""

    def __init__(
        self, sessions: SessionRegistry, outcomes: GroupOutcomes, router: CallRouter, hooks: UserHooks
    ) -> None:
        self._hooks = hooks
        self._sessions = sessions
        self._outcomes = outcomes
        self._router = router
        outcomes.handle(
            UpdateProfile,
            lambda effect, caller, request: router.send(effect.user, ProfileChanged(effect.user)),
        )
        router.handle(ProfileChanged, self._on_changed)

    def of(self, session: Session) -> Message:
        """The profile of a session's user. A callback that fails is an incident and adds nothing."""
        return self._collect(caller_of_session(session))

    def _collect(self, caller: Caller, policy: policies.Policy = policies.PROFILE) -> Message:
        profile: Message = {}
        for method in self._outcomes.plugins.profiles:
            invocation = Invocation(policy, method, caller.user, caller, {})
            outcome = self._outcomes.run(invocation, ProfileChanged(caller.user))
            if outcome is None:
                policy = policies.PROFILE  # one retry repeats all handlers
            elif isinstance(outcome.result, dict):
                profile |= outcome.result
        if len(pack(profile)) > CLAIMS_BYTES:
            self._outcomes.dispatcher.report(
                f"the profile of {caller.name} has more than {CLAIMS_BYTES} bytes"
            )
            return {}
        return profile

    def _on_changed(self, changed: ProfileChanged) -> None:
        if self._outcomes.executor.wait_if_lent(changed.user, changed):
            return
        kind_of = self._outcomes.plugins.room_kind
        for session in self._sessions.of_user(changed.user):
            rooms = sorted(room for room in session.rooms if kind_of(room).kind is not None)
            profile = self.of(session) if rooms else {}
            for room in rooms:
                self._router.send(named_id("room", room), ShowProfile(room, session.oid, profile))
        if self._outcomes.plugins.profile_changes:
            self._notify_plugins(changed.user)

    def _notify_plugins(self, user: int) -> None:
        """Run the `on_profile` handlers. The user need not be logged in, and may have been deleted."""
        dispatcher = self._outcomes.dispatcher
        sessions = self._sessions.of_user(user)
        name = dispatcher.user_name(user)
        if not name:
            return
        offline = Caller(user=user, session=0, name=name, roles=frozenset())
        caller = next(map(caller_of_session, sessions), offline)
        profile = self._collect(caller, policies.COPYING_HOOK)
        # A failed hook has stored a former profile, which it would write over this one.
        retries = self._outcomes.executor.retries
        hooks = self._outcomes.plugins.profile_changes
        for entry in retries.of_target(user):
            if any(entry.failure.method == method.name for method in hooks):
                retries.abandon(entry)
        for method in hooks:
            self._hooks.run(method, user, caller, profile=profile)
