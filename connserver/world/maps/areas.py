"""A spatial index of a map's areas, for the ones at a point."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from math import floor
from typing import Final

from connserver.world.maps.objects import MapObject, Point, border_fractions, is_area

CELL_TILES: Final = (8, 64, 512, 4096)
"""The cell sizes of the index. An area is listed in the finest grid in which it spans few cells."""
MAX_SPAN_CELLS: Final = 3


class AreaIndex:
    """Finds areas by position."""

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
        width, height = self._width, self._height
        left = left if left > 0.0 else 0
        right = right if right < width else width
        top = top if top > 0.0 else 0
        bottom = bottom if bottom < height else height
        columns = range(floor(left) // size, floor(right) // size + 1)
        return product(columns, range(floor(top) // size, floor(bottom) // size + 1))

    def bordering(self, left: float, top: float, right: float, bottom: float) -> set[MapObject]:
        """Return the areas whose border may touch a rectangle."""
        areas = set()
        objects = self._objects
        for size, grid in self._grids.items():
            for cell in self._cells(size, left, top, right, bottom):
                for number in grid.get(cell, ()):
                    area = objects[number]
                    x, y = area.x, area.y
                    if x <= right and y <= bottom and left <= x + area.width and top <= y + area.height:
                        encloses = (
                            x < left and y < top and right < x + area.width and bottom < y + area.height
                        )
                        if not encloses or area.shape != "rectangle":
                            areas.add(area)
        return areas

    def borders_along(self, start: Point, end: Point) -> list[float]:
        """Return where a line crosses the borders of areas, as ascending fractions of its length."""
        (left, right), (top, bottom) = sorted((start[0], end[0])), sorted((start[1], end[1]))
        areas = self.bordering(left, top, right, bottom)
        return sorted([part for area in areas for part in border_fractions(area, start, end) if 0 < part < 1])

    def at(self, x: float, y: float) -> list[MapObject]:
        """Return the areas that contain a point of the map, in the order of the map's objects."""
        if not (0 <= x < self._width and 0 <= y < self._height):
            return []
        numbers: list[int] = []
        for size, grid in self._grids.items():
            numbers += grid.get((floor(x) // size, floor(y) // size), ())
        if not numbers:
            return []
        objects = self._objects
        return [objects[number] for number in sorted(numbers) if objects[number].contains(x, y)]
