"""Slanted walls, which are staircases on a grid: how a slide finds their steps, and straightens its route.

Like `sliding`, this must stay identical to the client libraries. Points are in hundredths of a tile.

A *face* is a straight part of a wall's outline. A *step* is a face between an *inner* (concave) and an
*outer* (convex) corner, if it or the next face is one tile long. Here, P walks to the right into a step:

    . 1 2 #      A and B are solid, like #. Their left sides are the step, so its `width` is 2.
    . . B #      The outer corner is at the top left of B, and the inner one at the bottom left of A.
    . P A #      The next face is the top of B, so `depth` is 1.
    . # # #      `way_around_step` returns a point in tile 1 and a point in tile 2.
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
"""The length of a shortcut along either axis."""

MAX_DEVIATION: Final = 150
"""The distance of a shortcut from the points that it skips, measured along its shorter axis."""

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
    x, y = point
    ahead_x, ahead_y = ahead
    i, j = x // 100, y // 100  # the tile's column and row

    def face_tiles(side_x: int, side_y: int) -> int:
        """Count the tiles of the face towards one side, including the one ahead.

        The count is positive if the face ends at an outer corner there. It is negative if it ends at an inner
        corner, or is too long.
        """
        count = 1
        column, row = i + side_x, j + side_y
        while count <= MAX_STEP_TILES and is_free(column, row):
            if is_free(column + ahead_x, row + ahead_y):
                return count
            count += 1
            column, row = column + side_x, row + side_y
        return -count

    # Try either side, and swap them if necessary, so that `side` points to the outer corner.
    side_x, side_y = abs(ahead_y), abs(ahead_x)
    outer = face_tiles(side_x, side_y)
    inner = face_tiles(-side_x, -side_y)
    if outer < 0:
        outer, inner = inner, outer
        side_x, side_y = -side_x, -side_y
    if outer < 0 or inner > 0:
        return None  # the face has no outer corner, or two
    width = outer - inner - 1  # `inner` is negative, and both counts include the tile ahead
    if width > MAX_STEP_TILES:
        return None
    if width == 1 and is_free(i + 2 * ahead_x, j + 2 * ahead_y):
        # The line of tiles on the inner corner's side, from 3 before the solid tile to 3 beyond it.
        free_beside = (is_free(i + n * ahead_x - side_x, j + n * ahead_y - side_y) for n in range(-2, 5))
        if not any(free_beside):
            return None  # one tile against a straight wall, such as a chest that the player walks up to
    # From the tile beside the outer corner, measure the next face. Both lengths give the slope of the wall.
    i, j = i + outer * side_x, j + outer * side_y
    depth = 1
    while depth < MAX_STEP_TILES and is_free(i + (depth + 1) * ahead_x, j + (depth + 1) * ahead_y):
        depth += 1
    if width > 1 and depth > 1:
        return None  # a corner of two straight walls
    wall_direction = depth * ahead_x + width * side_x, depth * ahead_y + width * side_y
    if not leads_along(*wall_direction, dx, dy):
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
    index = corners[0] - len(lead)  # the last of `points` that `route` has passed
    route = [*points[: index + 1], lead[-1]]
    # Each leg goes to the furthest corner that a shortcut reaches, or else to the next point.
    while index < len(points) - 1:
        next_index = index + 1
        reachable = (
            corner
            for corner in reversed(corners)
            if corner > next_index and _is_shortcut(is_free, route[-1], points, next_index, corner)
        )
        index = next(reachable, next_index)
        route.append(points[index])
    return route


def shorten(points: Sequence[Pair], length: int) -> list[Pair]:
    """Return the first part of a route, of at most `length`."""
    route = [points[0]]
    for (x, y), (next_x, next_y) in pairwise(points):
        dx, dy = next_x - x, next_y - y
        leg_length = ceil(sqrt(dx * dx + dy * dy))
        if leg_length > length:
            return [*route, (x + int(dx * length / leg_length), y + int(dy * length / leg_length))]
        route.append((next_x, next_y))
        length -= leg_length
    return route


def _is_shortcut(is_free: IsFree, start: Pair, points: Sequence[Pair], first: int, last: int) -> bool:
    """Whether a straight leg from `start` to the point `last` can replace those from `first` on."""
    x, y = start
    end_x, end_y = points[last]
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
    for row in range(min(y, end_y) // 100, max(y, end_y) // 100 + 1):
        offset = dx * (row * 100 + 50 - y) - dy * (50 - x)
        for column in columns:
            if -reach <= offset - dy * 100 * column <= reach and not is_free(column, row):
                return False
    return True
