"""Roles that operators grant to users, in addition to those from the login.

They belong to the user, so all its current and future sessions have them, except bots.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from connserver.limits import BOT_ROLE, GUEST_ROLE, NAME_CHARS, USER_ROLES
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.model import is_name
from partition.features.sessions.session import NO_ROLES
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.system_objects import SystemObjects

USER_ROLE = "cs.user.roles"
"""One object for each user with such roles, in the user's partition."""


class UserRoles:
    """The roles that operators have granted to this group's users."""

    def __init__(self, objects: SystemObjects, sessions: SessionRegistry) -> None:
        self._objects = objects
        self._sessions = sessions
        self._oids: dict[int, int] = {}
        """User → the id of its object."""

    def load(self) -> None:
        """Load the roles and apply them to the sessions, which must already be loaded."""
        for oid, stored in self._objects.of_kind(USER_ROLE):
            self._oids[stored["user"]] = oid
            self._apply_to_sessions(stored["user"], frozenset(stored["roles"]))

    def of(self, user: int) -> frozenset[str]:
        """Return the roles that operators have granted to a user."""
        return self._sessions.granted_roles.get(user, NO_ROLES)

    def change(self, name: str, add: Iterable[str], remove: Iterable[str]) -> None:
        """Add and remove roles of a user, who need not exist yet; ValueError if any change is refused."""
        user = named_id("user", name)
        granted = self.of(user)
        added = frozenset(add)
        removed = frozenset(remove)
        if added & removed:
            raise ValueError(f"{_listed(added & removed)}: a role cannot be both added and removed")
        if not_granted := removed - granted:
            raise ValueError(
                f"no operator granted {name} the role {_listed(not_granted)}, "
                f"only: {_listed(granted) or 'none'}; "
                "a role that comes with the login must be removed at the login provider"
            )
        roles = (granted | added) - removed
        if len(roles) > USER_ROLES:
            raise ValueError(
                f"{name} would have {len(roles)} roles; at most {USER_ROLES} are allowed: remove some"
            )
        self.replace(name, roles)

    def replace(self, name: str, roles: frozenset[str]) -> None:
        """Give a user exactly these roles."""
        user = named_id("user", name)
        if roles != self.of(user):
            self._write(user, name, roles)

    def forget(self, user: int) -> None:
        """Delete the roles of a user who was deleted."""
        if user in self._oids:
            self._write(user, "", NO_ROLES)

    def _write(self, user: int, name: str, roles: frozenset[str]) -> None:
        oid = self._oids.get(user) or self._objects.allocate(partition_of(user))
        if roles:
            self._oids[user] = oid
            self._objects.write(oid, USER_ROLE, {"user": user, "name": name, "roles": sorted(roles)})
        else:
            del self._oids[user]
            self._objects.delete(oid, USER_ROLE)
        self._apply_to_sessions(user, roles)

    def _apply_to_sessions(self, user: int, roles: frozenset[str]) -> None:
        """Apply these roles to the user's current and future sessions."""
        self._sessions.granted_roles.pop(user, None)
        if roles:
            self._sessions.granted_roles[user] = roles
        for session in self._sessions.of_user(user):
            session.granted_roles = NO_ROLES if session.bot else roles

    def check_invariants(self) -> None:
        """Assert that every session has its user's granted roles."""
        for session in self._sessions.all():
            assert session.granted_roles == (NO_ROLES if session.bot else self.of(session.user)), session


def checked_roles(value: Any) -> Sequence[str]:
    """Validate a list of role names from an operator. Raises ValueError."""
    if not isinstance(value, list) or len(value) > USER_ROLES:
        raise ValueError(f"roles must be a list of at most {USER_ROLES} names")
    for role in value:
        if not isinstance(role, str) or not is_name(role):
            raise ValueError(
                f"{str(role)[:NAME_CHARS]!r} is not a valid role name: use at most {NAME_CHARS} letters, "
                "digits, '_', '.' and '-', beginning with a letter or '_'"
            )
        if role in (GUEST_ROLE, BOT_ROLE):
            raise ValueError(f"the role {role} is reserved for the cluster: choose another name")
    return value


def _listed(roles: frozenset[str]) -> str:
    return ", ".join(sorted(roles))
