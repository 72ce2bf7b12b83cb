"""Expires the roles that sessions get from tokens."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from math import inf

from connserver.limits import GUEST_ROLE
from partition.features.sessions.memberships import Memberships
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.turn import CLEANUP_BYTES_PER_TICK, TurnBuilder

PERMANENT_ROLES = frozenset({GUEST_ROLE})
"""A guest must stay a guest, because this role causes its object to be deleted with its last session."""


class TokenRoles:
    """Revokes roles when their token expires, even for disconnected sessions and after a failover."""

    def __init__(self, sessions: SessionRegistry, memberships: Memberships, turn: TurnBuilder) -> None:
        self._sessions = sessions
        self._memberships = memberships
        self._turn = turn
        self._due: list[tuple[float, int]] = []
        """A heap of (time, session). Some entries are outdated."""

    def load(self) -> None:
        """Build the heap of sessions with expiring roles."""
        self._due = [
            (other.roles_until, other.oid) for other in self._sessions.all() if _has_expiring_roles(other)
        ]
        heapify(self._due)

    def change(self, session: Session, roles: frozenset[str], until: float) -> None:
        """Replace a session's token roles. `until` is when the new ones expire."""
        former_roles = session.roles
        roles = roles | (former_roles & PERMANENT_ROLES)
        self._sessions.set_roles(session, roles, until)
        if roles != former_roles and session.binding is not None:
            self._memberships.resumes.update_roles(session)  # rooms send each member what its roles may see
        self.watch(session)

    def watch(self, session: Session) -> None:
        """Schedule the expiry of a session's roles."""
        if _has_expiring_roles(session):
            heappush(self._due, (session.roles_until, session.oid))
            if len(self._due) > 2 * len(self._sessions) + 64:
                self.load()  # rebuild the heap without ended sessions

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Revoke the roles of expired tokens."""
        max_size = self._turn.size + CLEANUP_BYTES_PER_TICK
        while self.next_due() <= self._turn.now and self._turn.size <= max_size and has_time_left():
            until, oid = heappop(self._due)
            session = self._sessions.get(oid)
            # The heap entry is stale if the session has ended, or has logged in with a newer token.
            if session is not None and session.roles_until == until and _has_expiring_roles(session):
                self.change(session, frozenset(), until)

    def next_due(self) -> float:
        """When the first token expires; infinity if there is none."""
        return self._due[0][0] if self._due else inf


def _has_expiring_roles(session: Session) -> bool:
    return session.roles_until < inf and not session.roles <= PERMANENT_ROLES
