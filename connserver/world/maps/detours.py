"""Finds the way around a rock or the end of a wall without a search, which costs several times as much.

The obstacle is assumed to be a rectangle. Every leg is checked, so a wrong guess only wastes the attempt.
"""

from __future__ import annotations

from math import dist
from mmap import mmap
from typing import Final

from connserver.world.maps.grid import WALL_DISTANCE, Grid, Tile
from connserver.world.maps.objects import Point

MAX_EXTENT_TILES: Final = 6
"""How far an obstacle is followed in each direction."""
MAX_NESTING: Final = 2
"""A leg that meets another obstacle gets a detour of its own, up to this depth."""
DETOUR_REACH: Final = 24
"""How far the longest path can leave the rectangle of its ends without a search."""


def find_detour(
    grid: Grid, start: Point, goal: Point, obstacle: Tile, slack: float, depth: int = 0
) -> list[Point] | None:
    """Return the points after `start` of a route around an obstacle on the straight line, or None.

    The route is at most `slack` tiles longer than that line.
    """
    length, points = _shorter_side(grid, start, goal, obstacle)
    slack_per_leg = (slack + dist(start, goal) - length) / len(points)
    if slack_per_leg < 0.0:
        return None
    route: list[Point] = []
    for end in points:
        if end == start:
            continue
        (x0, y0), (x1, y1) = start, end
        if end is not goal and not grid.is_free(x1, y1):
            return None
        other = grid.obstacle(x0, y0, x1, y1, WALL_DISTANCE)
        if other is None:
            route.append(end)
        elif depth < MAX_NESTING and (leg := find_detour(grid, start, end, other, slack_per_leg, depth + 1)):
            route += leg
        else:
            return None
        start = end
    return route


def _shorter_side(grid: Grid, start: Point, goal: Point, obstacle: Tile) -> tuple[float, list[Point]]:
    """Return the length and the points after `start` of the shorter way past an obstacle's corners."""
    x0, y0 = start
    x1, y1 = goal
    column, row = obstacle
    cells = grid.cells
    width = grid.width
    index = row * width + column
    dx = 1 if x0 < x1 else -1
    dy = 1 if y0 < y1 else -1
    # The centers of the columns and rows beside the obstacle, on the side of the start and of the goal.
    near_x = column + 0.5 - dx * _extent(cells, index, -dx)
    far_x = column + 0.5 + dx * _extent(cells, index, dx)
    near_y = row + 0.5 - dy * _extent(cells, index, -dy * width)
    far_y = row + 0.5 + dy * _extent(cells, index, dy * width)
    # Each way turns at the corner that sticks out on its side. An end that cannot see it needs another.
    row_first, column_first = [(far_x, near_y)], [(near_x, far_y)]
    if (y0 - near_y) * dy >= 0.5:
        row_first.insert(0, (near_x, near_y))
    if (x0 - near_x) * dx >= 0.5:
        column_first.insert(0, (near_x, near_y))
    if (far_x - x1) * dx >= 0.5:
        row_first.append((far_x, far_y))
    if (far_y - y1) * dy >= 0.5:
        column_first.append((far_x, far_y))
    row_first.append(goal)
    column_first.append(goal)
    by_row, by_column = _length(start, row_first), _length(start, column_first)
    return (by_row, row_first) if by_row < by_column else (by_column, column_first)


def _extent(cells: bytes | bytearray | mmap, index: int, stride: int) -> int:
    """Return the number of steps from a blocked tile to the next free one. It ignores the ends of rows."""
    steps = 1
    index = index + stride
    while 0 <= index < len(cells) and cells[index] and steps < MAX_EXTENT_TILES:
        steps = steps + 1
        index = index + stride
    return steps


def _length(start: Point, points: list[Point]) -> float:
    length = 0.0
    for point in points:
        length += dist(start, point)
        start = point
    return length
