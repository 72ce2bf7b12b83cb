"""Finds routes around walls: A* from libtcod in a window of the map, then string pulling."""

from __future__ import annotations

import threading
from math import ceil, hypot
from typing import Final

import numpy as np
from tcod.path import AStar

from connserver.world.maps.grid import WALL_DISTANCE, Grid, check_search_distance, to_hundredths
from connserver.world.maps.objects import Point

DETOUR_TILES: Final = 6
"""The first search covers the rectangle of start and goal plus this border, which is enough for most."""
ROUNDING_MARGIN: Final = 0.01
"""A straight route keeps this far from corners, so that its points are still free after rounding."""
REUSED_TILES: Final = 32
"""Windows up to this size share one `_Search`, because creating it takes longer than a short search."""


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
    """Searches one grid. Results depend only on the arguments."""

    def __init__(self, grid: Grid) -> None:
        self._grid = grid
        self._blocked = np.frombuffer(grid.cells, np.bool_).reshape(grid.height, grid.width)

    def find(self, x0: float, y0: float, x1: float, y1: float, max_distance: float) -> list[float] | None:
        """Return a flat route in hundredths of tiles, or None if there is none within `max_distance`."""
        check_search_distance(max_distance)
        grid = self._grid
        if not (grid.is_free(x0, y0) and grid.is_free(x1, y1)) or hypot(x1 - x0, y1 - y0) > max_distance:
            return None
        x0, y0 = to_hundredths(x0) / 100, to_hundredths(y0) / 100
        x1, y1 = to_hundredths(x1) / 100, to_hundredths(y1) / 100
        if grid.is_clear(x0, y0, x1, y1, ROUNDING_MARGIN):
            return [x0, y0, x1, y1]
        start, goal, radius = (int(x0), int(y0)), (int(x1), int(y1)), ceil(max_distance)
        left, right = sorted((start[0], goal[0]))
        top, bottom = sorted((start[1], goal[1]))
        near = (left - DETOUR_TILES, top - DETOUR_TILES, right + DETOUR_TILES, bottom + DETOUR_TILES)
        far = (start[0] - radius, start[1] - radius, start[0] + radius, start[1] + radius)
        near = (max(near[0], far[0]), max(near[1], far[1]), min(near[2], far[2]), min(near[3], far[3]))
        centers = self._search(start, goal, near) or self._search(start, goal, far)
        if not centers:
            return None
        points = self._pull_tight([(x0, y0), *centers, (x1, y1)])
        return [coordinate for point in points for coordinate in point]

    def _search(
        self, start: tuple[int, int], goal: tuple[int, int], window: tuple[int, int, int, int]
    ) -> list[Point]:
        """Return the centers of the tiles from start to goal, or nothing if the window has no path."""
        left, top, right, bottom = max(0, window[0]), max(0, window[1]), window[2], window[3]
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

    def _pull_tight(self, points: list[Point]) -> list[Point]:
        """Drop the points that a straight line can skip. Each point must be reachable from the previous."""
        is_clear = self._grid.is_clear
        route, reached, last = [points[0]], 0, len(points) - 1
        while reached < last:
            x, y = route[-1]
            # Look ahead in growing strides, and bisect after the first obstacle.
            reached, hidden, stride = reached + 1, last + 1, 4
            while reached + 1 < hidden:
                ahead = min(reached + stride, last) if hidden > last else (reached + hidden) // 2
                if is_clear(x, y, *points[ahead], WALL_DISTANCE):
                    reached, stride = ahead, stride * 2
                else:
                    hidden = ahead
            point = points[reached]
            while len(route) > 1 and is_clear(*route[-2], *point, WALL_DISTANCE):
                route.pop()
            if point != route[-1]:
                route.append(point)
        return route
