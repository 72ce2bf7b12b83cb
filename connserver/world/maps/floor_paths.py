"""Finds routes across floors: a straight line, a detour, or else A* in a window, then string pulling."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import ceil, dist, floor, inf
from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray
from tcod.path import CustomGraph, Pathfinder

from connserver.world.maps.detours import find_detour
from connserver.world.maps.floors import MIN_HEADROOM, NONE, STEPS, Floors
from connserver.world.maps.grid import POCKET_TILES, WALL_DISTANCE, Tile, clamp_into
from connserver.world.maps.pathfinding import (
    MAX_DETOUR_TILES,
    ROUNDING_MARGIN,
    Window,
    pull_tight,
    search_windows,
)

Waypoint: TypeAlias = tuple[float, float, int]
"""A point and its node."""
Band: TypeAlias = tuple[float, float]
"""The lowest and highest level to search."""

MAX_SEARCHED_FLOORS: Final = 3
"""A search covers at most as many nodes as this many whole floors have within its reach."""

_ALL_LEVELS: Final[Band] = 1, inf
_FIRST_RADIUS: Final = 8


def find_path(
    floors: Floors, start: Waypoint, goal: Waypoint, max_distance: float, load: Callable[..., object] | None
) -> list[float] | None:
    """Like `Pathfinder.find`, between free nodes. `load` is called with each window before it is searched."""

    def is_blocked(x0: float, y0: float, node: int, x1: float, y1: float, end: int, margin: float) -> bool:
        return floors.walk(node, x0, y0, x1, y1, margin)[0] != end

    end, obstacle = floors.walk(start[2], *start[:2], *goal[:2], ROUNDING_MARGIN)
    if end == goal[2]:
        return [*start[:2], *goal[:2]]
    if obstacle and (detour := _find_detour(floors, start, goal, obstacle, max_distance)):
        return detour
    for window, band in _limits(floors, start, goal, ceil(max_distance)):
        if load is not None:
            load(*window)
        if centers := _search(floors, start[2], goal[2], window, band):
            points = pull_tight([start, *centers, goal], is_blocked)
            return [coordinate for point in points for coordinate in point[:2]]
    return None


def _limits(floors: Floors, start: Waypoint, goal: Waypoint, radius: int) -> Iterator[tuple[Window, Band]]:
    """Like `search_windows`. Among many floors, the second is reduced, or a click could stall a worker."""
    ends = (floor(start[0]), floor(start[1])), (floor(goal[0]), floor(goal[1]))
    near, far = search_windows(*ends, radius)
    band = _ALL_LEVELS
    yield near, band
    allowed = MAX_SEARCHED_FLOORS * (2 * radius + 1) ** 2
    while far != near:
        if np.count_nonzero(_nodes_within(floors, far, band)) <= allowed:
            yield far, band
            return
        if band is _ALL_LEVELS:
            # Too many nodes: first leave out the levels far from both ends, then shrink the window.
            lower, upper = sorted((floors.level[start[2]], floors.level[goal[2]]))
            band = max(lower - 2 * MIN_HEADROOM, 1), upper + 2 * MIN_HEADROOM
        else:
            radius = radius * 4 // 5
            left, top, right, bottom = search_windows(*ends, radius)[1]
            far = min(left, near[0]), min(top, near[1]), max(right, near[2]), max(bottom, near[3])


def _nodes_within(floors: Floors, window: Window, band: Band) -> NDArray[np.bool_]:
    levels = floors.levels[:, max(window[1], 0) : window[3] + 1, max(window[0], 0) : window[2] + 1]
    return (band[0] <= levels) & (levels <= band[1])


def _find_detour(
    floors: Floors, start: Waypoint, goal: Waypoint, obstacle: Tile, max_distance: float
) -> list[float] | None:
    """Guess a way around an obstacle on the floor of the start, and return it if the ground leads there."""
    x, y, node = start
    slack = min(MAX_DETOUR_TILES, max_distance - dist(start[:2], goal[:2]))
    route = [x, y]
    for point in find_detour(floors.grids[node // floors.area], (x, y), goal[:2], obstacle, slack) or ():
        if (node := floors.walk(node, route[-2], route[-1], *point, WALL_DISTANCE)[0]) == NONE:
            return None
        route += point
    return route if node == goal[2] else None


def _search(floors: Floors, start: int, goal: int, window: Window, band: Band) -> list[Waypoint]:
    """Return the centers of the nodes from start to goal, or nothing if the window has no path."""
    left, top = max(window[0], 0), max(window[1], 0)
    rows, columns = slice(top, window[3] + 1), slice(left, window[2] + 1)
    is_free = ~floors.solid_in(rows, columns) & _nodes_within(floors, window, band)
    # The arrays are indexed by floor, row and column. Floors above the highest free node are cut off.
    count = int(np.flatnonzero(is_free.any(axis=(1, 2)))[-1]) + 1
    is_free = is_free[:count]
    links = floors.links[:, :count, rows, columns]
    # By side and node: how many floors a step goes up. Without a link it is `count`, which matches no edge.
    climbs = np.where(links, links - np.arange(1, count + 1, dtype=np.int8)[:, None, None], count)
    graph = CustomGraph(is_free.shape)
    graph.set_heuristic(cardinal=1)
    for side, (right, down) in enumerate(STEPS):
        for climb in range(1 - count, count):
            if (condition := climbs[side] == climb).any():
                graph.add_edge((climb, down, right), cost=is_free, condition=condition)

    def index(node: int) -> tuple[int, int, int]:
        row, column = divmod(node % floors.area, floors.width)
        return node // floors.area, row - top, column - left

    # The search runs backwards, because an unreachable goal is usually in a small enclosure.
    search = Pathfinder(graph)
    search.add_root(index(goal))
    path = (search.path_from(index(start)) + np.array((0, top, left))).tolist()
    centers = [(i + 0.5, j + 0.5, number * floors.area + j * floors.width + i) for number, j, i in path]
    return centers if centers[-1][2] == goal else []


def free_points(
    floors: Floors, x: float, y: float, level: float | None, max_distance: float
) -> Iterator[Waypoint]:
    """Yield a point well inside each free node that a level refers to, from the nearest on."""
    # A small window comes first, because it is cheaper. The second pass skips distances up to `searched`.
    searched = -1.0
    for reach in sorted({min(_FIRST_RADIUS, max_distance), max_distance}):
        left, top = max(floor(x - reach), 0), max(floor(y - reach), 0)
        window = slice(top, max(floor(y + reach) + 1, 0)), slice(left, max(floor(x + reach) + 1, 0))
        levels = floors.levels[:, *window].astype(np.int32)
        # For each tile, the floor that is nearest to the level.
        numbers = np.where(levels, abs(levels - (level or 0)), np.inf).argmin(axis=0)
        rows, columns = np.nonzero(~np.take_along_axis(floors.solid_in(*window), numbers[None], 0)[0])
        grounds = levels[numbers[rows, columns], rows, columns]
        rows, columns = rows + top, columns + left
        # Along each axis, the distance to the middle half of the tile, where `clamp_into` puts the point.
        gaps = (np.maximum(abs(tiles + 0.5 - at) - 0.25, 0) for tiles, at in ((columns, x), (rows, y)))
        distances = np.hypot(*gaps)
        order = np.flatnonzero((searched < distances) & (distances <= reach))
        order = order[np.argsort(distances[order], kind="stable")]
        searched = reach
        while len(order):
            first = order[0]
            order = order[1:]
            point = clamp_into(x, int(columns[first])), clamp_into(y, int(rows[first]))
            if (node := floors.locate(*point, level)) != NONE:
                yield *point, node
            else:  # the wanted floor is close, so the rest of this other floor need not be tried
                order = order[abs(grounds[order] - (level or 0)) < abs(grounds[order] - grounds[first])]


def is_pocket(floors: Floors, node: int) -> bool:
    """Whether a free node is enclosed with so few others that an entity would be trapped there."""
    reached = {node, NONE}
    frontier = [node]
    while frontier:
        node = frontier.pop()
        added = {floors.step(node, side) for side in range(4)} - reached
        reached |= added
        frontier += added
        if len(reached) - 1 > POCKET_TILES:
            return False
    return True
