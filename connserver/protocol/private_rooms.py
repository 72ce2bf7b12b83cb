"""The names of private rooms, which searches and lists omit.

Privacy is part of the name, so it holds from the room's first moment, and every group can tell. Games may
pass that name to a friend in place of the code. It never replaces a password: a *locked* room admits only the
clients that it has invited.
"""

from __future__ import annotations

from typing import Final

PRIVATE_PREFIX: Final = "cs.private."
LOCKED_PREFIX: Final = f"{PRIVATE_PREFIX}locked."
"""Either follows the kind and its colon."""


def is_private_room(name: str) -> bool:
    """Whether the room with this name is private."""
    return name.partition(":")[2].startswith(PRIVATE_PREFIX)


def is_locked_room(name: str) -> bool:
    """Whether the room with this name is private, and has a password."""
    return name.partition(":")[2].startswith(LOCKED_PREFIX)
