"""Reads and compares the tiles in the stored fields of a `StoredChunk`, for the history and undo. Pure."""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from itertools import compress, count
from operator import ne
from typing import Any, Final, TypeAlias

from msgspec import DecodeError

from connserver.world.maps.chunks import CHUNK_AREA, CHUNK_TILES, Changes, read_changes
from connserver.world.stored_chunk import chunk_kind

Tile: TypeAlias = tuple[str, int]
"""The name of a layer, and an index in the chunk."""
TILE_FIELDS: Final = ("place", "x", "y", "ground", "changes")
_UNCHANGED: Final[list[int | None]] = [None] * CHUNK_AREA


def is_chunk(kind: str, fields: Mapping[str, Any] | None) -> bool:
    """Whether an object with these stored fields is a chunk."""
    return kind.endswith(chunk_kind("")) and fields is not None and fields.keys() >= {*TILE_FIELDS}


def changed_tiles(
    before: Mapping[str, Any] | None, after: Mapping[str, Any] | None
) -> dict[Tile, tuple[int | None, int | None]]:
    """Return the old and new ID of each tile that differs. None stands for the map's original tile."""
    old_layers, new_layers = changes_in(before), changes_in(after)
    tiles = {}
    for layer in old_layers | new_layers:
        old, new = old_layers.get(layer, _UNCHANGED), new_layers.get(layer, _UNCHANGED)
        if old != new:
            for index in compress(count(), map(ne, old, new)):
                tiles[layer, index] = old[index], new[index]
    return tiles


def describe_tile(chunk: Mapping[str, Any], tile: Tile) -> str:
    """Return a tile's layer and its position on the map, such as `walls (33, 10)`."""
    row, column = divmod(tile[1], CHUNK_TILES)
    return f"{tile[0]} ({chunk['x'] * CHUNK_TILES + column}, {chunk['y'] * CHUNK_TILES + row})"


def changes_in(chunk: Mapping[str, Any] | None) -> Changes:
    """Return the tiles of a chunk that differ from the map, by layer."""
    try:
        return read_changes((chunk or {}).get("changes", b""))
    except zlib.error, DecodeError:
        return {}  # as players see a damaged chunk
