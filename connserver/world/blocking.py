"""The geometry of an obstacle that fills a square: a blocking entity, or a solid tile."""

from __future__ import annotations

from math import floor
from typing import Final

from connserver.world.maps.grid import WALL_DISTANCE
from connserver.world.places import Point

OUTSIDE: Final = 0.51
"""How far from the middle a line of sight begins, so that the obstacle does not hide itself."""


def center_of(point: Point) -> Point:
    """Return the middle of the square that contains a point."""
    return floor(point[0]) + 0.5, floor(point[1]) + 0.5


def edge_toward(center: Point, other: Point) -> Point:
    """Return where the line to another point has left the square, or that point if it is inside."""
    dx, dy = other[0] - center[0], other[1] - center[1]
    fraction = OUTSIDE / max(abs(dx), abs(dy), OUTSIDE)
    return center[0] + dx * fraction, center[1] + dy * fraction


def sides_of(center: Point) -> list[Point]:
    """Return the four points at which others stand next to the square."""
    (x, y), step = center, 0.5 + WALL_DISTANCE
    return [(x - step, y), (x + step, y), (x, y - step), (x, y + step)]
