"""The directions that `avatar.steer` carries.

A *heading* is a pair of integers, of which the longer is ±HEADING_SCALE. A pair from -1 to 1 is one of eight
directions instead. Clients predict those without the rules for headings, so the two stay apart even where
they point the same way.
"""

from __future__ import annotations

from math import floor, isfinite

from connserver.client_constants import DIAGONAL_RATIO, HEADING_SCALE


def to_heading(x: float, y: float) -> tuple[int, int]:
    """Return the heading of a vector, or (0, 0) if it has no direction."""
    if not (isfinite(x) and isfinite(y) and (longer := max(abs(x), abs(y)))):
        return 0, 0
    return floor(x / longer * HEADING_SCALE + 0.5), floor(y / longer * HEADING_SCALE + 0.5)


def is_heading(dx: int, dy: int) -> bool:
    """Whether a direction is neither a stop nor one of the eight."""
    return not (-1 <= dx <= 1 and -1 <= dy <= 1)


def nearest_of_eight(dx: int, dy: int) -> tuple[int, int]:
    """Return the direction from -1 to 1 that is nearest to a heading."""
    return _sign(dx, dy), _sign(dy, dx)


def _sign(along: int, across: int) -> int:
    return (1 if along > 0 else -1) if abs(along) > DIAGONAL_RATIO * abs(across) else 0
