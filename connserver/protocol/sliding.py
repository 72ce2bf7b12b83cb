"""The route of a steered avatar; see "Sliding along walls" in docs/reference/netcode.md.

Clients predict it, so every step is in integers, and must stay identical to the client libraries. Points are
in hundredths of a tile, and budgets in thousandths of that. The only square roots are rounded up to integers,
which is exact in 64-bit floats.

Invariant: no leg touches a solid tile, even after a 3D map has rounded its ends down by up to 3.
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

    Moving one hundredth of a tile along an axis costs 1000 of `budget`. For each axis, `exit_*` is the
    distance into the next tile, and `room_*` is how much of that can be walked. Both are 0 if the direction
    lacks that axis. `wall_*` says that the next tile is solid, and `closed_*` that it must not be entered,
    because of that wall or a corner.
    """
    sign_x, sign_y, size_x, size_y = (dx > 0) - (dx < 0), (dy > 0) - (dy < 0), abs(dx), abs(dy)
    longer = size_x if size_x > size_y else size_y
    # The cost of a slanted move by one hundredth along the longer axis.
    slanted_cost = longer and ceil(1000 * sqrt(dx * dx + dy * dy) / longer)
    # Of the way into the next tile, this much is not taken if it is a wall, to stop 0.25 tiles before it.
    gap_x, gap_y = 25 if dx > 0 else 26, 25 if dy > 0 else 26
    is_shallow_x, is_shallow_y = 3 * size_y < size_x, 3 * size_x < size_y
    points: list[Pair] = []
    corners: list[int] = []
    leg = None  # the `axes` of the current leg; None makes the next move begin a new one
    carry_x = carry_y = 0  # what it has moved beyond whole hundredths, times `longer`
    while budget >= 1000:
        i, j = x // 100, y // 100  # the tile's column and row
        exit_x = room_x = dx and (100 - x % 100 if dx > 0 else x % 100 + 1)
        exit_y = room_y = dy and (100 - y % 100 if dy > 0 else y % 100 + 1)
        wall_x, wall_y = dx and not is_free(i + sign_x, j), dy and not is_free(i, j + sign_y)
        closed_x, closed_y = wall_x, wall_y
        if dx and dy and not (wall_x or wall_y or is_free(i + sign_x, j + sign_y)):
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
            touches_x, touches_y = wall_x and not room_x, wall_y and not room_y
            around = touches_x and way_around_step(is_free, (x, y), (sign_x, 0), dx, dy)
            around = around or (touches_y and way_around_step(is_free, (x, y), (0, sign_y), dx, dy))
            if around:
                if not corners:
                    budget += budget // 2 + _SPARE_TILES * 100_000
                corners.append(len(points) + 1)
                points += ((x, y), around[0])
                budget -= 1000 * (abs(around[1][0] - x) + abs(around[1][1] - y))
                (x, y), leg = around[1], None
                continue
            if (touches_x and not leads_along(0, sign_y, dx, dy)) or (
                touches_y and not leads_along(sign_x, 0, dx, dy)
            ):
                break

        cost = slanted_cost if axes == _SLANTED else 1000
        if not axes or budget < cost:
            break
        is_new_leg = axes != leg
        # Rounding could move a shallow leg into a solid tile of the row or column that it has just left.
        if not is_new_leg and is_shallow_x and exit_y > _JUST_ENTERED and points[-1][1] // 100 != j:
            is_new_leg = not is_free(i + sign_x, j - sign_y)
        if not is_new_leg and is_shallow_y and exit_x > _JUST_ENTERED and points[-1][0] // 100 != i:
            is_new_leg = not is_free(i - sign_x, j + sign_y)
        if is_new_leg:
            points.append((x, y))
            leg, carry_x, carry_y = axes, 0, 0
        if axes == _SLANTED:  # counted along the longer axis
            # The moves that use up the room on each axis. `-(-a // b)` divides and rounds up.
            count_x = -((carry_x - room_x * longer) // size_x)
            count_y = -((carry_y - room_y * longer) // size_y)
            count = count_x if count_x < count_y else count_y
        else:
            count = room_x + room_y
        if count * cost > budget:
            count = budget // cost
        budget -= count * cost
        if axes == _SLANTED:
            carry_x, carry_y = carry_x + count * size_x, carry_y + count * size_y
            x, y = x + carry_x // longer * sign_x, y + carry_y // longer * sign_y
            carry_x, carry_y = carry_x % longer, carry_y % longer
        elif room_x:
            x += count * sign_x
        else:
            y += count * sign_y
    points.append((x, y))
    return points, corners
