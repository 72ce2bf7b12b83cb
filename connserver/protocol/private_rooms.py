"""The names of private rooms, which a client can join only after an invitation.

Privacy is part of the name, so it holds from the room's first moment, and every group can tell.
"""

from __future__ import annotations

from typing import Final

PRIVATE_PREFIX: Final = "cs.private."
"""Follows the kind and its colon."""


def is_private_room(name: str) -> bool:
    """Whether the room with this name is private."""
    return name.partition(":")[2].startswith(PRIVATE_PREFIX)
