"""The map of one place in an editable world, as a group knows it.

Queries run on the same grids as those of a fixed map. Each first loads the chunks that it can reach. A chunk
that is not available yet is solid, so nobody walks through a wall that the group has yet to hear of.

A chunk has 32 × 32 tiles (CHUNK_TILES), so `>> 5` gives the chunk of a column or row, and `& 31` the offset
within that chunk.

The time limit can interrupt a handler at any step of a load, so a chunk is registered last.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise, product
from math import ceil, floor, hypot
from mmap import mmap
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct
from msgspec.structs import replace

from connserver.protocol.headings import is_heading
from connserver.protocol.references import Ref
from connserver.protocol.sliding import heading_reach
from connserver.world import Entity
from connserver.world.maps.chunks import (
    CHUNK_AREA,
    CHUNK_TILES,
    FEW_TILES,
    FLOOR_BITS,
    OPAQUE,
    SOLID,
    Blocker,
    ChunkKey,
    ChunkTiles,
    differing_tiles,
    read_blockers,
)
from connserver.world.maps.detours import DETOUR_REACH
from connserver.world.maps.grid import MAX_SEARCH_TILES, POCKET_TILES, WAY_OUT_TILES, Grid
from connserver.world.maps.tile_map import TileMap, in_tiles, in_units
from partition.declared.world_table import WorldKind
from partition.features.worlds.terrain.replicas import ChunkData

if TYPE_CHECKING:
    from partition.features.worlds.terrain.draft import TileDraft
    from partition.features.worlds.terrain.terrains import Terrains

SHORT_PATH: Final = 20.0
"""Without a search, a shorter path stays in the nine chunks around its start."""

SMALL_MAP_AREA: Final = 128 * 128
"""A larger grid is mapped, so that only its loaded rows take memory."""

cached_blockers: Final = lru_cache(16)(read_blockers)
"""Like `read_blockers`, for callers that do not change the result."""

_UNKNOWN: Final = b"\xff" * CHUNK_AREA
"""The flags of a chunk that is not available: every tile is solid and opaque."""


class LoadedChunk(Struct, frozen=True):
    """A chunk as it is stored, without its changes, and with them. Blocking entities are not included."""

    oid: int
    data: ChunkData
    base: ChunkTiles
    tiles: ChunkTiles


class Terrain(TileMap):
    """A map with its changed tiles and blocking entities."""

    CELL_VALUES = tuple(bytes(bool(flags & flag) for flags in range(256)) for flag in (SOLID, OPAQUE))
    """What each of its two grids has for the flags of a tile."""

    def __init__(self, terrains: Terrains, world: WorldKind, place: str) -> None:
        from connserver.world.maps.pathfinding import Pathfinder

        # Start as a shallow copy of the declared map, and then replace its grids.
        vars(self).update(vars(in_tiles(world.declared.map_of(place))))
        area = self.width * self.height
        self._cells = [bytearray(area) if area <= SMALL_MAP_AREA else mmap(-1, area) for _ in range(2)]
        self._solid, self._opaque = (Grid(self.width, self.height, cells) for cells in self._cells)
        self._pathfinder = Pathfinder(self._solid, self._load_window)
        self._terrains = terrains
        self.world = world
        self.place = place
        self.ids = world.declared.tile_ids_of(place)
        self.in_units = in_units(self)
        """The map for the positions of entities. The terrain itself works in tiles, which differ in 3D."""
        self.draft: TileDraft | None = None
        """That of the running handler, once it has asked for this map."""
        self.generating: set[ChunkKey] = set()
        """The chunks that `Generation` installs when they are ready, so asking for them again is futile."""
        self.version = 0
        """Rises with each new snapshot of a chunk."""
        self.loaded: dict[ChunkKey, LoadedChunk] = {}
        self._snapshots: dict[ChunkKey, ChunkTiles] = {}
        """The committed tiles of each loaded chunk, including the flags of blocking entities."""
        self._unknown: set[ChunkKey] = set()
        """The chunks that are painted as _UNKNOWN."""
        self._loaded_spans: set[tuple[int, int, int, int]] = set()
        """Rectangles of chunks that are known to be loaded, so that most queries need one lookup."""

    # --- chunks ---

    def chunk_at(self, key: ChunkKey, *, wait: bool = False) -> ChunkTiles | None:
        """Return the snapshot of a chunk inside the map, or None while it is being generated or fetched."""
        if key not in self._snapshots and (wait or key not in self.generating):
            self.install(key, self._terrains.load(self, key, wait=wait))
        return self._snapshots.get(key)

    def install(self, key: ChunkKey, chunk: LoadedChunk | None) -> None:
        """Replace a chunk. None makes it unknown."""
        if chunk is None:
            if key not in self._unknown:
                self._unload(key)
                self._paint(key, _UNKNOWN)
                self._unknown.add(key)
            return
        snapshot = chunk.tiles
        if chunk.data.blockers:
            flags = bytearray(snapshot.flags)
            for index, added in self.blocked_tiles(cached_blockers(chunk.data.blockers)).items():
                flags[index] |= added
            snapshot = replace(snapshot, flags=bytes(flags))
        self._unknown.discard(key)
        self._paint(key, snapshot.flags, self._snapshots.get(key))
        self.version += 1
        self._terrains.note_change(self, key, self._snapshots.get(key), snapshot)
        self.loaded[key] = chunk
        self._snapshots[key] = snapshot

    def blocked_tiles(self, blockers: Mapping[int, Blocker]) -> dict[int, int]:
        """Return the flags that entities add to the tiles of a chunk, by index."""
        listed = self.world.listed_kinds
        flags: dict[int, int] = {}
        for name, indexes in blockers.values():
            if name in listed and (added := listed[name][1]):
                for listed_index in indexes:
                    number, index = divmod(listed_index, CHUNK_AREA)
                    flags[index] = flags.get(index, 0) | added << number * FLOOR_BITS
        return flags

    def keep_only(self, keys: Container[ChunkKey]) -> None:
        """Unload all other chunks."""
        self._loaded_spans.clear()
        for key in [key for key in self.loaded if key not in keys]:
            self._unload(key)

    def _unload(self, key: ChunkKey) -> None:
        if key in self.loaded:
            self._loaded_spans.clear()
            self._snapshots.pop(key, None)
            del self.loaded[key]

    def keys_near(self, x: float, y: float, reach: float) -> Iterator[ChunkKey]:
        """Yield the chunks within reach of an entity's position, along both axes."""
        n = self.resolution
        return self.keys_within((x - reach) * n, (y - reach) * n, (x + reach) * n, (y + reach) * n)

    def keys_within(self, left: float, top: float, right: float, bottom: float) -> Iterator[ChunkKey]:
        """Yield the chunks of the map that a rectangle overlaps."""
        columns = range(floor(max(left, 0)) >> 5, (floor(min(right, self.width - 1)) >> 5) + 1)
        rows = range(floor(max(top, 0)) >> 5, (floor(min(bottom, self.height - 1)) >> 5) + 1)
        return product(columns, rows)

    def keys_along(self, path: Sequence[float]) -> Iterator[ChunkKey]:
        """Yield the chunks that a path touches, some of them repeatedly, and a few next to it."""
        for (x0, y0), (x1, y1) in pairwise(zip(path[::2], path[1::2], strict=True)):
            steps = ceil(hypot(x1 - x0, y1 - y0) / 2) or 1
            for step in range(steps + 1):
                x, y = x0 + (x1 - x0) * step / steps, y0 + (y1 - y0) * step / steps
                yield from self.keys_within(x - 1, y - 1, x + 1, y + 1)

    # --- the grids ---

    def _paint(self, key: ChunkKey, flags: bytes, former: ChunkTiles | None = None) -> None:
        """Copy a chunk's flags into the map's grids: tile by tile if few have changed, or else by rows."""
        if former is not None:
            indexes = differing_tiles(former.flags, flags)
            if len(indexes) <= FEW_TILES:
                for index in indexes:
                    tile = tile_of(key, index)
                    if self._contains(*tile):
                        self.paint_tile(*tile, flags[index])
                return
        left, top, width = key[0] * CHUNK_TILES, key[1] * CHUNK_TILES, self.width
        columns, rows = min(CHUNK_TILES, width - left), min(CHUNK_TILES, self.height - top)
        for cells, table in zip(self._cells, self.CELL_VALUES, strict=True):
            square = flags.translate(table)
            start = top * width + left
            for first in range(0, rows * CHUNK_TILES, CHUNK_TILES):
                cells[start : start + columns] = square[first : first + columns]
                start += width

    def paint_tile(self, column: int, row: int, flags: int | None) -> None:
        """Show uncommitted flags to the running handler's queries. None restores the committed ones."""
        key, index = locate(column, row)
        if flags is None:
            flags = self._snapshots[key].flags[index]
        solid, opaque = self._cells
        cell = row * self.width + column
        solid[cell], opaque[cell] = (values[flags] for values in self.CELL_VALUES)

    def _load_window(self, left: int, top: int, right: int, bottom: int) -> bool:
        """Load the chunks of a rectangle, and return whether all are available."""
        span = left >> 5, top >> 5, right >> 5, bottom >> 5
        if span not in self._loaded_spans:
            if None in [self.chunk_at(key) for key in self.keys_within(left, top, right, bottom)]:
                return False
            self._loaded_spans.add(span)
        return True

    def _load_line(self, x0: float, y0: float, x1: float, y1: float, margin: int) -> bool:
        """Load the chunks around a line. Returns False if it leaves the map or is too long."""
        if x0 > x1:
            x0, x1 = x1, x0
        if y0 > y1:
            y0, y1 = y1, y0
        is_inside = x0 >= 0.0 and y0 >= 0.0 and x1 < self.width and y1 < self.height
        if not is_inside or x1 - x0 > MAX_SEARCH_TILES or y1 - y0 > MAX_SEARCH_TILES:
            return False
        if not self._load_window(
            floor(x0) - margin, floor(y0) - margin, floor(x1) + margin, floor(y1) + margin
        ):
            for key in self.keys_within(x0, y0, x1, y1):
                if self.draft is not None and key not in self._snapshots:
                    self.draft.require(self, key)
        return True

    def _load_around(self, x: float, y: float, reach: float) -> None:
        x, y = min(max(x, 0.0), self.width - 1), min(max(y, 0.0), self.height - 1)
        self._load_line(
            x, y, x, y, floor(reach) + 2 if 0 <= reach < MAX_SEARCH_TILES else MAX_SEARCH_TILES + 2
        )

    def open_ground(self, point: tuple[float, float], reach_tiles: int) -> tuple[float, float] | None:
        """`Grid.nearest_open` for an entity's position. At the longest reach, a pocket will do."""
        x, y = point
        n = self.resolution
        grid = self._solid
        self._load_around(x * n, y * n, reach_tiles + POCKET_TILES)
        search = grid.nearest_open if reach_tiles < MAX_SEARCH_TILES else grid.way_out
        free = search(x * n, y * n, reach_tiles)
        return free and (free[0] / n, free[1] / n)

    # --- what `TileMap` documents ---

    def is_known(self, x: float, y: float) -> bool:
        return not self._contains(x, y) or self.chunk_at((floor(x) >> 5, floor(y) >> 5)) is not None

    def tile(self, layer: str | int, x: float, y: float) -> int:
        number = self._layer_index(layer)
        if not self._contains(x, y):
            return 0
        key, index = locate(floor(x), floor(y))
        if self.draft is not None:
            return self.draft.tile(self, key, number, index)
        chunk = self.chunk_at(key)
        return 0 if chunk is None else chunk.layers[number][index]

    def set_tile(self, layer: str | int, x: float, y: float, tile: int) -> None:
        if self.draft is None:
            raise TypeError("set_tile: this map is from an earlier handler; use self.tiles or world.tiles()")
        if not self._contains(x, y):
            raise ValueError(f"({x}, {y}) is outside the map, which has {self.width} × {self.height} tiles")
        self.draft.set_tile(self, floor(x), floor(y), self._layer_index(layer), tile)

    def entity_at(self, x: float, y: float, kind: Any = None) -> Ref[Any] | None:
        return self.entity_on(0, x, y, kind)

    def entity_on(self, number: int | None, x: float, y: float, kind: Any) -> Ref[Any] | None:
        """Like `entity_at`, on the floor with this number. None is one that the tile lacks."""
        if self.draft is None:
            raise TypeError("entity_at: this map is from an earlier handler; use self.tiles or world.tiles()")
        listed = self.world.listed_kinds
        numbers = self.world.numbers_of(kind or Entity)
        if kind is not None and not any(self.world.kinds[number].declared.size for number in numbers):
            raise TypeError(
                f"entity_at: {kind!r:.80} covers no tiles; declare it with size=(1, 1) or `blocks`"
            )
        if number is None or not self._contains(x, y):
            return None
        key, index = locate(floor(x), floor(y))
        index += number * CHUNK_AREA
        for oid, (name, indexes) in reversed([*self.draft.blockers(self, key).items()]):
            if index in indexes and name in listed and listed[name][0].number in numbers:
                return Ref(oid)
        return None

    def is_free(self, x: float, y: float) -> bool:
        if not (0.0 <= x < self.width and 0.0 <= y < self.height):
            return False
        column, row = floor(x), floor(y)
        draft = self.draft
        key = column >> 5, row >> 5
        if draft is None:
            self.chunk_at(key)
        else:
            draft.used[self, key] = None
            if key not in self._snapshots:
                return not draft.require(self, key).flags[locate(column, row)[1]] & SOLID
        return not self._solid.cells[row * self.width + column]

    def nearest_free(self, x: float, y: float, max_distance: float = 8) -> tuple[float, float] | None:
        self._load_around(x, y, max_distance)
        return super().nearest_free(x, y, max_distance)

    def way_out(self, x: float, y: float) -> tuple[float, float] | None:
        self._load_around(x, y, WAY_OUT_TILES + POCKET_TILES)
        return super().way_out(x, y)

    def is_clear(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        return self._load_line(x0, y0, x1, y1, 0) and self._solid.is_clear(x0, y0, x1, y1)

    def line_of_sight(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        return self._load_line(x0, y0, x1, y1, 0) and self._opaque.is_clear(x0, y0, x1, y1)

    def find_path(
        self, x0: float, y0: float, x1: float, y1: float, max_distance: float = 48
    ) -> list[float] | None:
        if -SHORT_PATH < x1 - x0 < SHORT_PATH and -SHORT_PATH < y1 - y0 < SHORT_PATH:
            column, row = floor(x0) >> 5, floor(y0) >> 5
            if (column - 1, row - 1, column + 1, row + 1) not in self._loaded_spans:
                self._load_line(x0, y0, x0, y0, CHUNK_TILES)
                self._load_line(x0, y0, x1, y1, 0)
        elif abs(x1 - x0) <= max_distance and abs(y1 - y0) <= max_distance:
            self._load_line(x0, y0, x1, y1, DETOUR_REACH)
        path = self._pathfinder.find(x0, y0, x1, y1, max_distance)
        if path is not None and self.draft is not None:
            self.draft.paths.append((self, tuple(path)))
        return path

    def slide(self, x: float, y: float, dx: int, dy: int, distance: float) -> list[float]:
        self._load_around(x, y, heading_reach(distance) if is_heading(dx, dy) else distance)
        return super().slide(x, y, dx, dy, min(distance, MAX_SEARCH_TILES))


def locate(column: int, row: int) -> tuple[ChunkKey, int]:
    """Return the chunk of a tile, and its index there."""
    return (column >> 5, row >> 5), (row & 31) << 5 | column & 31


def tile_of(key: ChunkKey, index: int) -> tuple[int, int]:
    """Reverse `locate`."""
    return key[0] << 5 | index & 31, key[1] << 5 | index >> 5
