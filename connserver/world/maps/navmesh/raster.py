"""Chooses walkable tiles that are connected as the mesh is.

Sampling the centers of tiles would close narrow doors, and taking each tile that the mesh touches would open
thin walls. This starts with the touched tiles, and *links* the neighbors between which the mesh continues. It
then removes the tiles whose center is off the mesh, unless a connection depends on them, and one of any two
neighbors without a link.
"""

from __future__ import annotations

from typing import Final

import numpy as np

from connserver.protocol.elevations import max_rise
from connserver.world.maps.navmesh.surface import Fragments, Indexes, Mask, label_components
from connserver.world.maps.scene import HEIGHT_STEPS

THINNING_PASSES: Final = 2


class Raster:
    """Flat arrays by tile, with a spare row at the end that also serves as the row above the first."""

    def __init__(self, fragments: Fragments, columns: int, rows: int, resolution: int) -> None:
        self._columns = columns
        size = columns * (rows + 1) + 1
        tile = fragments.tile
        self.free, self._is_on_mesh, self._right, self._down = np.zeros((4, size), np.bool_)
        self.free[tile] = True
        self._is_on_mesh[tile[fragments.covers_center]] = True
        self._right[tile[fragments.continues_right]] = True
        self._down[tile[fragments.continues_down]] = True

        self.heights = np.full(size, -np.inf, np.float32)
        decides = fragments.covers_center | ~self._is_on_mesh[tile]
        np.maximum.at(self.heights, tile[decides], fragments.height[decides])
        self.heights[~self.free] = 0
        for links, step in ((self._right, 1), (self._down, columns)):
            rise = abs(self.heights[step:] - self.heights[:-step])
            links[:-step] &= self.free[step:] & (rise <= max_rise(resolution) / HEIGHT_STEPS)

    def carve(self, divided: Indexes) -> None:
        """Remove the tiles that are `divided` by a wall or cliff, off the mesh, or beside an unlinked one."""
        self._remove(divided)
        self._thin(np.flatnonzero(self.free & ~self._is_on_mesh))
        for side in range(2):
            self._thin(self._unlinked()[side])
        self._remove(self._unlinked()[0])

    def regions(self) -> Indexes:
        """Return a number for each free tile, which is the same for those that are connected."""
        runs = np.cumsum(self.free & ~np.roll(self._right, 1), dtype=np.int32)
        tiles = np.flatnonzero(self._down & ~np.roll(self._down & self._right, 1))
        return label_components(int(runs[-1]) + 1, runs[tiles], runs[tiles + self._columns])[runs]

    def _unlinked(self) -> tuple[Indexes, Indexes]:
        """Return the pairs of free neighbors without a link."""
        free = self.free
        columns = self._columns
        left = np.flatnonzero(free & np.roll(free, -1) & ~self._right)
        left = left[left % columns != columns - 1]
        upper = np.flatnonzero(free & np.roll(free, -columns) & ~self._down)
        return np.concatenate((left, upper)), np.concatenate((left + 1, upper + columns))

    def _thin(self, candidates: Indexes) -> None:
        """Remove those of some tiles whose neighbors stay linked around them."""
        right = self._right
        down = self._down
        columns = self._columns
        # Tiles of one parity are not neighbors, so they can be removed together.
        parity = candidates % columns % 2 + candidates // columns % 2 * 2
        for turn in range(4 * THINNING_PASSES):
            tiles = candidates[parity == turn % 4]
            links = np.sum([right[tiles], right[tiles - 1], down[tiles], down[tiles - columns]], axis=0)
            squares = np.sum([self._is_square(tiles - step) for step in (0, 1, columns, columns + 1)], axis=0)
            self._remove(tiles[links - squares <= 1])

    def _is_square(self, tiles: Indexes) -> Mask:
        """Whether each tile is the first of 2 × 2 that are linked all round."""
        right, down = self._right, self._down
        is_square: Mask = right[tiles] & down[tiles] & down[tiles + 1] & right[tiles + self._columns]
        return is_square

    def _remove(self, tiles: Indexes) -> None:
        self.free[tiles] = self._right[tiles] = self._down[tiles] = False
        self._right[tiles - 1] = self._down[tiles - self._columns] = False
