"""The privacy of rooms.

A room stores its privacy. A new one takes it from a prefix of its name, so that it holds before the first
member's `on_join`. A stored room whose name has no such prefix gets it from its invitation code.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final


class Privacy(IntEnum):
    """What a player needs to enter a room. The numbers are stored, and a room's only ever rises."""

    PUBLIC = 0
    CODE = 1
    PASSWORD = 2


PRIVATE_PREFIX: Final = "cs.private."
LOCKED_PREFIX: Final = f"{PRIVATE_PREFIX}locked."
"""Either follows the kind and its colon."""


def initial_privacy(room: str) -> Privacy:
    """Return the privacy with which a room of this name begins."""
    name = room.partition(":")[2]
    if name.startswith(LOCKED_PREFIX):
        return Privacy.PASSWORD
    return Privacy.CODE if name.startswith(PRIVATE_PREFIX) else Privacy.PUBLIC
