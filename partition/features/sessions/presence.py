"""Notifies plugins when users come and go, through the `on_…` hooks of user objects and rooms.

A disconnected session is *lost* once plugins have been notified. That flag is stored, so a failover neither
skips nor repeats the notification. Many sessions that disconnect at once are notified in batches, and one
that resumes before its batch is never reported as lost.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from connserver.plugin.declarations import Presence as Hook
from connserver.protocol.ids import format_oid
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.burst_budget import BurstBudget
from partition.features.sessions.memberships import Memberships
from partition.features.sessions.session import Session, caller_of_session
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.sessions.user_hooks import UserHooks
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard, NoCrashGuard, guarded
from partition.kernel.suspects import key_of
from partition.kernel.turn import CLEANUP_BYTES_PER_TICK, TurnBuilder

NO_GUARD = NoCrashGuard()

NOTIFY_BYTES_PER_TICK = CLEANUP_BYTES_PER_TICK // 4
"""How much one tick may add to an entry by reporting lost sessions: a few hundred callbacks."""


class Presence:
    """Runs the presence hooks."""

    def __init__(
        self,
        sessions: SessionRegistry,
        memberships: Memberships,
        outcomes: GroupOutcomes,
        router: CallRouter,
        turn: TurnBuilder,
        hooks: UserHooks,
        stopwatch: Callable[[], float],
    ) -> None:
        self._budget = BurstBudget(stopwatch)
        self._hooks = hooks
        self._sessions = sessions
        self._memberships = memberships
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        self._unnotified: dict[int, None] = {}
        """Disconnected sessions that have not been reported as lost yet."""

    def load(self) -> None:
        """Find the sessions whose notification a failover interrupted."""
        self._unnotified = {
            session.oid: None
            for session in self._sessions.all()
            if session.binding is None and not session.bot and not session.lost
        }

    def run_hook(self, hook: Hook, session: Session, guard: CrashGuard = NO_GUARD) -> None:
        """Run the callbacks of all plugins for a hook, on the session's user."""
        self._sessions.leaving = session if hook in ("on_leave", "on_expire") else None
        for method in self._outcomes.plugins.hooks.get(hook, ()):
            key = key_of(hook, format_oid(session.oid), method.name, method.plugin, method.version)
            error = guarded(guard, key, method.name, method.plugin, method.version)
            self._hooks.run(method, session.user, caller_of_session(session), error)
            if guard is not NO_GUARD:
                self._router.deliver_local()  # while the crash guard still has its key
        self._sessions.leaving = None

    # --- connections ---

    def next_due(self) -> float:
        """Return 0 if notifications are queued, and otherwise infinity."""
        return 0.0 if self._unnotified else inf

    def report_loss(self, session: Session) -> None:
        """Notify plugins of a disconnect: now, unless a crowd is leaving."""
        if self._budget.is_used_up:
            self.queue_loss(session)
            return
        with self._budget.charge():
            self.mark_lost(session)
            self._router.deliver_local()  # the hooks of rooms count too

    def queue_loss(self, session: Session) -> None:
        """Queue the notification for one of many disconnected sessions. `run` delivers it in a later tick."""
        if self._concerns_plugins(session):
            self._unnotified[session.oid] = None
        else:
            self._sessions.set_lost(session, lost=True)

    def _concerns_plugins(self, session: Session) -> bool:
        return "on_lost" in self._outcomes.plugins.hooks or bool(
            self._memberships.rooms_tracking_presence(session)
        )

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Deliver queued notifications, up to NOTIFY_BYTES_PER_TICK."""
        max_size = self._turn.size + NOTIFY_BYTES_PER_TICK
        while self._unnotified and self._turn.size <= max_size:
            session = self._sessions.get(next(iter(self._unnotified)))
            self._unnotified.pop(next(iter(self._unnotified)))
            # The session may have resumed or ended since it was queued.
            if session is not None and session.binding is None:
                key = key_of("loss of session", format_oid(session.oid))
                self._router.run_timed(guard, key, "loss of session", partial(self.mark_lost, session, guard))
                if not has_time_left():
                    return

    def mark_lost(self, session: Session, guard: CrashGuard = NO_GUARD) -> None:
        """Mark a session as lost, and run `on_lost` if the user has no other connected session."""
        self._unnotified.pop(session.oid, None)
        if session.lost:
            return
        self._sessions.set_lost(session, lost=True)
        self._memberships.lose_all(session)
        if not self._others_connected(session):
            self.run_hook("on_lost", session, guard)

    def mark_online(self, session: Session, *, is_new: bool = False) -> None:
        """Handle a new or reconnected session, and run `on_back` if the user was lost."""
        self._unnotified.pop(session.oid, None)
        others = [
            other for other in self._sessions.of_user(session.user) if other is not session and not other.bot
        ]
        was_lost = (session.lost or (is_new and bool(others))) and all(other.lost for other in others)
        if session.lost:
            self._sessions.set_lost(session, lost=False)
        if was_lost:
            self.run_hook("on_back", session)

    def on_session_end(self, session: Session) -> None:
        """Handle the end of a session, and run `on_lost` if all the user's remaining sessions are lost."""
        self._unnotified.pop(session.oid, None)
        others = [other for other in self._sessions.of_user(session.user) if not other.bot]
        if others and not session.lost and not session.bot and all(other.lost for other in others):
            self.run_hook("on_lost", others[0])

    def _others_connected(self, session: Session) -> bool:
        others = self._sessions.of_user(session.user)
        return any(not other.lost for other in others if other is not session and not other.bot)
