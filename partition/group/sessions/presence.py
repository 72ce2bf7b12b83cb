"""Tells plugins when users come and go: the `on_…` callbacks of user objects and of rooms.

A session whose connection is gone is *lost* once that was told. This is stored, so a failover neither forgets
nor repeats it. The sessions of a crashed gateway are told in portions; one that has resumed before its turn
was never lost.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from connserver.plugin.declarations import Presence as Hook
from connserver.protocol.ids import format_oid
from partition.group.faults.crash_guard import CrashGuard, NoCrashGuard
from partition.group.faults.suspects import key_of
from partition.group.messaging.call_routing import CallRouter
from partition.group.outcomes import Outcomes
from partition.group.sessions.memberships import Memberships
from partition.group.sessions.session import Session, caller_of_session
from partition.group.sessions.session_registry import SessionRegistry
from partition.group.turn import CLEANUP_BYTES_PER_TICK, TurnBuilder

NO_GUARD = NoCrashGuard()

NOTIFY_BYTES_PER_TICK = CLEANUP_BYTES_PER_TICK // 4
"""What one tick may add to an entry by telling who is lost: some hundred callbacks run for that."""


class Presence:
    """Runs the callbacks."""

    def __init__(
        self,
        sessions: SessionRegistry,
        memberships: Memberships,
        outcomes: Outcomes,
        router: CallRouter,
        turn: TurnBuilder,
    ) -> None:
        self._sessions = sessions
        self._memberships = memberships
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        self._unnotified: dict[int, None] = {}
        """Sessions without a connection that are not lost yet."""

    def load(self) -> None:
        """Continue after a failover."""
        self._unnotified = {
            session.oid: None
            for session in self._sessions.all()
            if session.binding is None and not session.bot and not session.lost
        }

    def tell(self, hook: Hook, session: Session, guard: CrashGuard = NO_GUARD) -> None:
        """Run the callbacks of all plugins for a hook, on the session's user."""
        self._sessions.leaving = session if hook == "on_leave" else None
        for method in self._outcomes.plugins.hooks.get(hook, ()):
            key = key_of(hook, format_oid(session.oid), method.name, method.plugin, method.version)
            if guard.allows(key, method.name, method.plugin, method.version):
                guard.enter(key)
                caller = caller_of_session(session)
                outcome = self._outcomes.dispatcher.hook(method, session.user, caller, self._turn.now)
                self._outcomes.apply(outcome, caller)
                if guard is not NO_GUARD:
                    self._router.deliver_local()  # while the crash guard still has its key
        self._sessions.leaving = None

    # --- connections ---

    def next_due(self) -> float:
        """When `tell_lost` is needed."""
        return 0.0 if self._unnotified else inf

    def queue_loss(self, session: Session) -> None:
        """One of many sessions has lost its connection: `tell_lost` tells it in one of the next ticks."""
        if self._concerns_plugins(session):
            self._unnotified[session.oid] = None
        else:
            self._sessions.set_lost(session, lost=True)

    def _concerns_plugins(self, session: Session) -> bool:
        return "on_lost" in self._outcomes.plugins.hooks or bool(
            self._memberships.rooms_tracking_presence(session)
        )

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Tell which sessions are lost, until the turn has grown enough."""
        max_size = self._turn.size + NOTIFY_BYTES_PER_TICK
        while self._unnotified and self._turn.size <= max_size:
            session = self._sessions.get(next(iter(self._unnotified)))
            self._unnotified.pop(next(iter(self._unnotified)))
            if session is not None and session.binding is None:
                key = key_of("loss of session", format_oid(session.oid))
                self._router.run_timed(guard, key, "loss of session", partial(self.lost, session, guard))

    def lost(self, session: Session, guard: CrashGuard = NO_GUARD) -> None:
        """The session has no connection any more."""
        self._unnotified.pop(session.oid, None)
        if session.lost:
            return
        self._sessions.set_lost(session, lost=True)
        self._memberships.lose_all(session)
        if not self._others_connected(session):
            self.tell("on_lost", session, guard)

    def back(self, session: Session, *, is_new: bool = False) -> None:
        """The session has a connection again, or is new: run `on_back` if the user was lost."""
        self._unnotified.pop(session.oid, None)
        others = [
            other for other in self._sessions.of_user(session.user) if other is not session and not other.bot
        ]
        was_lost = (session.lost or (is_new and bool(others))) and all(other.lost for other in others)
        if session.lost:
            self._sessions.set_lost(session, lost=False)
        if was_lost:
            self.tell("on_back", session)

    def ended(self, session: Session) -> None:
        """A session has ended. If the user's others are all lost, the user is."""
        self._unnotified.pop(session.oid, None)
        others = [other for other in self._sessions.of_user(session.user) if not other.bot]
        if others and not session.lost and not session.bot and all(other.lost for other in others):
            self.tell("on_lost", others[0])

    def _others_connected(self, session: Session) -> bool:
        others = self._sessions.of_user(session.user)
        return any(not other.lost for other in others if other is not session and not other.bot)
