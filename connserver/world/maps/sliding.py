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
    is_free = grid.is_free
    if not is_free(x, y):
        return [x, y]
    px, py = to_hundredths(x), to_hundredths(y)
    budget = floor(distance * 100_000 + 0.5)
    route = [px / 100, py / 100]
    heading = (0, 0)
    while True:
        i, j = px // 100, py // 100
        open_x, open_y = is_free(i + dx, j), is_free(i, j + dy)
        if open_x and open_y and not is_free(i + dx, j + dy):
            # A corner lies ahead: pass it along the axis that leaves this tile first.
            open_x = _steps(px, dx, True) <= _steps(py, dy, True)
            open_y = not open_x
        steps_x, steps_y = _steps(px, dx, open_x), _steps(py, dy, open_y)
        if steps_x and steps_y:
            steps, cost = min(steps_x, steps_y), DIAGONAL_COST
        else:
            steps, cost = steps_x + steps_y, STRAIGHT_COST
        steps = min(steps, budget // cost)
        if steps <= 0:
            return route
        budget -= steps * cost
        move = (dx if steps_x else 0, dy if steps_y else 0)
        px, py = px + move[0] * steps, py + move[1] * steps
        if move == heading:
            del route[-2:]
        route += (px / 100, py / 100)
        heading = move


def _steps(position: int, direction: int, is_open: bool) -> int:
    """Return the steps along one axis into the next tile if that is open, else to 0.25 tiles before it."""
    offset = position % 100
    if direction > 0:
        return 100 - offset if is_open else max(0, 75 - offset)
    if direction < 0:
        return offset + 1 if is_open else max(0, offset - 25)
    return 0
