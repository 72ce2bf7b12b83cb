"""Slides on a grid, with a fast path for open ground. `connserver.protocol.sliding` has the rules."""

from __future__ import annotations

from math import ceil, floor, sqrt

from connserver.protocol.routes import to_hundredths
from connserver.protocol.sliding import COMPONENTS, refuse_direction, slide_from
from connserver.protocol.staircases import Pair
from connserver.world.maps.grid import Grid


def slide(grid: Grid, x: float, y: float, dx: int, dy: int, distance: float) -> list[float]:
    """Return the route from (x, y) in direction (dx, dy), sliding along walls, of at most `distance`."""
    if dx not in COMPONENTS or dy not in COMPONENTS:
        refuse_direction(dx, dy)
    if not grid.is_free(x, y):
        return [x, y]
    px, py = to_hundredths(x), to_hundredths(y)
    budget = floor(distance * 100_000 + 0.5)  # in thousandths of those hundredths
    if (end := _end_in_the_open(grid, px, py, dx, dy, budget)) is not None:
        return [px / 100, py / 100] if end == (px, py) else [px / 100, py / 100, end[0] / 100, end[1] / 100]
    cells = grid.cells
    width, height = grid.width, grid.height

    def is_free(i: int, j: int) -> bool:
        return 0 <= i < width and 0 <= j < height and not cells[j * width + i]

    return slide_from(is_free, px, py, dx, dy, budget)


def _end_in_the_open(grid: Grid, x: int, y: int, dx: int, dy: int, budget: int) -> Pair | None:
    """Return where a slide would end if no solid tile is near. This only saves time, so clients omit it."""
    longer = max(abs(dx), abs(dy))
    if not longer or budget < 0:
        return x, y
    # The number of steps, each of a hundredth of a tile along the longer axis.
    count = budget // ceil(1000 * sqrt(dx * dx + dy * dy) / longer)
    end_x, end_y = x + int(count * dx / longer), y + int(count * dy / longer)
    # The rectangle of tiles that it passes, and one more in its direction.
    left, right = (x // 100, end_x // 100 + (dx > 0)) if dx >= 0 else (end_x // 100 - 1, x // 100)
    top, bottom = (y // 100, end_y // 100 + (dy > 0)) if dy >= 0 else (end_y // 100 - 1, y // 100)
    find = grid.cells.find
    width = grid.width
    if left < 0 or top < 0 or right >= width or bottom >= grid.height:
        return None
    for row in range(top * width, bottom * width + 1, width):
        if find(b"\1", row + left, row + right + 1) >= 0:
            return None
    return end_x, end_y
