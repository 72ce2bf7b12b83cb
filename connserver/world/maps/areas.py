"""A spatial index of a map's areas, for the ones at a point or along a route."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise, product
from math import hypot
from typing import Final

from connserver.world.maps.grid import TOUCH
from connserver.world.maps.objects import MapObject, is_area, line_crossings

CELL_TILES: Final = (8, 64, 512, 4096)
"""The cell sizes of the index. An area is listed in the finest grid in which it spans few cells."""
MAX_SPAN_CELLS: Final = 3


class AreaIndex:
    """Finds areas by position. Results are in the order of the map's objects."""

    def __init__(self, objects: Sequence[MapObject], width: int, height: int) -> None:
        self._objects = objects
        self._width, self._height = width, height
        self._grids: dict[int, dict[tuple[int, int], list[int]]] = {}
        for number, area in enumerate(objects):
            if is_area(area):
                span = max(area.width, area.height) / MAX_SPAN_CELLS
                size = next((size for size in CELL_TILES if span <= size), CELL_TILES[-1])
                grid = self._grids.setdefault(size, {})
                for cell in self._cells(size, area.x, area.y, area.x + area.width, area.y + area.height):
                    grid.setdefault(cell, []).append(number)

    def _cells(
        self, size: int, left: float, top: float, right: float, bottom: float
    ) -> Iterator[tuple[int, int]]:
        """Return the cells that a rectangle overlaps within the map."""
        columns = range(int(max(left, 0)) // size, int(min(right, self._width)) // size + 1)
        return product(columns, range(int(max(top, 0)) // size, int(min(bottom, self._height)) // size + 1))

    def at(self, x: float, y: float) -> list[MapObject]:
        """Return the areas that contain a point of the map."""
        if not (0 <= x < self._width and 0 <= y < self._height):
            return []
        numbers: list[int] = []
        for size, grid in self._grids.items():
            numbers += grid.get((int(x) // size, int(y) // size), ())
        if not numbers:
            return []
        objects = self._objects
        return [objects[number] for number in sorted(numbers) if objects[number].contains(x, y)]

    def along(self, route: Sequence[float]) -> list[tuple[float, MapObject]]:
        """Return the distance and the area of each step from outside an area into it, nearest first."""
        if not self._grids:
            return []
        entries: list[tuple[float, int]] = []
        walked = 0.0
        for index in range(0, len(route) - 3, 2):
            x0, y0, x1, y1 = route[index : index + 4]
            left, top, right, bottom = min(x0, x1), min(y0, y1), max(x0, x1), max(y0, y1)
            numbers: set[int] = set()
            for size, grid in self._grids.items():
                for cell in self._cells(size, left, top, right, bottom):
                    numbers.update(grid.get(cell, ()))
            length = hypot(x1 - x0, y1 - y0)
            for number in numbers:
                area = self._objects[number]
                if left - area.width <= area.x <= right and top - area.height <= area.y <= bottom:
                    entries += ((walked + t * length, number) for t in _entries(area, x0, y0, x1, y1))
            walked += length
        return [(distance, self._objects[number]) for distance, number in sorted(entries)]


def _entries(area: MapObject, x0: float, y0: float, x1: float, y1: float) -> Iterator[float]:
    """Yield the fractions of a line at which it enters the area."""
    was_inside = area.contains(x0, y0)
    crossings = sorted(t for t in line_crossings(area, x0, y0, x1, y1) if 0 < t < 1)
    for begin, end in pairwise((0.0, *crossings, 1.0)):
        if end - begin > TOUCH:
            middle = (begin + end) / 2
            is_inside = area.contains(x0 + (x1 - x0) * middle, y0 + (y1 - y0) * middle)
            if is_inside and not was_inside:
                yield begin
            was_inside = is_inside
    # A line that ends on the area's edge must report it, because the next line will start inside.
    if not was_inside and area.contains(x1, y1):
        yield 1.0
