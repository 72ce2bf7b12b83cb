"""The visible tile layers of a map, and their encoding in chunks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from connserver.world.maps.contents import CHUNK_TILES, Chunk, Contents

_BINARY_DIGITS: Final = bytes.maketrans(b"\0\1", b"01")


class Layer:
    """The tile IDs of one layer by row and column, in the smallest type that holds them."""

    def __init__(self, name: str, ids: NDArray[np.uint32]) -> None:
        self.name = name
        self.ids = ids.astype(np.min_scalar_type(int(ids.max())).newbyteorder("<"))

    def square(self, left: int, top: int) -> NDArray[np.uint32]:
        """Return a chunk's IDs, row by row. Outside the map, the ID is 0."""
        square = np.zeros((CHUNK_TILES, CHUNK_TILES), np.uint32)
        if left >= 0 and top >= 0:
            part = self.ids[top : top + CHUNK_TILES, left : left + CHUNK_TILES]
            square[: part.shape[0], : part.shape[1]] = part
        return square.ravel()


def run_lengths(tiles: Sequence[int] | NDArray[np.uint32]) -> list[int]:
    """Return IDs as [id, count, id, count, ...]."""
    ids = np.frombuffer(tiles, np.uint8) if isinstance(tiles, bytes) else np.asarray(tiles)
    ends = np.append(np.flatnonzero(ids[1:] != ids[:-1]) + 1, ids.size)
    runs: list[int] = np.column_stack((ids[ends - 1], np.diff(ends, prepend=0))).ravel().tolist()
    return runs


def encode_chunk(contents: Contents, cx: int, cy: int) -> Chunk:
    """Return the chunk whose first tile is (cx, cy) × `CHUNK_TILES`."""
    left, top, width = cx * CHUNK_TILES, cy * CHUNK_TILES, contents.width
    masks = []
    for row in range(top, top + CHUNK_TILES):
        cells = b""
        if 0 <= row < contents.height and left >= 0:
            cells = contents.solid[row * width + left : row * width + min(left + CHUNK_TILES, width)]
        masks.append(int(cells.ljust(CHUNK_TILES, b"\1").translate(_BINARY_DIGITS)[::-1], 2))
    return {"solid": masks, "layers": [run_lengths(layer.square(left, top)) for layer in contents.layers]}
