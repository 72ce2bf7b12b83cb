"""Notices the function of a generated map that gives different results for the same chunk."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final

from connserver.world.maps.chunks import CHUNK_TILES, ChunkKey, Ground
from connserver.world.maps.contents import Contents

REMEDY: Final = (
    "so servers would disagree about the map; use only chunk.random and chunk.noise, and keep no state "
    "between calls"
)


def find_randomness(contents: Contents) -> str:
    """Generate the first chunk of a new player twice, with another in between, and describe any problem."""
    assert contents.generate is not None
    results: list[Ground] = []
    uses_global_random = True
    for key in _probes(contents):
        before = random.getstate()
        results.append(contents.generate("", key))
        uses_global_random &= random.getstate() != before  # every time, because other threads can use it
    if results[0] != results[2] or results[1] != results[3]:
        return f"it has generated the same chunk in two different ways, {REMEDY}"
    return f"it uses the global generator of the module `random`, {REMEDY}" if uses_global_random else ""


def _probes(contents: Contents) -> Iterator[ChunkKey]:
    x, y = contents.objects[0].center
    start = int(x) // CHUNK_TILES, int(y) // CHUNK_TILES
    # Games keep their start plain, so the other chunk is well away from it, but not at the edge.
    other = (contents.width // 4 // CHUNK_TILES, contents.height // 4 // CHUNK_TILES)
    yield from (start, other, start, other)
