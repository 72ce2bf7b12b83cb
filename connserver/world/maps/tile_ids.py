"""Translates between the tile IDs of a map and those in its stored chunks, after `World.migrate(tiles=…)`.

Like names (`connserver.plugin.renames`), tiles stay stored under their first IDs. The translation is a
permutation, so that every ID remains usable and no two tiles merge.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from connserver.world.maps.chunks import MAX_TILE_ID, Ground

Layers = dict[str, list[Any]]


class TileIds:
    """A renumbering from stored to `current` IDs. Bits outside the `mask` flip a tile, and are kept."""

    def __init__(self, current: Mapping[int, int], mask: int = MAX_TILE_ID) -> None:
        self.current = {old: new for old, new in current.items() if old != new}
        self._stored = {new: old for old, new in self.current.items()}
        self._mask = mask

    def followed_by(self, renumbered: Mapping[int, int], mask: int) -> TileIds:
        """Add a step. A tile that has one of the new IDs and is not listed gets an ID that the step frees."""
        step = dict(renumbered)
        sources = {new: old for old, new in renumbered.items()}
        for displaced in sources.keys() - renumbered.keys():
            freed = displaced
            while freed in sources:
                freed = sources[freed]
            step[displaced] = freed
        return TileIds(self.current | {self._stored.get(old, old): new for old, new in step.items()}, mask)

    def read(self, layers: Layers) -> Layers:
        """Return stored layers or changes with the current IDs."""
        return self._translate(layers, self.current)

    def read_ground(self, ground: Ground) -> Ground:
        """Like `read`, for a generated chunk."""
        return Ground(self.read(ground.layers), ground.spawns, ground.outside)

    def to_stored(self, layers: Layers) -> Layers:
        """Reverse `read`."""
        return self._translate(layers, self._stored)

    def _translate(self, layers: Layers, table: Mapping[int, int]) -> Layers:
        if not table:
            return layers
        translated = {}
        mask = self._mask
        for name, ids in layers.items():
            used = {
                tile: table[tile & mask] | tile & ~mask for tile in set(ids) if tile and tile & mask in table
            }
            translated[name] = list(map(used.get, ids, ids))
        return translated


SAME_IDS: Final = TileIds({})
