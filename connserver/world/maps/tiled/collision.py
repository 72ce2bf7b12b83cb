"""Decides which tiles are solid and opaque, from a map's tile layers and objects."""

from __future__ import annotations

from itertools import pairwise
from math import ceil, floor
from typing import Final

import numpy as np
from numpy.typing import NDArray

from connserver.world.maps.contents import MapError
from connserver.world.maps.objects import MapObject, Point, Properties, row_crossings
from connserver.world.maps.tiled.references import ID_MASK, Tilesets
from connserver.world.maps.tiled.shapes import rounded_rectangle

SOLID_LAYER_NAMES: Final = frozenset({"collision", "collisions", "walls"})
SOLID_PROPERTIES: Final = ("solid", "collides")
MAX_DRAWING_STEPS: Final = 5_000_000
"""Bounds the time spent on solid objects to a few seconds. A step is one edge in one row of tiles."""
INSET: Final = 1e-6


def flag(properties: Properties, *names: str) -> bool | None:
    """Return the first of these properties that is set, as a boolean. It may be a string or a number."""
    for name in names:
        for key, value in properties.items():
            if key.lower() == name:
                return str(value).lower() not in ("false", "0", "0.0", "no")
    return None


def first_set(*flags: bool | None) -> bool | None:
    """Return the first flag that is not None."""
    return next((value for value in flags if value is not None), None)


class Collision:
    """Collects the solid and opaque tiles. Without `use_properties`, only a layer makes something solid."""

    def __init__(self, width: int, height: int, tilesets: Tilesets, *, use_properties: bool) -> None:
        self.solid: Final = np.zeros((height, width), np.bool_)
        self.opaque: Final = np.zeros((height, width), np.bool_)
        self._use_properties = use_properties
        self._steps = 0
        self._tiles = {
            gid: (*self._flags(tile.values()), bool(tile.objectgroup and tile.objectgroup.objects))
            for gid, tile in tilesets.tiles.items()
        }

    def _flags(self, properties: Properties) -> tuple[bool | None, bool | None]:
        return flag(properties, *SOLID_PROPERTIES) if self._use_properties else None, flag(
            properties, "opaque"
        )

    def add_tiles(self, gids: NDArray[np.uint32], solid: bool | None, opaque: bool | None) -> None:
        """Add a tile layer with its own flags. A tile's flags override them, unless `solid` is False."""
        if solid is False and not opaque:
            return
        default = (bool(solid), bool(first_set(opaque, solid)))
        exceptions: tuple[list[int], list[int]] = [], []
        for gid, (tile_solid, tile_opaque, has_shapes) in self._tiles.items():
            is_solid = solid is not False and bool(first_set(tile_solid, solid, has_shapes))
            for index, value in enumerate((is_solid, first_set(tile_opaque, opaque, is_solid))):
                if value != default[index]:
                    exceptions[index].append(gid)
        for mask, is_default, listed in zip((self.solid, self.opaque), default, exceptions, strict=True):
            if is_default or listed:
                for top in range(0, len(gids), 256):  # in bands, to keep temporary arrays small
                    ids = gids[top : top + 256] & ID_MASK
                    mask[top : top + 256] |= (ids != 0) & np.isin(ids, listed, invert=is_default)

    def add_object(self, item: MapObject, solid: bool | None, opaque: bool | None) -> None:
        """Add an object of a layer with these flags, which the object's properties override."""
        own_solid, own_opaque = self._flags(item.properties)
        solid = solid is not False and bool(first_set(own_solid, solid))
        opaque = first_set(own_opaque, opaque, solid)
        masks = [mask for mask, is_set in ((self.solid, solid), (self.opaque, opaque)) if is_set]
        if not masks or item.shape == "point":
            return
        for rows, columns in self._cover(item):
            for mask in masks:
                mask[rows, columns] = True

    def _cover(self, item: MapObject) -> list[tuple[slice, slice]]:
        """Return the rectangles of tiles that an object blocks."""
        if item.shape == "rectangle":
            rows = _snap(item.y, item.height)
            self._spend(min(rows.stop - rows.start, len(self.solid)))
            return [(rows, _snap(item.x, item.width))]
        points = item.points
        if item.shape == "ellipse":
            outline = rounded_rectangle(item.width, item.height, item.width / 2, item.height / 2)
            points = tuple((item.x + x, item.y + y) for x, y in outline)
        is_closed = item.shape != "polyline"
        edges = list(pairwise((*points, points[0]) if is_closed else points))
        # A polygon that only touches a tile leaves it free, but a line along a tile border must block.
        inset = INSET if is_closed else 0
        covered = []
        for row in range(max(0, floor(item.y)), min(len(self.solid), floor(item.y + item.height) + 1)):
            self._spend(len(edges))
            spans = [span for a, b in edges if (span := _clip(a, b, row + inset, row + 1 - INSET))]
            if is_closed:
                crossings = sorted(row_crossings(points, row + 0.5))
                spans += zip(crossings[::2], crossings[1::2], strict=True)
            covered += [
                (slice(row, row + 1), _tiles(floor(left + inset), floor(right - inset) + 1))
                for left, right in spans
            ]
        return covered

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > MAX_DRAWING_STEPS:
            raise MapError(
                "its solid objects are too many or too complex; paint them on a tile layer instead"
            )


def _clip(a: Point, b: Point, top: float, bottom: float) -> tuple[float, float] | None:
    """Return the range of x that an edge covers between two heights, if any."""
    (ax, ay), (bx, by) = (a, b) if a[1] < b[1] else (b, a)
    if by < top or ay > bottom:
        return None
    if ay != by:
        slope = (bx - ax) / (by - ay)
        ax, bx = ax + (max(ay, top) - ay) * slope, ax + (min(by, bottom) - ay) * slope
    return min(ax, bx), max(ax, bx)


def _snap(start: float, length: float) -> slice:
    """Return the tiles whose centers are in a range, or else the tile at the range's center."""
    first, end = ceil(start - 0.5), ceil(start + length - 0.5)
    if first == end:
        first = floor(start + length / 2)
        end = first + 1
    return _tiles(first, end)


def _tiles(first: int, end: int) -> slice:
    return slice(max(0, first), max(0, end))
