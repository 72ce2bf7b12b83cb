"""Ends sessions on logout, kick or expiry.

Invariant: a session that ends leaves its rooms, and its connection is closed with the reason.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from connserver.cluster.messages import OutputKind
from connserver.limits import GUEST_ROLE
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.ids import format_oid
from partition.features.administration.objects import delete_object
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.auth.roles import UserRoles
from partition.features.sessions.memberships import Memberships
from partition.features.sessions.presence import Presence
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.signals import Signal
from partition.kernel.suspects import key_of
from partition.kernel.turn import CLEANUP_BYTES_PER_TICK, TurnBuilder
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import DeleteGuest
from partition.messages.pending_requests import PendingRequest


class SessionTerminator:
    """Ends sessions."""

    def __init__(
        self,
        sessions: SessionRegistry,
        memberships: Memberships,
        presence: Presence,
        outcomes: GroupOutcomes,
        roles: UserRoles,
        router: CallRouter,
        is_kept_out: Callable[[Session, CrashGuard], bool],
    ) -> None:
        self.kicked: Signal[[int]] = Signal()
        self._is_kept_out = is_kept_out
        self._sessions = sessions
        self._memberships = memberships
        self._presence = presence
        self._outcomes = outcomes
        self._roles = roles
        router.handle(DeleteGuest, self._delete_guest)

    def expire(self, guard: CrashGuard, router: CallRouter, has_time_left: Callable[[], bool]) -> bool:
        """End expired sessions. Return False if some remain for the next tick."""
        turn = self._sessions.turn
        max_size = turn.size + CLEANUP_BYTES_PER_TICK
        for session in self._sessions.expired(turn.now):
            if turn.size > max_size:
                return False
            if self._could_not_resume(session, guard):
                self._sessions.disconnect(session)  # which starts another resume window
                continue
            if session.binding is not None:
                close(turn, *session.binding, CloseCode.SESSION_EXPIRED, "the login has expired")
                self._sessions.disconnect(session)
            self._presence.run_hook("on_expire", session, guard)
            key = key_of("end of session", format_oid(session.oid))
            router.run_timed(guard, key, "end of session", partial(self.end, session))
            if not has_time_left():
                return False
        return True

    def _could_not_resume(self, session: Session, guard: CrashGuard) -> bool:
        if self._sessions.is_too_old(session):
            return False
        return self._sessions.is_resuming(session) or self._is_kept_out(session, guard)

    def next_expiry(self) -> float:
        """Return when the next session expires."""
        return self._sessions.next_expiry()

    def logout(self, session: Session, request: PendingRequest) -> None:
        """Reply, close the connection and end the session.

        The user's disconnected sessions end too, or a reloaded page would hold its seats and its slot.
        One that may be another live tab first gets a short time to resume.
        """
        gateway, connection, sequence = request.source
        turn = self._sessions.turn
        turn.output(gateway, [connection], OutputKind.REPLY, request.pack_reply({}), sequence)
        close(turn, gateway, connection, CloseCode.NORMAL, "logged out")
        for ending in [*self._sessions.abandoned_by(session.user), session]:
            if ending is not session and turn.now < ending.spared_until:
                self._sessions.expire_by(ending, ending.spared_until)
                continue
            self._presence.run_hook("on_leave", ending)
            self.end(ending)

    def kick(self, user: int, spared: int = 0, *, deletes_guest: bool = True) -> int:
        """End all sessions of a user, except `spared`; returns how many there were."""
        self.kicked.emit(user)
        sessions = [session for session in self._sessions.of_user(user) if session.oid != spared]
        for session in sessions:
            if session.binding is not None:
                close(self._sessions.turn, *session.binding, CloseCode.KICKED, "kicked")
            if not session.bot:
                self._presence.run_hook("on_leave", session)
            self.end(session, deletes_guest=deletes_guest)
        return len(sessions)

    def end(self, session: Session, *, deletes_guest: bool = True) -> None:
        """End a session; a guest's user object is deleted with its last one."""
        self._memberships.end(session)
        self._sessions.end(session)
        self._presence.on_session_end(session)
        if deletes_guest and GUEST_ROLE in session.roles:
            self._delete_guest(DeleteGuest(session.user))

    def _delete_guest(self, guest: DeleteGuest) -> None:
        if self._sessions.of_user(guest.user) or self._outcomes.executor.wait_if_lent(guest.user, guest):
            return
        gone = delete_object(self._outcomes.dispatcher, guest.user, SYSTEM_CALLER, "logout")
        gone.is_temporary_user = True
        self._outcomes.apply(gone, SYSTEM_CALLER)
        self._roles.forget(guest.user)


def close(turn: TurnBuilder, gateway: int, connection: int, code: CloseCode, reason: str) -> None:
    """Tell a gateway to close a connection."""
    turn.message(gateway, connection, OutputKind.CLOSE, {"code": code.value, "reason": reason})
