"""A uniform grid that finds the points within a circle.

A lookup reads either the cells that the circle touches or all non-empty cells, whichever are fewer. It
therefore never costs more than a full scan, whatever the radius.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Set
from itertools import product
from math import floor, frexp

Point = tuple[float, float]

View = tuple[float, float, float]
"""(x, y, radius) of a circle; points on its edge are inside."""

Cell = tuple[int, int]

MIN_CELL_SIZE = 2.0**-20
"""Lower bound, so that radius 0 does not give cells of size 0."""


def cell_size(radius: float) -> float:
    """The cell size for circles of this radius: one circle touches at most nine cells."""
    return max(MIN_CELL_SIZE, 2.0 ** frexp(radius)[1])


def is_inside(point: Point, view: View) -> bool:
    """Whether a point is in the circle, by the same formula as `Grid.within`."""
    px, py = point
    x, y, radius = view
    return (px - x) * (px - x) + (py - y) * (py - y) <= radius * radius


class Grid[K: Hashable]:
    """Points indexed by key and by cell."""

    def __init__(self, size: float = 64.0) -> None:
        self.size = size
        self._cells: dict[Cell, dict[K, Point]] = {}
        self._points: dict[K, Point] = {}

    def __len__(self) -> int:
        return len(self._points)

    def __contains__(self, number: object) -> bool:
        return number in self._points

    def keys(self) -> Set[K]:
        """Return the keys of all points."""
        return self._points.keys()

    def position_of(self, number: K) -> Point | None:
        """Return a point's position, or None."""
        return self._points.get(number)

    def put(self, number: K, point: Point) -> Point | None:
        """Add or move a point, and return its previous position."""
        former = self._points.get(number)
        size = self.size
        if former == point:
            return former
        cell = floor(point[0] / size), floor(point[1] / size)
        if former is not None and (floor(former[0] / size), floor(former[1] / size)) != cell:
            self._remove(number, former)
        self._points[number] = self._cells.setdefault(cell, {})[number] = point
        return former

    def drop(self, number: K) -> None:
        """Remove a point if it is there."""
        former = self._points.pop(number, None)
        if former is not None:
            self._remove(number, former)

    def within(self, view: View) -> set[K]:
        """Return the keys of the points in the circle."""
        x, y, radius = view
        size = self.size
        cells = self._cells
        square = radius * radius
        left, right = floor((x - radius) / size), floor((x + radius) / size)
        low, high = floor((y - radius) / size), floor((y + radius) / size)
        near: Iterable[dict[K, Point] | None] = cells.values()
        if (right - left + 1) * (high - low + 1) <= len(cells):
            near = map(cells.get, product(range(left, right + 1), range(low, high + 1)))
        return {
            number
            for points in near
            if points
            for number, (px, py) in points.items()
            if (px - x) * (px - x) + (py - y) * (py - y) <= square
        }

    def resize(self, size: float) -> None:
        """Change the cell size."""
        self.size = size
        points = self._points
        self._cells = {}
        for number, point in points.items():
            self._cells.setdefault(self._cell(point), {})[number] = point

    def _cell(self, point: Point) -> Cell:
        return floor(point[0] / self.size), floor(point[1] / self.size)

    def _remove(self, number: K, point: Point) -> None:
        cell = self._cell(point)
        points = self._cells[cell]
        del points[number]
        if not points:
            del self._cells[cell]

    def check_invariants(self) -> None:
        """Each point is in exactly its own cell, and no cell is empty."""
        listed = [(number, cell) for cell, points in self._cells.items() for number in points]
        assert len(listed) == len(self._points) and all(self._cells.values())
        for number, cell in listed:
            assert self._cell(self._points[number]) == cell
            assert self._cells[cell][number] == self._points[number]
