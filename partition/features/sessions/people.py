"""Answers callbacks' queries about users: who is connected, who is in a room, and what they saw.

Invariant: client addresses are kept only in memory; gateways report them again after a failover.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from operator import attrgetter
from typing import Any

from connserver.errors import Refused
from connserver.plugin.rooms import Member
from connserver.protocol.model import Message
from connserver.protocol.objects import Object
from partition.context.views import Smoothing
from partition.features.core import Core
from partition.features.rooms.attendance import Attendance
from partition.features.sessions.session import NO_ROLES
from partition.features.sync.rewind import rewound
from partition.messages.callers import Caller


class People:
    """Implements these queries for a group's dispatcher."""

    def __init__(self, core: Core, attendance: Attendance) -> None:
        self._rooms = core.rooms
        self._sessions = core.sessions
        self._newcomers = core.newcomers
        self._pauses = core.pauses
        self._drains = core.drains
        self._router = core.router
        self._outbox = core.outbox
        self._ledger = core.ledger
        self._retries = core.executor.retries
        self._attendance = attendance
        self._request_address = ""
        self._request_claims: Message | None = None

    def is_online(self, user: int) -> bool:
        """Whether a client of a user of this group is connected."""
        sessions = self._sessions.of_user(user)
        leaving = self._sessions.leaving
        return any(session.binding is not None and session is not leaving for session in sessions)

    def is_present(self, user: int) -> bool:
        """Whether a user of this group has a client that no hook has reported as gone."""
        sessions = self._sessions.of_user(user)
        leaving = self._sessions.leaving
        return any(not (session.lost or session.bot or session is leaving) for session in sessions)

    def is_reachable(self, user: int) -> bool:
        """Whether a call of this user is likely to be answered soon."""
        return self._router.is_local(user) or not self._outbox.is_unreachable(self._router.groups.of(user))

    def is_owed(self, user: int) -> bool:
        """Whether a payment or other failed work has yet to reach a user of this group."""
        has_open_payment = any(entry.is_payment for entry in self._ledger.open_entries_of(user))
        return has_open_payment or bool(self._retries.of_target(user))

    def is_newcomer(self, user: int) -> bool:
        """Whether a user of this group is known to have no progress; see `newcomers`."""
        return user in self._newcomers

    def is_restoring(self) -> bool:
        """Whether a restore's ledger is still being applied."""
        return self._ledger.is_replaying

    def payments(self, user: int) -> list[Message]:
        """The payments and refunds of a user of this group, without those of an erased namesake."""
        entries = [entry for _, entry in self._ledger.entries_of(user) if entry.is_about_user]
        return [
            {"at": entry.at, "type": entry.type, "state": entry.shown_state, "reference": entry.reference}
            for entry in sorted(entries, key=attrgetter("at"))
            if entry.is_payment
        ]

    def members(self, room: str) -> list[Member]:
        """The members of a room in the order of their names."""
        return self._attendance.all(room)

    def member(self, room: str, user: int) -> Member | None:
        """Return a user as a member of a room, or None if it is not one."""
        return self._attendance.member(room, user)

    def member_at(self, room: int, session: int) -> Member | None:
        """Return a session's user as a member of the room with this object, or None if it has left."""
        registered = self._rooms.of_object(room)
        viewer = registered.viewers.get(session) if registered is not None else None
        return registered.member(viewer.user) if registered and viewer and not viewer.watches else None

    def readings(self, room: int | None, user: int) -> dict[str, Any] | None:
        """Return what parts know about a user in the room with this object, or about a joining one."""
        return self._attendance.readings(room, user)

    def spectators(self, room: str) -> list[Member]:
        """Return a room's spectators sorted by name."""
        return self._attendance.spectators(room)

    def is_private(self, room: str) -> bool:
        """Whether a room of this group is private."""
        return bool(self._rooms.privacy(room))

    def is_paused(self, room: int) -> bool:
        """Whether maintenance has paused the room with this object."""
        return self._pauses.is_object_paused(room)

    def drain_refusal(self, kind: str) -> Refused | None:
        """Why no match of this kind may start."""
        return self._drains.refusal(kind)

    def rewind(self, room: Object, smoothing: Smoothing, at: float, now: float) -> dict[str, Any]:
        """Copies of the entries of a room's fast field, as its clients drew them at a time."""
        registered = self._rooms.of_object(room.oid)
        return rewound(registered.past if registered is not None else None, room, smoothing, at, now)

    def roles(self, user: int) -> frozenset[str]:
        """The roles that a user of this group has from its logins, and from operators."""
        granted = self._sessions.granted_roles.get(user, NO_ROLES)
        return granted.union(*(session.roles for session in self._sessions.of_user(user)))

    @contextmanager
    def request_from(self, address: str, claims: Message | None = None) -> Iterator[None]:
        """Describe the client to callbacks that run without a session: logins, gates and HTTP requests."""
        outer = self._request_address, self._request_claims
        self._request_address = address
        self._request_claims = claims
        try:
            yield
        finally:
            self._request_address, self._request_claims = outer

    def address(self, caller: Caller) -> str:
        """The IP address of the client that caused a callback, or "".

        It is not a field of `Caller`, because callers are stored with continuations and outbox messages.
        """
        if not caller.session:
            return self._request_address
        session = self._sessions.get(caller.session)
        return session.address if session is not None else ""

    def claims(self, session: int) -> Message:
        """Return the claims from the login of a session in this group."""
        record = self._sessions.get(session)
        return record.claims if record is not None else self._request_claims or {}
