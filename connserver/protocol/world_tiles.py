"""Chunks as clients keep them, and the *patches* with which frames set the tiles of an editable world.

A patch is `[x, y, size, solid, layers]`: a whole chunk, or one tile. A client keeps the chunks in its
*window*, `[left, top, right, bottom]`. See "Tiles of editable worlds" in docs/reference/protocol.md.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

from connserver.client_constants import CHUNK_TILES

ChunkKey = tuple[str, int, int]
"""The digest of a map, or "" if it is editable, and the column and row of a chunk."""


@dataclass(frozen=True, slots=True)
class Chunk:
    """`solid` has a bit mask for each row of each floor, and `layers` the IDs of each layer, row by row."""

    solid: list[int]
    layers: list[array[int]]

    @classmethod
    def decode(cls, solid: list[int], layers: list[list[int]]) -> Self:
        """Create a chunk from run-length encoded layers."""
        return cls(list(solid), [_expand_runs(runs) for runs in layers])


def is_in_window(window: Sequence[int], cx: int, cy: int) -> bool:
    """Whether a window has the chunk in this column and row."""
    return window[0] <= cx <= window[2] and window[1] <= cy <= window[3]


def apply_patch(chunks: dict[ChunkKey, Chunk], patch: list[Any]) -> bool:
    """Apply a patch. Returns False for a tile whose chunk has yet to arrive."""
    x, y, size, solid, layers = patch
    (cx, column), (cy, row) = divmod(x, CHUNK_TILES), divmod(y, CHUNK_TILES)
    if size == CHUNK_TILES:
        chunks["", cx, cy] = Chunk.decode(solid, layers)
    elif (chunk := chunks.get(("", cx, cy))) is None:
        return False
    else:
        for at, bit in zip(range(row, len(chunk.solid), CHUNK_TILES), solid, strict=False):
            chunk.solid[at] = chunk.solid[at] & ~(1 << column) | bit << column
        for ids, runs in zip(chunk.layers, layers, strict=True):
            ids[row * CHUNK_TILES + column] = runs[0]
    return True


def _expand_runs(runs: list[int]) -> array[int]:
    ids = array("I")
    for tile, count in zip(runs[::2], runs[1::2], strict=True):
        ids.extend([tile] * min(count, CHUNK_TILES**2 - len(ids)))
    return ids
