"""Point and line queries on a grid of blocked and free tiles."""

from __future__ import annotations

from math import ceil, floor, hypot
from mmap import mmap
from typing import Final

TOUCH: Final = 1e-9
"""A line this close to a tile touches it, so that rounding errors cannot open a gap between two corners."""
WALL_DISTANCE: Final = 0.25
"""How far from a wall the positions that the map chooses are."""
MAX_SEARCH_TILES: Final = 256
"""The largest `max_distance` of a search."""
POCKET_TILES: Final = 8
"""Enclosed free tiles up to this number are a gap between obstacles, and not a room."""
MAX_POCKETS: Final = 32
WAY_OUT_TILES: Final = 32

Tile = tuple[int, int]
"""A column and a row."""


class Grid:
    """One byte per tile, row by row: 1 if the tile is blocked, else 0. Outside, everything is blocked."""

    __slots__ = ("cells", "height", "width")

    def __init__(self, width: int, height: int, cells: bytes | bytearray | mmap) -> None:
        self.width = width
        self.height = height
        self.cells = cells

    def is_free(self, x: float, y: float) -> bool:
        """Whether the point is on a free tile."""
        # Here and below, `floor` and float literals are much faster than `int` and mixed arithmetic.
        width = self.width
        return 0.0 <= x < width and 0.0 <= y < self.height and not self.cells[floor(y) * width + floor(x)]

    def is_clear(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        """Whether the line is inside the grid and touches no blocked tile."""
        width, height = self.width, self.height
        is_inside = 0.0 <= x0 < width and 0.0 <= x1 < width and 0.0 <= y0 < height and 0.0 <= y1 < height
        return is_inside and self.obstacle(x0, y0, x1, y1, TOUCH) is None

    def obstacle(self, x0: float, y0: float, x1: float, y1: float, margin: float) -> Tile | None:
        """Return a blocked tile within `margin` of a line, along either axis. Both ends must be in the grid.

        Only the rectangle of tiles that the ends span is examined, so an end may be next to a wall.
        """
        if y0 > y1:
            x0, x1 = x1, x0
            y0, y1 = y1, y0
        cells = self.cells
        width = self.width
        first = floor(x0 if x0 < x1 else x1)
        count = floor(x1 if x0 < x1 else x0) + 1 - first
        top, bottom = floor(y0), floor(y1)
        start, last_start = top * width + first, bottom * width + first
        if top == bottom:
            index = cells.find(b"\1", start, start + count)
            return None if index < 0 else (index % width, top)
        slope = (x1 - x0) / (y1 - y0)
        # Row by row: the line covers the columns within `reach` of where it crosses the row's middle.
        reach = abs(slope) * (0.5 + margin) + margin
        while start <= last_start:
            if 1 in (tiles := cells[start : start + count]):
                row = start // width
                middle = x0 + (row + 0.5 - y0) * slope
                left = floor(middle - reach) - first
                index = tiles.find(1, left if left > 0 else 0)
                if index >= 0 and first + index <= middle + reach:
                    return first + index, row
            start += width
        return None

    def nearest_free(self, x: float, y: float, max_distance: float) -> tuple[float, float] | None:
        """Return the point itself if it is free, else the nearest one that is well inside a free tile."""
        check_search_distance(max_distance)
        if self.is_free(x, y):
            return x, y
        width = self.width
        cells = self.cells
        if not (
            -max_distance <= x <= width + max_distance and -max_distance <= y <= self.height + max_distance
        ):
            return None
        radius = ceil(max_distance)
        column, own_row = floor(x), floor(y)
        left, right = max(0, column - radius), min(width, column + radius + 1)
        column = min(max(column, 0), width - 1)
        nearest = None
        shortest = max_distance + TOUCH
        for row in range(max(0, own_row - radius), min(self.height, own_row + radius + 1)):
            free_y, start = clamp_into(y, row), row * width
            if free_y - y >= shortest:
                break
            to_the_left = cells.rfind(b"\0", start + left, start + column + 1)
            to_the_right = cells.find(b"\0", start + column, start + right)
            for index in (to_the_left, to_the_right):
                if index >= 0:
                    free_x = clamp_into(x, index - start)
                    if (distance := hypot(free_x - x, free_y - y)) < shortest:
                        nearest = (free_x, free_y)
                        shortest = distance
        return nearest

    def way_out(self, x: float, y: float, max_distance: int) -> tuple[float, float] | None:
        """Like `nearest_free`, but pass over pockets in which an entity would be trapped, if possible."""
        return self.nearest_open(x, y, max_distance) or self.nearest_free(x, y, max_distance)

    def nearest_open(self, x: float, y: float, max_distance: int) -> tuple[float, float] | None:
        """Return the point itself if it is free, else the nearest free one outside a pocket."""
        nearest = self.nearest_free(x, y, max_distance)
        if nearest is None or nearest == (x, y):
            return nearest
        # Pockets are filled in a copy of the rows within reach.
        reach = max_distance + POCKET_TILES
        top, bottom = max(0, floor(y) - reach), min(self.height, floor(y) + reach + 1)
        cells = bytearray(self.cells[top * self.width : bottom * self.width])
        rows = Grid(self.width, bottom - top, cells)
        for _ in range(MAX_POCKETS):
            if (point := rows.nearest_free(x, y - top, max_distance)) is None:
                break
            frontier = [(int(point[0]), int(point[1]))]
            size = 0
            while frontier:
                i, j = frontier.pop()
                if rows.is_free(i, j):
                    size += 1
                    if size > POCKET_TILES:
                        return point[0], point[1] + top
                    cells[j * self.width + i] = 1
                    frontier += (i - 1, j), (i + 1, j), (i, j - 1), (i, j + 1)
        return None


def clamp_into(coordinate: float, tile: int) -> float:
    """Return the nearest coordinate that is well inside a column or row."""
    low, high = tile + WALL_DISTANCE, tile + 1 - WALL_DISTANCE
    if coordinate < low:
        return low
    if coordinate > high:
        return high
    return coordinate


def check_search_distance(max_distance: float) -> None:
    """Raise `ValueError` unless a search may reach this far."""
    if not 0 <= max_distance <= MAX_SEARCH_TILES:
        raise ValueError(
            f"max_distance is {max_distance}, but must be between 0 and {MAX_SEARCH_TILES} tiles"
        )
