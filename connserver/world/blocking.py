"""The geometry of a footprint: the squares that an entity covers, or a solid tile."""

from __future__ import annotations

from math import floor
from typing import Final, TypeAlias

from connserver.protocol.elevations import elevated, elevation_of
from connserver.world.maps.grid import WALL_DISTANCE
from connserver.world.places import Point

Size: TypeAlias = tuple[int, int]
"""The width and height of a footprint, which extends right and down from the square of its position."""

ONE_SQUARE: Final[Size] = 1, 1

OUTSIDE: Final = 0.51
"""How far from the middle a line of sight begins, so that the obstacle does not hide itself."""


def center_of(point: Point) -> Point:
    """Return the middle of the square that contains a point."""
    return floor(point[0]) + 0.5, floor(point[1]) + 0.5


def nearest_square(position: Point, size: Size | None, other: Point) -> Point:
    """Return the middle of a footprint's square that is nearest to a point. Without a size, `position`."""
    if size is None:
        return position
    left, top = center_of(position)
    x, y = center_of(other)
    x, y = min(max(x, left), left + size[0] - 1), min(max(y, top), top + size[1] - 1)
    return elevated(x, y, elevation_of(position))


def nearest_squares(
    first: Point, first_size: Size | None, second: Point, size: Size | None
) -> tuple[Point, Point]:
    """Return the points between which the distance of two entities is measured."""
    start = nearest_square(first, first_size, second)
    return start, nearest_square(second, size, start)


def edge_toward(center: Point, other: Point) -> Point:
    """Return where the line to another point has left the square, or that point if it is inside."""
    dx, dy = other[0] - center[0], other[1] - center[1]
    fraction = OUTSIDE / max(abs(dx), abs(dy), OUTSIDE)
    return center[0] + dx * fraction, center[1] + dy * fraction


def sides_of(center: Point, size: Size = ONE_SQUARE) -> list[list[Point]]:
    """Return, for each of a footprint's four sides, the points at which others stand next to its squares."""
    left, top = center
    step = 0.5 + WALL_DISTANCE
    columns, rows = [left + dx for dx in range(size[0])], [top + dy for dy in range(size[1])]
    return [
        *([(x, y) for y in rows] for x in (left - step, columns[-1] + step)),
        *([(x, y) for x in columns] for y in (top - step, rows[-1] + step)),
    ]
