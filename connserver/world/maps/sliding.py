"""The route of a steered avatar. Clients predict it, so docs/reference/netcode.md specifies every step."""

from __future__ import annotations

from math import floor
from typing import Final

from connserver.world.maps.grid import Grid, to_hundredths

STRAIGHT_COST: Final = 1000
DIAGONAL_COST: Final = 1415
"""The length of a step of 1/100 tile along both axes, rounded up, in units of 1/100,000 tile."""


def slide(grid: Grid, x: float, y: float, dx: int, dy: int, distance: float) -> list[float]:
    """Return the route from (x, y) in direction (dx, dy), sliding along walls, of at most `distance`."""
    if dx not in (-1, 0, 1) or dy not in (-1, 0, 1):
        raise ValueError(f"the direction is ({dx}, {dy}), but each component must be -1, 0 or 1")
    if not grid.is_free(x, y):
        return [x, y]
    cells, width, height = grid.cells, grid.width, grid.height
    px, py = to_hundredths(x), to_hundredths(y)
    budget = floor(distance * 100_000 + 0.5)
    # Of the steps into the next tile, this many are not taken if it is a wall, to stop 0.25 tiles before it.
    gap_x, gap_y = 25 if dx > 0 else 26, 25 if dy > 0 else 26
    route: list[float] = []
    heading_x = heading_y = 0
    while True:
        i, j = px // 100, py // 100
        index = j * width + i
        steps_x = dx and (100 - px % 100 if dx > 0 else px % 100 + 1)
        steps_y = dy and (100 - py % 100 if dy > 0 else py % 100 + 1)
        open_x = dx and 0 <= i + dx < width and not cells[index + dx]
        open_y = dy and 0 <= j + dy < height and not cells[index + dy * width]
        if open_x and open_y and cells[index + dy * width + dx]:
            # A corner lies ahead: pass it along the axis that leaves this tile first.
            open_x = steps_x <= steps_y
            open_y = not open_x
        if not open_x:
            steps_x = steps_x - gap_x if steps_x > gap_x else 0
        if not open_y:
            steps_y = steps_y - gap_y if steps_y > gap_y else 0
        if steps_x and steps_y:
            steps, cost = steps_x if steps_x < steps_y else steps_y, DIAGONAL_COST
        else:
            steps, cost = steps_x + steps_y, STRAIGHT_COST
        if steps * cost > budget:
            steps = budget // cost
        if steps <= 0:
            return [*route, px / 100, py / 100]
        move_x, move_y = dx if steps_x else 0, dy if steps_y else 0
        if move_x != heading_x or move_y != heading_y:
            route += (px / 100, py / 100)
            heading_x, heading_y = move_x, move_y
        px, py, budget = px + move_x * steps, py + move_y * steps, budget - steps * cost
