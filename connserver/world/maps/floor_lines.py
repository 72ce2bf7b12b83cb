"""What follows a line across floors: the levels of a route, lines of sight, and the tiles of a slide."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from math import dist, inf
from typing import Final, TypeAlias

from connserver.world.maps.floors import NONE, STEPS, Floors, crossings
from connserver.world.maps.objects import Point

Sample: TypeAlias = tuple[float, float]
"""A distance along a route, and the level there."""

TOLERANCE: Final = 15
MAX_END_OFFSET: Final = 30
"""How far a profile strays from its samples, and its ends from their nodes. Together they are less than half
of MIN_HEADROOM, so the node that is nearest to the profile is always the one that the route is on."""


def profile(floors: Floors, points: Sequence[Point], level: float) -> list[Sample]:
    """Return few samples between which the level of a route is linear. It starts nearest to `level`."""
    samples = _sample_ground(floors, points, level)
    previous = next(samples)
    kept = [previous]
    lowest, highest = -inf, inf  # the slopes from the last kept sample that pass all later ones
    for distance, ground in samples:
        if distance - previous[0] < 1e-6:
            continue
        kept_distance, kept_level = kept[-1]
        slope = (ground - kept_level) / (distance - kept_distance)
        if not lowest <= slope <= highest:
            kept.append(previous)
            kept_distance, kept_level = previous
            lowest, highest = -inf, inf
        run, rise = distance - kept_distance, ground - kept_level
        lowest, highest = max(lowest, (rise - TOLERANCE) / run), min(highest, (rise + TOLERANCE) / run)
        previous = distance, ground
    return kept if previous[1] == kept[-1][1] else [*kept, previous]


def _sample_ground(floors: Floors, points: Sequence[Point], level: float) -> Iterator[Sample]:
    """Yield the ends and each border of tiles. Beyond an edge, as for a projectile, the level stays."""

    def reach(tile: int) -> int:
        """Return the node of a tile onto which one can step from the current level."""
        node = floors.nearest(tile if 0 <= tile < floors.area else NONE, level)
        return node if node != NONE and abs(floors.level[node] - level) <= floors.max_rise else NONE

    def at_end(point: Point) -> float:
        ground = level if node == NONE else floors.level_at(node, *point)
        return min(max(ground, level - MAX_END_OFFSET), level + MAX_END_OFFSET)

    tile = floors.tile_at(*points[0])
    node = reach(tile)
    if node != NONE:
        level = floors.level[node]
    walked = 0.0
    yield walked, at_end(points[0])
    for start, end in pairwise(points):
        length = dist(start, end)
        for fraction, side in crossings(*start, *end):
            tile += floors.offsets[side]
            if (node := floors.linked(node, side)) == NONE:
                node = reach(tile)
            former = level
            if node != NONE:
                level = floors.level[node]
            yield walked + fraction * length, (former + level) / 2
        walked += length
    yield walked, at_end(points[-1])


def first_opaque(
    floors: Floors,
    start: tuple[float, float, float],
    end: tuple[float, float, float],
    eye: float,
    is_open: Callable[[int, float], bool],
) -> tuple[float, int] | None:
    """Return the fraction at which a line `eye` above two points `(x, y, level)` is blocked, and the tile.

    A floor blocks it, and so does the edge of one, because a mesh does not say whether a wall stands there.
    `is_open` says that none does in a tile at a level. The tile is NONE outside the map.
    """
    (x0, y0, first), (x1, y1, last) = start, end

    def under(fraction: float) -> int:
        """Return the node of the current tile above which the line passes."""
        level = first + (last - first) * fraction
        return floors.nearest(tile, level, level + eye)

    def is_passable(node: int, other: int, side: int) -> bool:
        """Whether sight passes from above a node to above another, in the tile on that side."""
        if NONE in (node, other) or floors.linked(node, side) == other:
            return True
        upper, towards = (node, side) if floors.level[node] > floors.level[other] else (other, side ^ 2)
        is_edge = floors.linked(upper, towards) == NONE
        return is_edge and any(is_open(each % floors.area, floors.level[upper]) for each in (node, other))

    if (tile := floors.tile_at(x0, y0)) == NONE:
        return 0.0, NONE
    node = under(0.0)
    borders = [(0.0, NONE), *crossings(x0, y0, x1, y1), (1.0, NONE)]
    for (entered, side), (left, _) in pairwise(borders):
        if side != NONE:
            row, column = divmod(tile, floors.width)
            tile = floors.tile_at(column + STEPS[side][0], row + STEPS[side][1])
        former = node
        node = under((entered + left) / 2)
        if node != NONE:
            is_blocked = floors.is_opaque(node)
        else:  # a hole, or the inside of a hill
            is_blocked = tile == NONE or bool(floors.level[tile]) or floors.is_opaque(tile)
        if is_blocked:
            return entered, tile
        if side == NONE:  # the first tile
            if node != former:  # the line passes through a floor
                return entered, tile
        elif not is_passable(former, node, side):
            return entered, tile
    if node != under(1.0):  # it passes through a floor in the last tile
        entered, _ = borders[-2]
        return entered, tile
    return None


class Sheet:
    """A flat view of the floors around a node, for a slide. Clients repeat it, so its rules must not change.

    A tile gets its node when it is first asked for, next to those that have one. Invariant: two free tiles
    that are neighbors are linked, so a route that is clear here stays on the ground.
    """

    def __init__(self, floors: Floors, node: int) -> None:
        self._floors = floors
        self._nodes = {node % floors.area: node}
        self._last = node

    def is_free(self, column: int, row: int) -> bool:
        """Whether the ground continues in a tile."""
        floors = self._floors
        nodes = self._nodes
        if (tile := floors.tile_at(column, row)) == NONE:
            return False
        if (node := nodes.get(tile)) is None:
            around = [nodes.get(floors.tile_at(column + right, row + down), NONE) for right, down in STEPS]
            reference = next((other for other in around if other != NONE), self._last)
            node = floors.nearest(tile, floors.level[reference])
            is_linked = all(other in (NONE, floors.linked(node, side)) for side, other in enumerate(around))
            if is_linked and floors.is_free(node):
                self._last = node
            else:
                node = NONE
            nodes[tile] = node
        return node != NONE
