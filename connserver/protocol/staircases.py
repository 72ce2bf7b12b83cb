"""Slanted walls, which are staircases on a grid: how a slide finds their steps, and straightens its route.

Like `sliding`, this must stay identical to the client libraries. Points are in hundredths of a tile.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from math import ceil, sqrt
from typing import Final, TypeAlias

Pair: TypeAlias = tuple[int, int]
IsFree: TypeAlias = Callable[[int, int], bool]
"""Whether the tile in a column and row is inside the map and not solid."""

MAX_STEP_TILES: Final = 8
"""A longer face is a straight wall."""

LEAD: Final = 300
"""How far before its first step a route can start to turn."""

MAX_SHORTCUT: Final = 1600
MAX_DEVIATION: Final = 150
"""The length of a shortcut along either axis, and its distance from the points that it skips."""

CLEARANCE: Final = 6
"""The distance of a shortcut from solid tiles. It covers the rounding of its ends on a 3D map."""


def leads_along(wall_x: int, wall_y: int, dx: int, dy: int) -> bool:
    """Whether a direction is within about 68° of a wall's. Slides are at full speed, so others stop."""
    dot = wall_x * dx + wall_y * dy
    # The squared cosine of the angle must exceed 1/7.
    return dot > 0 and 7 * dot * dot > (wall_x * wall_x + wall_y * wall_y) * (dx * dx + dy * dy)


def way_around_step(is_free: IsFree, point: Pair, ahead: Pair, dx: int, dy: int) -> tuple[Pair, Pair] | None:
    """If the solid tile `ahead` is in a step that (dx, dy) leads along, return two points around its corner.

    A step is a face between an inner and an outer corner. It or the next face is one tile long.

    `ahead` is the unit vector from the tile of `point` to the solid one. The first point of the result is
    0.25 tiles to the side of the outer corner, and the second is just inside the next tile ahead of that.
    """
    (x, y), (ahead_x, ahead_y) = point, ahead
    i, j = x // 100, y // 100

    def face_tiles(side_x: int, side_y: int) -> int:
        """Count the tiles of the face towards one side, including the one ahead.

        The count is positive if the face ends at an outer corner there. It is negative if it ends at an inner
        corner, or is too long.
        """
        count, column, row = 1, i + side_x, j + side_y
        while count <= MAX_STEP_TILES and is_free(column, row):
            if is_free(column + ahead_x, row + ahead_y):
                return count
            count, column, row = count + 1, column + side_x, row + side_y
        return -count

    # Try either side, and swap them if necessary, so that `side` points to the outer corner.
    side_x, side_y = abs(ahead_y), abs(ahead_x)
    outer, inner = face_tiles(side_x, side_y), face_tiles(-side_x, -side_y)
    if outer < 0:
        outer, inner, side_x, side_y = inner, outer, -side_x, -side_y
    width = outer - inner - 1  # `inner` is negative, and both counts include the tile ahead
    if outer < 0 or inner > 0 or width > MAX_STEP_TILES:
        return None
    if width == 1 and is_free(i + 2 * ahead_x, j + 2 * ahead_y):
        beside = (is_free(i + n * ahead_x - side_x, j + n * ahead_y - side_y) for n in range(-2, 5))
        if not any(beside):
            return None  # one tile against a straight wall, such as a chest that the player walks up to
    # From the tile beside the outer corner, measure the next face. Both lengths give the slope of the wall.
    i, j, depth = i + outer * side_x, j + outer * side_y, 1
    while depth < MAX_STEP_TILES and is_free(i + (depth + 1) * ahead_x, j + (depth + 1) * ahead_y):
        depth += 1
    wall = depth * ahead_x + width * side_x, depth * ahead_y + width * side_y
    if (width > 1 and depth > 1) or not leads_along(*wall, dx, dy):
        return None
    if ahead_x:
        y = j * 100 + 50 - 25 * side_y
        return (x, y), (i * 100 + (100 if ahead_x > 0 else -1), y)
    x = i * 100 + 50 - 25 * side_x
    return (x, y), (x, j * 100 + (100 if ahead_y > 0 else -1))


def straighten(is_free: IsFree, points: Sequence[Pair], corners: Sequence[int]) -> list[Pair]:
    """Replace the zigzag along steps with shortcuts. `corners` are the indexes of their outer corners."""
    # Walk back by LEAD from the point before the first corner. The route up to there stays as it is.
    lead = shorten(points[corners[0] - 1 :: -1], LEAD)
    index = corners[0] - len(lead)
    route = [*points[: index + 1], lead[-1]]
    while index < len(points) - 1:
        start = index + 1
        reachable = (
            corner
            for corner in reversed(corners)
            if corner > start and _is_shortcut(is_free, route[-1], points, start, corner)
        )
        index = next(reachable, start)
        route.append(points[index])
    return route


def shorten(points: Sequence[Pair], length: int) -> list[Pair]:
    """Return the first part of a route, of at most `length`."""
    route = [points[0]]
    for (x, y), (next_x, next_y) in pairwise(points):
        dx, dy = next_x - x, next_y - y
        leg = ceil(sqrt(dx * dx + dy * dy))
        if leg > length:
            return [*route, (x + int(dx * length / leg), y + int(dy * length / leg))]
        route.append((next_x, next_y))
        length -= leg
    return route


def _is_shortcut(is_free: IsFree, start: Pair, points: Sequence[Pair], first: int, last: int) -> bool:
    """Whether a straight leg from `start` to the point `last` can replace those from `first` on."""
    (x, y), (end_x, end_y) = start, points[last]
    dx, dy = end_x - x, end_y - y
    longer = max(abs(dx), abs(dy))
    if longer > MAX_SHORTCUT:
        return False
    if any(abs(dx * (py - y) - dy * (px - x)) > MAX_DEVIATION * longer for px, py in points[first:last]):
        return False
    # Cross products with (dx, dy) measure the distance from the leg's line, times its length. `offset` is
    # that of the center of the row's tile in column 0. A tile whose center is within `reach` must be free.
    reach = (50 + CLEARANCE) * (abs(dx) + abs(dy))
    columns = range(min(x, end_x) // 100, max(x, end_x) // 100 + 1)
    for j in range(min(y, end_y) // 100, max(y, end_y) // 100 + 1):
        offset = dx * (j * 100 + 50 - y) - dy * (50 - x)
        for i in columns:
            if -reach <= offset - dy * 100 * i <= reach and not is_free(i, j):
                return False
    return True
