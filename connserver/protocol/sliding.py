"""The route of a steered avatar; see "Sliding along walls" in docs/reference/netcode.md.

Clients predict it, so every step is in integers, and must stay identical to the client libraries. Points are
in hundredths of a tile, and budgets in thousandths of that. The only square roots are rounded up to integers,
which is exact in 64-bit floats.

A *leg* is a straight part of a route, and the *budget* is the distance that remains to be walked. A *heading*
is a direction with a component beyond -1 to 1. Only headings go around *steps*, which `staircases` defines.

Invariant: no leg touches a solid tile, even after a 3D map has rounded its ends down by up to 3 hundredths.
"""

from __future__ import annotations

from math import ceil, floor, isfinite, sqrt
from typing import Final, NoReturn

from connserver.client_constants import HEADING_SCALE
from connserver.protocol.routes import to_hundredths
from connserver.protocol.staircases import (
    MAX_STEP_TILES,
    IsFree,
    Pair,
    leads_along,
    shorten,
    straighten,
    way_around_step,
)

COMPONENTS: Final = range(-HEADING_SCALE, HEADING_SCALE + 1)
_SPARE_TILES: Final = 2
"""At its first step, a walk's budget grows by this and by half, because straightening shortens the route."""
_ALONG_X: Final = 1
_ALONG_Y: Final = 2
_SLANTED: Final = _ALONG_X + _ALONG_Y
"""The axes along which a leg moves."""
_JUST_ENTERED: Final = 92
"""A point that is further than this from the next row or column has only just entered its own."""


def slide_on(is_free: IsFree, x: float, y: float, dx: int, dy: int, distance: float) -> list[float]:
    """Return the route from (x, y) in direction (dx, dy), sliding along walls, of at most `distance`."""
    if dx not in COMPONENTS or dy not in COMPONENTS:
        refuse_direction(dx, dy)
    if not (isfinite(x + y) and is_free(floor(x), floor(y))):
        return [x, y]
    return slide_from(is_free, to_hundredths(x), to_hundredths(y), dx, dy, floor(distance * 100_000 + 0.5))


def refuse_direction(dx: int, dy: int) -> NoReturn:
    """Raise the error for a direction that is not made of COMPONENTS."""
    raise ValueError(
        f"the direction is ({dx}, {dy}), but each component must be an integer from {-HEADING_SCALE} to "
        f"{HEADING_SCALE}"
    )


def slide_from(is_free: IsFree, x: int, y: int, dx: int, dy: int, budget: int) -> list[float]:
    """Like `slide_on`, from a free point in hundredths and in a valid direction."""
    points, corners = _walk(is_free, x, y, dx, dy, budget)
    if corners:
        points = shorten(straighten(is_free, points, corners), budget // 1000)
    route: list[float] = []
    previous = None
    for point in points:
        if point != previous:
            route += (point[0] / 100, point[1] / 100)
        previous = point
    return route


def heading_reach(distance: float) -> float:
    """Return how far from its start a slide along a heading can read tiles."""
    return 1.5 * distance + _SPARE_TILES + 2 * MAX_STEP_TILES


def _walk(is_free: IsFree, x: int, y: int, dx: int, dy: int, budget: int) -> tuple[list[Pair], list[int]]:
    """Go from tile to tile. Returns the points, and the indexes of those at the outer corners of steps.

    A *move* advances by one hundredth of a tile along one axis, and costs 1000 of `budget`. A slanted move
    does so along the direction's longer axis, advances proportionally along the other, and costs more.

    These variables exist for each axis, and are 0 if the direction lacks that axis:

    * `exit_*`: the distance to the first point in the next tile.
    * `room_*`: how much of that distance can be walked.
    * `wall_*`: whether the next tile is solid.
    * `closed_*`: whether the next tile must not be entered, because of that wall or a corner.
    """
    sign_x, sign_y = (dx > 0) - (dx < 0), (dy > 0) - (dy < 0)
    size_x, size_y = abs(dx), abs(dy)
    longer = size_x if size_x > size_y else size_y
    slanted_cost = ceil(1000 * sqrt(dx * dx + dy * dy) / longer) if longer else 0
    # The walk stops 0.25 tiles before a wall. In a negative direction, `exit_*` ends one hundredth beyond the
    # tile's border, so the gap is larger by one.
    gap_x = 25 if dx > 0 else 26
    gap_y = 25 if dy > 0 else 26
    is_shallow_x = 3 * size_y < size_x  # within about 18° of the x axis
    is_shallow_y = 3 * size_x < size_y
    points: list[Pair] = []
    corners: list[int] = []
    leg_axes = None  # the `axes` of the current leg; None makes the next move begin a new one
    carry_x = carry_y = 0  # what the leg has moved beyond whole hundredths, times `longer`
    while budget >= 1000:
        # Find the axes along which there is room to move.
        column, row = x // 100, y // 100
        exit_x = room_x = dx and (100 - x % 100 if dx > 0 else x % 100 + 1)
        exit_y = room_y = dy and (100 - y % 100 if dy > 0 else y % 100 + 1)
        wall_x = dx and not is_free(column + sign_x, row)
        wall_y = dy and not is_free(column, row + sign_y)
        closed_x, closed_y = wall_x, wall_y
        if dx and dy and not (wall_x or wall_y or is_free(column + sign_x, row + sign_y)):
            # A corner lies ahead: pass it along the axis that leaves this tile first.
            closed_y = exit_x * size_y <= exit_y * size_x
            closed_x = not closed_y
        if closed_x:
            room_x = exit_x - gap_x if exit_x > gap_x else 0
        if closed_y:
            room_y = exit_y - gap_y if exit_y > gap_y else 0
        axes = 0
        if room_x:
            axes += _ALONG_X
        if room_y:
            axes += _ALONG_Y

        # The eight directions from -1 to 1 simply slide. A finer heading goes around steps, and stops at a
        # wall that it meets too steeply.
        if longer > 1 and (wall_x or wall_y):
            touches_x = wall_x and not room_x
            touches_y = wall_y and not room_y
            around = touches_x and way_around_step(is_free, (x, y), (sign_x, 0), dx, dy)
            if touches_y and not around:
                around = way_around_step(is_free, (x, y), (0, sign_y), dx, dy)
            if around:
                corner, past_corner = around
                if not corners:  # the first step; see _SPARE_TILES
                    budget += budget // 2 + _SPARE_TILES * 100_000
                corners.append(len(points) + 1)
                points += ((x, y), corner)
                budget -= 1000 * (abs(past_corner[0] - x) + abs(past_corner[1] - y))
                x, y = past_corner
                leg_axes = None
                continue
            if touches_x and not leads_along(0, sign_y, dx, dy):
                break
            if touches_y and not leads_along(sign_x, 0, dx, dy):
                break

        move_cost = slanted_cost if axes == _SLANTED else 1000
        if not axes or budget < move_cost:
            break

        is_new_leg = axes != leg_axes
        # Rounding could move a shallow leg into a solid tile of the row or column that it has just left.
        if not is_new_leg and is_shallow_x and exit_y > _JUST_ENTERED and points[-1][1] // 100 != row:
            is_new_leg = not is_free(column + sign_x, row - sign_y)
        if not is_new_leg and is_shallow_y and exit_x > _JUST_ENTERED and points[-1][0] // 100 != column:
            is_new_leg = not is_free(column - sign_x, row + sign_y)
        if is_new_leg:
            points.append((x, y))
            leg_axes = axes
            carry_x = carry_y = 0

        # Move until the room on one axis or the budget is used up.
        if axes == _SLANTED:
            # The moves that use up the room on each axis. `-(-a // b)` divides and rounds up.
            moves_x = -((carry_x - room_x * longer) // size_x)
            moves_y = -((carry_y - room_y * longer) // size_y)
            moves = moves_x if moves_x < moves_y else moves_y
        else:
            moves = room_x + room_y  # one of them is 0
        if moves * move_cost > budget:
            moves = budget // move_cost
        budget -= moves * move_cost
        if axes == _SLANTED:
            carry_x += moves * size_x
            carry_y += moves * size_y
            x += carry_x // longer * sign_x
            y += carry_y // longer * sign_y
            carry_x %= longer
            carry_y %= longer
        elif room_x:
            x += moves * sign_x
        else:
            y += moves * sign_y
    points.append((x, y))
    return points, corners
