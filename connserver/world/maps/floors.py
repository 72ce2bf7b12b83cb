"""The ground of a 3D map that has floors above each other.

A *node* is the ground of one tile on one floor, and has the number `floor * area + row * width + column`.
Floors are counted from the bottom in each tile, so a bridge is floor 1 only where there is ground under it. A
*level* is a height in the steps of the tile IDs. Coordinates are in tiles.

Two nodes of neighboring tiles are *linked* if each is the nearest to the other, and the rise is walkable.
Clients derive links in the same way; see "Floors" in docs/reference/netcode.md.

Invariant: the nodes of a tile are at least MIN_HEADROOM apart.
"""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from math import floor, inf
from mmap import mmap
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from connserver.protocol.elevations import max_rise
from connserver.world.maps.chunks import FLOOR_BITS, OPAQUE, SOLID
from connserver.world.maps.grid import Grid, Tile
from connserver.world.maps.rays import tile_borders
from connserver.world.maps.scene import HEIGHT_STEPS

Integers = NDArray[np.signedinteger[Any]]

MIN_HEADROOM: Final = HEIGHT_STEPS
EDGE_REACH: Final = 2
"""Up to this many units beside a floor, a point at its level is in a wall or in the air, not downstairs."""

NONE: Final = -1
"""No node."""

RIGHT, DOWN, LEFT, UP = range(4)
"""The sides of a tile. `side ^ 2` is the opposite one."""
STEPS: Final = (1, 0), (0, 1), (-1, 0), (0, -1)
"""The column and row of each side."""

_X_SIDES: Final = ((), (RIGHT,)), ((LEFT,), (LEFT, RIGHT))
_Y_SIDES: Final = ((), (DOWN,)), ((UP,), (UP, DOWN))
"""By whether a line passes near the lower end of a tile's border, and near the higher."""


class Floors:
    """`levels` has the level of each node by floor, row and column, and 0 where there is no ground."""

    def __init__(self, tiles: Integers, levels: Integers, width: int, height: int, resolution: int) -> None:
        """Take the tile and level of each node, sorted by both."""
        self.width, self.height = width, height
        self.area = width * height
        self.resolution = resolution
        self.offsets = 1, width, -1, -width
        self.max_rise = max_rise(resolution)
        floors = number_floors(tiles)
        self.count = int(floors.max()) + 1
        nodes = floors * self.area + tiles
        shape = (self.count, height, width)
        self.levels = np.zeros(shape, np.min_scalar_type(int(levels.max())))
        self.levels.ravel()[nodes] = levels
        self.links = np.zeros((4, *shape), np.uint8)
        """By side and node: the floor of the linked node plus 1, or else 0."""
        for side in (RIGHT, DOWN):
            ones, others = find_links(tiles, levels, side, width, self.max_rise)
            self.links[side].ravel()[nodes[ones]] = floors[others] + 1
            self.links[side ^ 2].ravel()[nodes[others]] = floors[ones] + 1
        self.grids = [Grid(width, height, (each == 0).tobytes()) for each in self.levels]
        """Each floor by itself. Its edges are not walls, so a route that is clear here is only a guess."""
        self.opaque = np.zeros(shape, np.bool_)
        """Floor 0 also says whether a tile without any ground blocks sight."""
        self.opaque[0] = self.levels[0] == 0
        self.flags: bytearray | mmap | None = None
        """In an editable world, those of each tile, with FLOOR_BITS for each floor."""
        # Single items are read several times faster through these than from the arrays.
        self.level = self.levels.ravel().data
        self._links = [links.ravel().data for links in self.links]
        self._opaque = self.opaque.ravel().data

    def with_flags(self, flags: bytearray | mmap) -> Floors:
        """Return the same ground with what has been built on it."""
        floors = copy(self)
        floors.flags = flags
        return floors

    def tile_at(self, x: float, y: float) -> int:
        """Return the tile that contains a point, or NONE outside the map."""
        return floor(y) * self.width + floor(x) if 0.0 <= x < self.width and 0.0 <= y < self.height else NONE

    def nearest(self, tile: int, level: float, ceiling: float = inf) -> int:
        """Return the node of a tile that is nearest to a level, and the lower one in a tie."""
        if tile == NONE:
            return NONE
        nearest = NONE
        shortest = inf
        for node in range(tile, self.count * self.area, self.area):  # from the lowest floor up
            ground = self.level[node]
            if not 0 < ground <= ceiling:
                break
            distance = abs(ground - level)
            if distance >= shortest:
                break
            nearest = node
            shortest = distance
        return nearest

    def locate(self, x: float, y: float, level: float | None) -> int:
        """Return the node that a point at a level refers to. Without a level, that is the lowest."""
        tile = self.tile_at(x, y)
        node = self.nearest(tile, level or 0)
        if level is None or node == NONE:
            return node
        ground = self.level[node]
        if abs(ground - level) <= MIN_HEADROOM / 2:
            return node
        # The ground is far from the point. Just beside a balcony, for example, the point is in the air and
        # must not refer to the street below. So look for a floor nearby that fits the level better.
        row, column = divmod(tile, self.width)
        reach = EDGE_REACH * self.resolution
        rows, columns = (slice(max(at - reach, 0), at + reach + 1) for at in (row, column))
        around = self.levels[:, rows, columns].astype(np.int32)
        from_level, from_ground = (np.where(around, abs(around - each), inf) for each in (level, ground))
        is_other_floor = from_level.argmin(axis=0) != from_ground.argmin(axis=0)  # and not just a slope
        fits_better = from_level.min(axis=0) < abs(ground - level)
        return NONE if (is_other_floor & fits_better).any() else node

    def spread(self, level: float, columns: range, rows: range) -> dict[int, int]:
        """Map the tiles of a rectangle to their nodes on one floor: those at a level, and their slopes."""
        tiles = {row * self.width + column for row in rows for column in columns}
        nearest = ((tile, self.nearest(tile, level)) for tile in sorted(tiles))
        nodes = {
            tile: node
            for tile, node in nearest
            if node != NONE and abs(self.level[node] - level) <= MIN_HEADROOM / 2
        }
        pending = list(nodes.values())
        for node in pending:  # a breadth-first search, which extends this list
            for side in range(4):
                other = self.linked(node, side)
                if other != NONE and (tile := other % self.area) in tiles and tile not in nodes:
                    nodes[tile] = other
                    pending.append(other)
        return nodes

    def is_free(self, node: int) -> bool:
        """Whether a node exists, and nothing solid has been built on it."""
        return node != NONE and not (self.flags and self._flags_of(node) & SOLID)

    def is_opaque(self, node: int) -> bool:
        """Whether a node blocks sight."""
        return bool(self._opaque[node] or (self.flags and self._flags_of(node) & OPAQUE))

    def _flags_of(self, node: int) -> int:
        assert self.flags is not None
        return self.flags[node % self.area] >> (node // self.area * FLOOR_BITS)

    def solid_in(self, rows: slice, columns: slice) -> NDArray[np.bool_]:
        """Return where a rectangle has no free node, by floor, row and column."""
        solid: NDArray[np.bool_] = self.levels[:, rows, columns] == 0
        if self.flags is not None:
            flags = np.frombuffer(self.flags, np.uint8).reshape(self.height, self.width)[rows, columns]
            for number in range(self.count):
                solid[number] |= (flags & (SOLID << (number * FLOOR_BITS))) != 0
        return solid

    def linked(self, node: int, side: int) -> int:
        """Return the node at which the ground continues on one side."""
        if node == NONE or not (number := self._links[side][node]):
            return NONE
        return (number - 1) * self.area + node % self.area + self.offsets[side]

    def step(self, node: int, side: int) -> int:
        """Like `linked`, if that node is free."""
        node = self.linked(node, side)
        return node if self.flags is None or self.is_free(node) else NONE

    def walk(
        self, node: int, x0: float, y0: float, x1: float, y1: float, margin: float
    ) -> tuple[int, Tile | None]:
        """Follow a line from a free node. Return its last node, or else NONE and the tile in its way.

        As in `Grid.obstacle`, it must keep `margin` from the other tiles in the rectangle of its ends.
        """
        dx, dy = x1 - x0, y1 - y0
        step = self.step
        reach = margin * (abs(dx) + abs(dy))
        column, row = floor(x0), floor(y0)
        (left, right), (top, bottom) = sorted((column, floor(x1))), sorted((row, floor(y1)))
        for fraction, side in crossings(x0, y0, x1, y1):
            if (ahead := step(node, side)) == NONE:
                return NONE, self._beside(node, side)
            # `offset` is where the line crosses the tile's border, from 0 to 1. Within `near` of either end,
            # it passes a corner, and the two other tiles at that corner must be free too.
            if side & 1:  # DOWN or UP
                offset = x0 + dx * fraction - column
                near = reach / abs(dy)
                row += 1 if side == DOWN else -1
                corners = _X_SIDES[offset <= near and column > left][offset >= 1.0 - near and column < right]
            else:
                offset = y0 + dy * fraction - row
                near = reach / abs(dx)
                column += 1 if side == RIGHT else -1
                corners = _Y_SIDES[offset <= near and row > top][offset >= 1.0 - near and row < bottom]
            for corner in corners:
                beside = step(node, corner)
                if beside == NONE:
                    return NONE, self._beside(node, corner)
                # Both ways around the corner must lead to the same floor.
                diagonal = step(beside, side)
                if diagonal == NONE or diagonal != self.linked(ahead, corner):
                    return NONE, self._beside(ahead, corner)
            node = ahead
        return node, None

    def _beside(self, node: int, side: int) -> Tile:
        row, column = divmod(node % self.area, self.width)
        return column + STEPS[side][0], row + STEPS[side][1]

    def level_at(self, node: int, x: float, y: float) -> float:
        """Interpolate between the centers of linked nodes, as docs/reference/netcode.md specifies."""
        u, v = x % 1 - 0.5, y % 1 - 0.5
        side_x = RIGHT if u > 0 else LEFT
        side_y = DOWN if v > 0 else UP
        beside, ahead = self.linked(node, side_x), self.linked(node, side_y)
        diagonal = self.linked(ahead, side_x) if beside == NONE else self.linked(beside, side_y)
        u, v = abs(u), abs(v)
        total = weights = 0.0
        parts = (node, (1 - u) * (1 - v)), (beside, u * (1 - v)), (ahead, (1 - u) * v), (diagonal, u * v)
        for other, weight in parts:
            if other != NONE:
                total = total + self.level[other] * weight
                weights = weights + weight
        return total / weights


def crossings(x0: float, y0: float, x1: float, y1: float) -> Iterator[tuple[float, int]]:
    """Yield the fraction of a line at which it leaves each tile, and through which side."""
    column, step_x, next_x, per_column = tile_borders(x0, x1)
    row, step_y, next_y, per_row = tile_borders(y0, y1)
    columns, rows = abs(floor(x1) - column), abs(floor(y1) - row)
    side_x = RIGHT if step_x > 0 else LEFT
    side_y = DOWN if step_y > 0 else UP
    while columns or rows:
        if columns and (next_x <= next_y or not rows):
            yield next_x, side_x
            next_x, columns = next_x + per_column, columns - 1
        else:
            yield next_y, side_y
            next_y, rows = next_y + per_row, rows - 1


def number_floors(tiles: Integers) -> Integers:
    """Return the floor of each node, given their sorted tiles."""
    return np.arange(len(tiles)) - np.searchsorted(tiles, tiles)


def find_nearest(tiles: Integers, levels: Integers, in_tiles: Integers, near: Integers) -> Integers:
    """Like `Floors.nearest`, for sorted nodes and many tiles at once. Returns their indexes, or NONE."""
    # With the tile in the upper half of a key and the level in the lower, one binary search finds both.
    keys = (tiles.astype(np.int64) << 32) | levels
    wanted = (in_tiles.astype(np.int64) << 32) + near
    above = np.searchsorted(keys, wanted).clip(max=len(keys) - 1)
    below = (above - 1).clip(min=0)
    nearest = np.where(abs(keys[below] - wanted) <= abs(keys[above] - wanted), below, above)
    indexes: Integers = np.where(tiles[nearest] == in_tiles, nearest, NONE)
    return indexes


def find_links(
    tiles: Integers, levels: Integers, side: int, width: int, rise: float
) -> tuple[Integers, Integers]:
    """Return the indexes of the sorted nodes that have a link RIGHT or DOWN, and those of their partners."""
    ones = np.flatnonzero(tiles % width != width - 1) if side == RIGHT else np.arange(len(tiles))
    others = find_nearest(tiles, levels, tiles[ones] + (1 if side == RIGHT else width), levels[ones])
    is_near = (others != NONE) & (abs(levels[others] - levels[ones]) <= rise)
    ones, others = ones[is_near], others[is_near]
    is_mutual = find_nearest(tiles, levels, tiles[ones], levels[others]) == ones
    return ones[is_mutual], others[is_mutual]
