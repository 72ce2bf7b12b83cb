"""Finds routes: a straight line, a detour, or else A* in a window of the map, then string pulling."""

from __future__ import annotations

import threading
from collections.abc import Callable
from math import ceil, floor, hypot, inf
from typing import Any, Final, TypeAlias

import numpy as np
from tcod.path import AStar

from connserver.protocol.routes import to_hundredths
from connserver.world.maps.detours import find_detour
from connserver.world.maps.grid import WALL_DISTANCE, Grid, Tile, check_search_distance
from connserver.world.maps.objects import Point

MAX_DETOUR_TILES: Final = 4.0
"""If a detour adds more than this to the straight line, a search may find a much shorter route."""
BORDER_TILES: Final = 6
"""The first search covers the rectangle of start and goal plus this border, which is enough for most."""
ROUNDING_MARGIN: Final = 0.01
"""A straight route keeps this far from corners, so that its points are still free after rounding."""
REUSED_TILES: Final = 32
"""Windows up to this size share one `_Search`, because creating it takes longer than a short search."""

Window: TypeAlias = tuple[int, int, int, int]
"""Left, top, right and bottom, in tiles and inclusive. It can reach beyond the map."""


class _Search:
    """A* over the tiles in `is_free`, without diagonal steps, because libtcod's would cut corners."""

    def __init__(self, height: int, width: int) -> None:
        self.is_free = np.zeros((height, width), np.bool_)
        astar = AStar(self.is_free, diagonal=0)
        if not astar._path_c:  # tcod does not check this allocation, and every search would find nothing
            raise MemoryError(f"not enough memory to search {width} × {height} tiles for a path")
        self.get_path = astar.get_path


class _Reusable(threading.local):
    """Per thread, because background functions can find paths too."""

    def __init__(self) -> None:
        self.search = _Search(REUSED_TILES, REUSED_TILES)


_reusable = _Reusable()


class Pathfinder:
    """Searches one grid. `load` is called with the bounds of each window before it is searched."""

    def __init__(self, grid: Grid, load: Callable[[int, int, int, int], object] | None = None) -> None:
        self._load = load
        self._grid = grid
        self._blocked = np.frombuffer(grid.cells, np.bool_).reshape(grid.height, grid.width)

    def find(self, x0: float, y0: float, x1: float, y1: float, max_distance: float) -> list[float] | None:
        """Return a flat route, rounded to 1/100 tile, or None if there is none within `max_distance`."""
        check_search_distance(max_distance)
        grid = self._grid
        distance = hypot(x1 - x0, y1 - y0) if grid.is_free(x0, y0) and grid.is_free(x1, y1) else inf
        if distance > max_distance:
            return None
        x0, y0 = to_hundredths(x0) / 100, to_hundredths(y0) / 100
        x1, y1 = to_hundredths(x1) / 100, to_hundredths(y1) / 100
        obstacle = grid.obstacle(x0, y0, x1, y1, ROUNDING_MARGIN)
        if obstacle is None:
            return [x0, y0, x1, y1]
        start, goal = (x0, y0), (x1, y1)
        points = find_detour(grid, start, goal, obstacle, min(MAX_DETOUR_TILES, max_distance - distance))
        if points is None:
            first, last = (floor(x0), floor(y0)), (floor(x1), floor(y1))
            near, far = search_windows(first, last, ceil(max_distance))
            centers = self._search(first, last, near) or self._search(first, last, far)
            if not centers:
                return None
            points = pull_tight([start, *centers, goal], grid.obstacle)[1:]
        route = [x0, y0]
        for point in points:
            route += point
        return route

    def _search(self, start: Tile, goal: Tile, window: Window) -> list[Point]:
        """Return the centers of the tiles from start to goal, or nothing if the window has no path."""
        left, top, right, bottom = max(0, window[0]), max(0, window[1]), window[2], window[3]
        if self._load is not None:
            self._load(*window)
        blocked = self._blocked[top : bottom + 1, left : right + 1]
        height, width = blocked.shape
        search = _reusable.search if max(height, width) <= REUSED_TILES else _Search(height, width)
        search.is_free.fill(False)
        np.logical_not(blocked, out=search.is_free[:height, :width])
        # The search runs backwards, because an unreachable goal is usually in a small enclosure, which is
        # quickly exhausted.
        tiles = search.get_path(goal[1] - top, goal[0] - left, start[1] - top, start[0] - left)
        if not tiles:
            return []
        centers = [(left + column + 0.5, top + row + 0.5) for row, column in reversed(tiles)]
        return [*centers, (goal[0] + 0.5, goal[1] + 0.5)]


def search_windows(start: Tile, goal: Tile, radius: int) -> tuple[Window, Window]:
    """Return where to search: near the ends first, and then everywhere within `radius` of the start."""
    left, right = sorted((start[0], goal[0]))
    top, bottom = sorted((start[1], goal[1]))
    near = (left - BORDER_TILES, top - BORDER_TILES, right + BORDER_TILES, bottom + BORDER_TILES)
    far = (start[0] - radius, start[1] - radius, start[0] + radius, start[1] + radius)
    return (max(near[0], far[0]), max(near[1], far[1]), min(near[2], far[2]), min(near[3], far[3])), far


def pull_tight[P: tuple[Any, ...]](points: list[P], obstacle: Callable[..., object]) -> list[P]:
    """Drop the points that a straight line can skip. Each point must be reachable from the previous.

    `obstacle` takes the items of two points and a margin, like `Grid.obstacle`.
    """
    route = [points[0]]
    reached = 0
    last = len(points) - 1
    margin = (WALL_DISTANCE,)
    while reached < last:
        origin = route[-1]
        # Look ahead in growing strides, and bisect after the first obstacle.
        reached = reached + 1
        hidden = last + 1  # the first point that is known to be behind an obstacle; none so far
        stride = 4
        while reached + 1 < hidden:
            ahead = min(reached + stride, last) if hidden > last else (reached + hidden) // 2
            if not obstacle(*(origin + points[ahead] + margin)):
                reached = ahead
                stride = stride * 2
            else:
                hidden = ahead
        point = points[reached]
        while len(route) > 1 and not obstacle(*(route[-2] + point + margin)):
            route.pop()
        if point != route[-1]:
            route.append(point)
    return route
