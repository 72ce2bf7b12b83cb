"""Operators and their roles."""

from __future__ import annotations

import getpass
from dataclasses import dataclass

VIEWER, MODERATOR, OPERATOR = ROLES = ("viewer", "moderator", "operator")
"""Each role may do everything that the roles before it may."""


@dataclass(frozen=True, slots=True)
class Operator:
    """A person who uses the console or the command line."""

    name: str
    role: str

    def may(self, role: str) -> bool:
        """Whether this operator may use an operation that requires `role`."""
        return ROLES.index(self.role) >= ROLES.index(role)


def login_name() -> str:
    """Return the name of the account that runs this process."""
    try:
        return getpass.getuser()
    except KeyError, OSError:  # an account without a name, as in some containers
        return ""
