"""Finds user names that belong to a given group."""

from __future__ import annotations

from connserver.protocol.ids import even_groups, named_id


def user_in(group: int, groups: int = 2, beginning: str = "user") -> str:
    """Return a user name whose object belongs to this partition group."""
    names = (f"{beginning}{number}" for number in range(10_000))
    return next(name for name in names if even_groups(groups).of(named_id("user", name)) == group)
