"""Like `raster`, for a mesh with floors above each other: a tile gets a node for each of them.

The mesh *joins* nodes, and `connserver.world.maps.floors` *links* them by their heights alone. Nodes are
removed until each link is also a joint, so that nobody walks through a thin wall.
"""

from __future__ import annotations

from itertools import product

import numpy as np

from connserver.protocol.elevations import max_rise
from connserver.world.maps.floors import DOWN, LEFT, MIN_HEADROOM, RIGHT, UP, find_links
from connserver.world.maps.navmesh.raster import THINNING_PASSES
from connserver.world.maps.navmesh.surface import Fragments, Indexes, Mask, label_components
from connserver.world.maps.scene import HEIGHT_STEPS


class Stacks:
    """Arrays by node, sorted by tile and level. `cramped` has the fragments that lack headroom."""

    def __init__(
        self, fragments: Fragments, joints: tuple[Indexes, Indexes], base: int, columns: int, resolution: int
    ) -> None:
        self._columns, self._rise = columns, max_rise(resolution)
        levels = np.rint((fragments.height - base) * HEIGHT_STEPS).astype(np.int32).clip(min=1)
        nodes = self._choose_nodes(fragments, joints, levels)
        self._none = len(self.tiles)
        self.free = np.ones(self._none, np.bool_)
        self._joined = np.full((4, self._none + 1), self._none, np.int32)
        """By side and node. The spare one at the end stands for none."""
        self._join(fragments, nodes)

    def _choose_nodes(
        self, fragments: Fragments, joints: tuple[Indexes, Indexes], levels: Indexes
    ) -> Indexes:
        """Return the node of each fragment, or -1. A *patch* is the fragments that are joined in one tile."""
        # A ramp that starts on a large triangle is joined to it, but not where it has risen above it.
        is_close = abs(levels[joints[0]] - levels[joints[1]]) < MIN_HEADROOM
        labels = label_components(len(levels), joints[0][is_close], joints[1][is_close])
        firsts, patches = np.unique(labels, return_inverse=True)
        is_on_mesh = np.zeros(len(firsts), np.bool_)
        level = np.zeros(len(firsts), np.int32)
        is_on_mesh[patches[fragments.covers_center]] = True
        decides = fragments.covers_center | ~is_on_mesh[patches]
        np.maximum.at(level, patches[decides], levels[decides])

        # Among patches that are too close together, only the highest one at the tile's center stays.
        order = np.lexsort((level, tile := fragments.tile[firsts]))
        is_apart = (np.diff(tile[order]) != 0) | (np.diff(level[order]) >= MIN_HEADROOM)
        cluster = np.append(0, is_apart.cumsum())
        candidates = np.flatnonzero(is_on_mesh[order] | (np.bincount(cluster)[cluster] == 1))
        chosen = order[candidates[np.diff(cluster[candidates], append=-1) != 0]]
        self.tiles = tile[chosen]
        self.levels = level[chosen]
        self._is_on_mesh = is_on_mesh[chosen]
        numbers = np.full(len(firsts), -1, np.int32)
        numbers[chosen] = np.arange(len(chosen))
        self.cramped = fragments.select((numbers[patches] < 0) & fragments.covers_center)
        return numbers[patches]

    def _join(self, fragments: Fragments, nodes: Indexes) -> None:
        keys = fragments.tile.astype(np.int64) << 32 | fragments.triangle
        sides = (RIGHT, fragments.continues_right, 1), (DOWN, fragments.continues_down, self._columns)
        for side, continues, offset in sides:
            ones, others = nodes[continues], nodes[np.searchsorted(keys, keys[continues] + (offset << 32))]
            rises = abs(self.levels[ones] - self.levels[others])
            order = np.flatnonzero((ones >= 0) & (others >= 0) & (rises <= self._rise))
            order = order[np.argsort(rises[order], kind="stable")]
            for ends in (ones, others):  # a node keeps its flattest joint on each side
                order = order[np.sort(np.unique(ends[order], return_index=True)[1])]
            self._joined[side, ones[order]] = others[order]
            self._joined[side ^ 2, others[order]] = ones[order]

    def carve(self) -> None:
        """Remove the nodes that are off the mesh, and one of any two that are linked without a joint."""
        self._thin(np.flatnonzero(self.free & ~self._is_on_mesh))
        while len((pairs := self._false_links())[0]):  # a removal can make another node the nearest
            self._thin(pairs[0])
            self._thin(self._false_links()[1])
            self.remove(self._false_links()[0])

    def regions(self) -> Indexes:
        """Return a number for each node, which is the same for those that are connected."""
        return label_components(self._none, *self._links()[1:])

    def remove(self, nodes: Indexes) -> None:
        """Take nodes out of the map."""
        self.free[nodes] = False
        for side in range(4):
            self._joined[side ^ 2, self._joined[side, nodes]] = self._none
            self._joined[side, nodes] = self._none

    def _links(self) -> tuple[Indexes, Indexes, Indexes]:
        """Return the side and the two nodes of each link."""
        free = np.flatnonzero(self.free)
        tiles, levels = self.tiles[free], self.levels[free]
        links = [find_links(tiles, levels, side, self._columns, self._rise) for side in (RIGHT, DOWN)]
        ones, others = (free[np.concatenate(ends)] for ends in zip(*links, strict=True))
        return np.repeat((RIGHT, DOWN), [len(ends[0]) for ends in links]), ones, others

    def _false_links(self) -> tuple[Indexes, Indexes]:
        sides, ones, others = self._links()
        is_false = self._joined[sides, ones] != others
        return ones[is_false], others[is_false]

    def _thin(self, candidates: Indexes) -> None:
        """Remove those of some nodes whose neighbors stay joined around them."""
        rows, columns = np.divmod(self.tiles[candidates], self._columns)
        parity = columns % 2 + rows % 2 * 2  # nodes of one parity are not neighbors
        for turn in range(4 * THINNING_PASSES):
            nodes = candidates[parity == turn % 4]
            joints = (self._joined[:, nodes] != self._none).sum(axis=0)
            squares = [self._is_square(nodes, *sides) for sides in product((LEFT, RIGHT), (UP, DOWN))]
            self.remove(nodes[joints - np.sum(squares, axis=0) <= 1])

    def _is_square(self, nodes: Indexes, side: int, other: int) -> Mask:
        """Whether each node is a corner of 2 × 2 that are joined all round."""
        joined = self._joined
        diagonal = joined[other, joined[side, nodes]]
        is_square: Mask = (diagonal != self._none) & (diagonal == joined[side, joined[other, nodes]])
        return is_square
