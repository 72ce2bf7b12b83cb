"""Decides which tiles are solid and opaque, from a map's tile layers and objects.

A `solid` or `opaque` flag of None is not set, and the next rule decides. A *gid* is Tiled's global tile ID:
ID_MASK selects the tile, and the other bits flip it. The *labels* of a layer, tile or object are the names
by which the argument `solid` can refer to it.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise, product
from math import ceil, floor
from typing import Final

import numpy as np
from numpy.typing import NDArray

from connserver.world.maps.areas import AreaIndex
from connserver.world.maps.chunks import OPAQUE, SOLID, TileFlags
from connserver.world.maps.contents import MapError, Solidity
from connserver.world.maps.names import suggests
from connserver.world.maps.objects import MapObject, Point, Properties, is_area, row_crossings
from connserver.world.maps.tiled.pictures import Picture
from connserver.world.maps.tiled.references import ID_MASK, Tilesets
from connserver.world.maps.tiled.schema import Object, Tile
from connserver.world.maps.tiled.shapes import Outline, rounded_rectangle, tile_box

SOLID_LAYER_NAMES: Final = frozenset({"collision", "collisions", "walls"})
SOLID_PROPERTIES: Final = ("solid", "collides")
MAX_DRAWING_STEPS: Final = 5_000_000
"""Bounds the time spent on solid objects to a few seconds. A step is one edge in one row of tiles."""
CELLS_PER_STEP: Final = 100
INSET: Final = 1e-6
"""In tiles. A shape is shrunk by this much, so that it does not block a tile that it only touches."""
RING: Final = ((-1, 0), (-1, 1), (0, 1), (1, 1), (1, 0), (1, -1), (0, -1), (-1, -1))

Cells = NDArray[np.intp]
"""An array of (row, column)."""


def flag(properties: Properties, *names: str) -> bool | None:
    """Return the first of these properties that is set, as a boolean. It may be a string or a number."""
    for name in names:
        for key, value in properties.items():
            if key.lower() == name:
                return str(value).lower() not in ("false", "0", "0.0", "no")
    return None


def labels_of(properties: Properties, *names: str) -> list[str]:
    """Return the names that are not empty, and those of the properties that are true or have no value."""
    flags = [key for key, value in properties.items() if str(value).lower() in ("true", "yes", "1", "")]
    return [label for label in (*names, *flags) if label]


def first_set(*flags: bool | None) -> bool | None:
    """Return the first flag that is not None."""
    return next((value for value in flags if value is not None), None)


def _blocks(
    solid: bool | None, opaque: bool | None, tile: tuple[bool | None, bool | None, bool] | None = None
) -> tuple[bool, bool]:
    """Return whether a tile is solid and opaque. Its flags override its layer's, unless `solid` is False."""
    if solid is False and not opaque:
        return False, False
    tile_solid, tile_opaque, has_shapes = tile or (None, None, False)
    is_solid = solid is not False and bool(first_set(tile_solid, solid, has_shapes))
    return is_solid, bool(first_set(tile_opaque, opaque, is_solid))


class Collision:
    """Collects the solid and opaque tiles, layer by layer.

    `stated` has lower-case keys. Without `use_properties`, only a layer makes something solid.
    """

    def __init__(
        self,
        size: tuple[int, int],
        tile_size: tuple[int, int],
        tilesets: Tilesets,
        stated: Solidity,
        *,
        use_properties: bool,
    ) -> None:
        self.solid: Final = np.zeros(size[::-1], np.bool_)
        self.opaque: Final = np.zeros_like(self.solid)
        self.solid_objects: Final[dict[MapObject, list[MapObject]]] = {}
        """Each with its shapes as they are drawn."""
        self.hitboxes: Final[list[str]] = []
        """The classes or names that keep the collision shapes of tile objects from being solid."""
        self._layer = np.zeros_like(self.solid)
        self._stated = stated
        self._use_properties = use_properties
        self._steps = 0
        self._tile_size = tile_size
        self._tilesets = tilesets
        ends = [*(tileset.firstgid for tileset in tilesets), ID_MASK + 1][1:]
        self._off_grid = [
            (tileset.firstgid, end)
            for tileset, end in zip(tilesets, ends, strict=True)
            if any(
                Picture(tileset, tile, 0, tile_size).on_tile_layer() for tile in (Tile(id=0), *tileset.tiles)
            )
        ]
        """The ranges of IDs of the tilesets with tiles that block other cells than their own."""
        self._plain_tiles: dict[tuple[int, int], int] = {}
        """The results of `_first_alike`, by the tileset's first gid and the flip bits."""
        self._footprints: dict[tuple[int, Point], Cells] = {}
        # For each tile that its tileset describes: (solid, opaque, whether it has collision shapes).
        self._tiles = {
            gid: (
                *self._flags(tile.values(), tile.class_name or tile.type),
                bool(tile.objectgroup and tile.objectgroup.objects),
            )
            for gid, tile in tilesets.tiles.items()
        }

    def _flags(self, properties: Properties, *names: str) -> tuple[bool | None, bool | None]:
        solid = flag(properties, *SOLID_PROPERTIES) if self._use_properties else None
        is_stated = any(self._stated.get(label.lower()) is True for label in labels_of(properties, *names))
        return first_set(solid, is_stated or None), flag(properties, "opaque")

    def end_layer(self) -> int:
        """Return how many tiles were made solid since the last call, whether or not they were before."""
        count = int(np.count_nonzero(self._layer))
        np.logical_or(self.solid, self._layer, out=self.solid)
        self._layer.fill(False)
        return count

    @property
    def special_ids(self) -> list[int]:
        """The tiles for which the `rule` can differ from that of their layer."""
        return list(self._tiles)

    def rule(self, layers: Sequence[tuple[bool | None, bool | None]]) -> TileFlags:
        """Return the rule for the tiles that handlers set, given `solid` and `opaque` of each layer."""
        tiles = self._tiles  # so that the rule does not keep the masks in memory

        def tile_flags(layer: int, gid: int) -> int:
            is_solid, is_opaque = _blocks(*layers[layer], tiles.get(gid & ID_MASK))
            return is_solid * SOLID | is_opaque * OPAQUE if gid & ID_MASK else 0

        return tile_flags

    def add_tiles(
        self, gids: NDArray[np.uint32], offset: Point, solid: bool | None, opaque: bool | None
    ) -> None:
        """Add a tile layer with its own flags. `offset` is in pixels."""
        default = _blocks(solid, opaque)
        # The tiles that differ from the layer's default: first in being solid, then in being opaque.
        exceptions: tuple[list[int], list[int]] = [], []
        for gid, tile in self._tiles.items():
            for index, value in enumerate(_blocks(solid, opaque, tile)):
                if value != default[index]:
                    exceptions[index].append(gid)
        for mask, is_default, listed in zip((self._layer, self.opaque), default, exceptions, strict=True):
            if is_default or listed:
                for top in range(0, len(gids), 256):  # in bands, to keep temporary arrays small
                    band = gids[top : top + 256]
                    ids = band & ID_MASK
                    blocking = (ids != 0) & np.isin(ids, listed, invert=is_default)
                    for first, end in self._off_grid:
                        if (stamped := blocking & (ids >= first) & (ids < end)).any():
                            self._stamp(
                                mask, np.argwhere(stamped) + np.array((top, 0)), band[stamped], offset
                            )
                            blocking &= ~stamped
                    mask[top : top + 256] |= blocking

    def _stamp(self, mask: NDArray[np.bool_], cells: Cells, gids: NDArray[np.uint32], offset: Point) -> None:
        """Mark the footprint of the tile in each of these cells."""
        distinct, inverse = np.unique(gids, return_inverse=True)
        gids = np.array([*map(self._first_alike, distinct.tolist())], np.uint32)[inverse]
        order = np.argsort(gids)
        distinct, starts = np.unique(gids[order], return_index=True)
        for gid, positions in zip(distinct.tolist(), np.split(cells[order], starts)[1:], strict=True):
            if (gid, offset) not in self._footprints:
                self._footprints[gid, offset] = self._footprint(gid, offset)
            # Every position is added to every cell of the footprint. Python loops over the shorter array.
            shorter, longer = sorted((self._footprints[gid, offset], positions), key=len)
            self._spend(len(shorter) * (1 + len(longer) // CELLS_PER_STEP))
            for row, column in shorter:
                rows, columns = longer[:, 0] + row, longer[:, 1] + column
                inside = (rows >= 0) & (rows < mask.shape[0]) & (columns >= 0) & (columns < mask.shape[1])
                mask[rows[inside], columns[inside]] = True

    def _first_alike(self, gid: int) -> int:
        """Return one ID for all equally flipped plain tiles of a tileset, which have the same footprint."""
        if gid & ID_MASK in self._tiles:
            return gid
        return self._plain_tiles.setdefault((self._tilesets.find(gid)[0].firstgid, gid & ~ID_MASK), gid)

    def _footprint(self, gid: int, offset: Point) -> Cells:
        """Return the cells that a tile blocks, relative to the one in which it is painted."""
        outlines = Picture(*self._tilesets.find(gid), gid, self._tile_size).on_tile_layer()
        if outlines is None:
            return np.zeros((1, 2), np.intp)
        height, width = self.solid.shape
        cells = [np.zeros((0, 2), np.intp)]
        for item in self._place(outlines, Object(), offset):
            for rows, columns in self._cover(item, -height, -width):
                self._spend((rows.stop - rows.start) * (columns.stop - columns.start))
                cells.append(np.mgrid[rows, columns].reshape(2, -1).T)
        return np.concatenate(cells)

    def add_object(
        self,
        item: MapObject,
        source: Object,
        tilesets: Tilesets,
        offset: Point,
        solid: bool | None,
        opaque: bool | None,
    ) -> None:
        """Add an object that was converted from `source`. Its properties override the flags of its layer."""
        own_solid, own_opaque = self._flags(item.properties, item.type, item.name)
        solid = solid is not False and first_set(own_solid, solid)
        picture = Picture(*tilesets.find(source.gid), source.gid, self._tile_size) if source.gid else None
        label = item.type or item.name
        is_stated = bool(self._stated.get(label.lower()))
        use_shapes = bool((solid is None or (solid and is_stated)) and picture and picture.shapes())
        if use_shapes and label and not is_stated:
            use_shapes = False  # it may be a spawn point or an area, whose shapes are a hitbox and not a wall
            self.hitboxes.append(label)
        solid = solid or use_shapes
        opaque = first_set(own_opaque, opaque, solid)
        masks = [mask for mask, is_set in ((self._layer, solid), (self.opaque, opaque)) if is_set]
        if not masks or item.shape == "point":
            return
        parts = [item]
        if picture is not None:
            box = tile_box(source, picture.tileset, picture.tile)
            parts = self._place(picture.outlines(box, use_shapes=use_shapes), source, offset)
        for part in parts:
            for rows, columns in self._cover(part):
                for mask in masks:
                    mask[rows, columns] = True
        if solid:
            self.solid_objects[item] = parts

    def is_blocked(self, item: MapObject) -> bool:
        """Whether an object is solid, or has no free tile within its bounding box."""
        rows = _tiles(floor(item.y), ceil(item.y + item.height), 0, self.solid.shape[0])
        columns = _tiles(floor(item.x), ceil(item.x + item.width), 0, self.solid.shape[1])
        return item in self.solid_objects or bool(self.solid[rows, columns].all())

    def uncover(self, objects: Sequence[MapObject], painted: NDArray[np.bool_]) -> list[MapObject]:
        """Free a tile of each area that only rounding has buried, and return the other buried areas.

        `painted` has the tiles that tile layers make solid.
        """
        height, width = self.solid.shape
        walls = AreaIndex([part for parts in self.solid_objects.values() for part in parts], width, height)
        buried = []
        for area in objects:
            is_marked = area.type or area.name or suggests("door", area.layer)
            if not (is_marked and is_area(area) and area not in self.solid_objects and self.is_blocked(area)):
                continue
            for u, v in product((0.5, 0.05, 0.95), repeat=2):
                x, y = area.x + u * area.width, area.y + v * area.height
                cell = floor(y), floor(x)
                is_inside = 0 <= x < width and 0 <= y < height
                if is_inside and not painted[cell] and not walls.at(x, y) and self._is_notch(*cell):
                    self.solid[cell] = self.opaque[cell] = False
                    break
            else:
                buried.append(area)
        return buried

    def _is_notch(self, row: int, column: int) -> bool:
        """Whether a tile has free neighbors on just one side, so that freeing it opens no way through."""
        height, width = self.solid.shape
        around = [(row + dy, column + dx) for dy, dx in RING]
        free = [0 <= y < height and 0 <= x < width and not self.solid[y, x] for y, x in around]
        return any(free[::2]) and sum(a != b for a, b in pairwise([*free, free[0]])) == 2

    def _place(self, outlines: list[Outline], source: Object, offset: Point) -> list[MapObject]:
        self._spend(sum(len(outline.points) for outline in outlines))
        return [outline.placed_as(source, offset).in_tiles(self._tile_size) for outline in outlines]

    def _cover(self, item: MapObject, first_row: int = 0, first_column: int = 0) -> list[tuple[slice, slice]]:
        """Return the rectangles of tiles that an object blocks, from this row and column to the map's end."""
        height, width = self.solid.shape
        if item.shape == "rectangle":
            rows = _tiles(*_snap(item.y, item.height), first_row, height)
            self._spend(rows.stop - rows.start)
            return [(rows, _tiles(*_snap(item.x, item.width), first_column, width))]
        points = item.points
        if item.shape == "ellipse":
            outline = rounded_rectangle(item.width, item.height, item.width / 2, item.height / 2)
            points = tuple((item.x + x, item.y + y) for x, y in outline)
        is_closed = item.shape != "polyline"
        edges = list(pairwise((*points, points[0]) if is_closed else _trim(points)))
        if not is_closed:  # the edge of the map blocks by itself, so a line along it needs no tiles
            edges = [
                (a, b) for a, b in edges if not (a[0] == b[0] == first_column or a[1] == b[1] == first_row)
            ]
        # A polygon that only touches a tile leaves it free, but a line along a tile border must block.
        inset = INSET if is_closed else 0
        covered = []
        for row in range(max(first_row, floor(item.y)), min(height, floor(item.y + item.height) + 1)):
            self._spend(len(edges))
            spans = [span for a, b in edges if (span := _clip(a, b, row + inset, row + 1 - INSET))]
            if is_closed:
                crossings = sorted(row_crossings(points, row + 0.5))
                spans += zip(crossings[::2], crossings[1::2], strict=True)
            covered += [
                (
                    slice(row, row + 1),
                    _tiles(floor(left + inset), floor(right - inset) + 1, first_column, width),
                )
                for left, right in spans
            ]
        return covered

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > MAX_DRAWING_STEPS:
            raise MapError(
                "its solid shapes are too many or too complex; paint them with tiles of the grid's size"
            )


def _trim(points: Sequence[Point]) -> list[Point]:
    """Return a line without its very ends, so that it does not block the doorway at which it stops."""
    trimmed = list(points)
    if len(points) > 1:
        for end, inner in ((0, 1), (-1, -2)):
            (x, y), (inner_x, inner_y) = points[end], points[inner]
            trimmed[end] = x + (inner_x - x) * INSET, y + (inner_y - y) * INSET
    return trimmed


def _clip(a: Point, b: Point, top: float, bottom: float) -> tuple[float, float] | None:
    """Return the range of x that an edge covers between two heights, if any."""
    (ax, ay), (bx, by) = (a, b) if a[1] < b[1] else (b, a)
    if by < top or ay > bottom:
        return None
    if ay != by:
        slope = (bx - ax) / (by - ay)
        ax, bx = ax + (max(ay, top) - ay) * slope, ax + (min(by, bottom) - ay) * slope
    return min(ax, bx), max(ax, bx)


def _snap(start: float, length: float) -> tuple[int, int]:
    """Return the tiles whose centers are in a range, or else the tile at the range's center."""
    first, end = ceil(start - 0.5), ceil(start + length - 0.5)
    if first == end:
        first = floor(start + length / 2)
        end = first + 1
    return first, end


def _tiles(first: int, end: int, low: int, high: int) -> slice:
    first = max(first, low)
    return slice(first, max(first, min(end, high)))
