"""The roles that sessions have from tokens: they end when the token expires."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from math import inf

from connserver.limits import GUEST_ROLE
from partition.group.faults.crash_guard import CrashGuard
from partition.group.sessions.memberships import Memberships
from partition.group.sessions.session import Session
from partition.group.sessions.session_registry import SessionRegistry
from partition.group.turn import CLEANUP_BYTES_PER_TICK, TurnBuilder

PERMANENT_ROLES = frozenset({GUEST_ROLE})
"""A guest stays one: by this role its object is deleted with its last session."""


class TokenRoles:
    """Takes roles away in time, also from sessions without a connection and after a failover."""

    def __init__(self, sessions: SessionRegistry, memberships: Memberships, turn: TurnBuilder) -> None:
        self._sessions = sessions
        self._memberships = memberships
        self._turn = turn
        self._due: list[tuple[float, int]] = []
        """A heap of (time, session). Some entries are outdated."""

    def load(self) -> None:
        """Find the sessions with such roles."""
        self._due = [(other.roles_until, other.oid) for other in self._sessions.all() if _will_end(other)]
        heapify(self._due)

    def change(self, session: Session, roles: frozenset[str], until: float) -> None:
        """Give a session the roles of a newer token, which expires at `until`, or none."""
        had, roles = session.roles, roles | (session.roles & PERMANENT_ROLES)
        self._sessions.set_roles(session, roles, until)
        if roles != had and session.binding is not None:
            self._memberships.resume(session, None)  # rooms send each member what its roles may see
        self.watch(session)

    def watch(self, session: Session) -> None:
        """Take the roles of a session away when its token expires."""
        if _will_end(session):
            heappush(self._due, (session.roles_until, session.oid))
            if len(self._due) > 2 * len(self._sessions) + 64:
                self.load()  # without those of sessions that have ended

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Take away the roles of tokens that have expired."""
        max_size = self._turn.size + CLEANUP_BYTES_PER_TICK
        while self.next_due() <= self._turn.now and self._turn.size <= max_size and has_time_left():
            until, oid = heappop(self._due)
            session = self._sessions.get(oid)
            if session is not None and session.roles_until == until and _will_end(session):
                self.change(session, frozenset(), until)

    def next_due(self) -> float:
        """When the first token expires; infinity if there is none."""
        return self._due[0][0] if self._due else inf


def _will_end(session: Session) -> bool:
    return session.roles_until < inf and not session.roles <= PERMANENT_ROLES
