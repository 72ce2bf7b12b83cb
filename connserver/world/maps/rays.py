"""Finds the first wall on a line."""

from __future__ import annotations

from collections.abc import Callable
from math import floor, inf

from connserver.world.maps.grid import TOUCH
from connserver.world.maps.objects import Point


def cast_ray(
    is_open: Callable[[float, float, float, float], bool], n: int, x0: float, y0: float, x1: float, y1: float
) -> tuple[float, Point] | None:
    """Return the fraction of a line before its first blocked tile, and the center of that tile.

    `is_open` tests a line in tiles, of which a unit has `n`. Corners and the map's edge block it too.
    """
    x0, y0, x1, y1 = x0 * n, y0 * n, x1 * n, y1 * n
    if is_open(x0, y0, x1, y1):
        return None
    column, step_x, next_x, per_column = tile_borders(x0, x1)
    row, step_y, next_y, per_row = tile_borders(y0, y1)
    fraction = 0.0
    touched = [(column, row)]
    while fraction <= 1.0:
        for column, row in touched:
            x, y = column + 0.5, row + 0.5
            if not is_open(x, y, x, y):
                return fraction, (x / n, y / n)
        fraction = min(next_x, next_y)
        touched = []
        if next_x <= fraction + TOUCH:
            touched.append((column + step_x, row))
            next_x += per_column
        if next_y <= fraction + TOUCH:
            touched.append((column, row + step_y))
            next_y += per_row
        if len(touched) == 2:
            touched.append((column + step_x, row + step_y))
    return None


def tile_borders(start: float, end: float) -> tuple[int, int, float, float]:
    """For one axis: the first tile, the step, and the fractions up to the first border and between two."""
    tile = floor(start)
    length = end - start
    if not length:
        return tile, 0, inf, inf
    return tile, 1 if length > 0 else -1, (tile + (length > 0) - start) / length, 1 / abs(length)
