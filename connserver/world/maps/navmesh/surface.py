"""Finds the tiles that a mesh's triangles touch, and which triangles are connected.

Connections follow from the geometry and not from shared vertices, because Unity repeats the vertices of each
polygon, and its polygons meet in T-junctions. Polygons are connected where they share part of an edge or
overlap, within MAX_STEP of height. Regions with *Use Edge Connections* are also connected within Godot's edge
connection margin; see `gaps`.
"""

from __future__ import annotations

from itertools import product
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from connserver.world.maps.contents import MapError

Floats = NDArray[np.floating[Any]]
Indexes = NDArray[np.signedinteger[Any]]
Mask = NDArray[np.bool_]

MAX_STEP: Final = 0.5
"""Surfaces that meet are connected if their heights differ by at most this many units."""
TOLERANCE: Final = 0.02
"""Edges this many tiles apart still meet, because exporters round coordinates."""
MAX_FRAGMENTS: Final = 6_000_000
MAX_PAIRS: Final = 4_000_000
MAX_TRIANGLE_PAIRS: Final = 1_000_000
BATCH_ROWS: Final = 4096
"""So many fit in the CPU's cache."""
_TOO_DENSE: Final = (
    "it has too many triangles per tile, on all floors together; use a baked navigation mesh with less "
    "detail, or lower `resolution`"
)

_CENTER_X: Final = 0.5001
_CENTER_Y: Final = 0.50003
"""Slightly off, so that a tile's center is not on the edge of two triangles with round coordinates."""


class Fragments(NamedTuple):
    """One row for each triangle and tile that touch, sorted by tile."""

    tile: Indexes
    triangle: Indexes
    height: Floats
    covers_center: Mask
    continues_right: Mask
    continues_down: Mask

    def select(self, rows: Mask | Indexes) -> Fragments:
        """Return some of the rows."""
        return Fragments._make(column[rows] for column in self)


def pairs_of(keys: Indexes) -> tuple[Indexes, Indexes]:
    """Return all pairs of rows that have the same of some sorted keys."""
    rows = np.flatnonzero(keys[:-1] == keys[1:])
    last = np.searchsorted(keys, keys[rows], side="right") - 1
    if (last - rows).sum() > MAX_PAIRS:
        raise MapError(_TOO_DENSE)
    owners, others = expand_ranges(rows + 1, last)
    return rows[owners], others


def cut_into_fragments(triangles: Floats, columns: int, rows: int) -> Fragments:
    """Rasterize triangles conservatively. A corner is (x, y, height), with x and y in tiles."""
    ys = triangles[:, :, 1]
    triangle, row = expand_ranges(*_touched(ys.min(axis=1), ys.max(axis=1), rows), limit=MAX_FRAGMENTS // 4)
    corners = triangles[triangle]
    first, last = _touched(*_extent(corners, row - TOLERANCE, row + 1 + TOLERANCE), columns)
    span, column = expand_ranges(first, last)

    left, right = _extent(corners, row + _CENTER_Y, row + _CENTER_Y)
    covers_center = ((left - _CENTER_X)[span] <= column) & (column < (right - _CENTER_X)[span])
    continues_down = np.append(triangle[:-1] == triangle[1:], False)[span]
    continues_down &= (np.roll(first, -1)[span] <= column) & (column <= np.roll(last, -1)[span])

    normal = normals(triangles)[triangle]
    slope_x, slope_y = -normal[:, 0] / normal[:, 2], -normal[:, 1] / normal[:, 2]
    x, y, base = corners[:, 0].T
    height = (base + slope_x * (0.5 - x) + slope_y * (row + 0.5 - y))[span] + slope_x[span] * column
    # The plane of a sliver can be very steep, so beside a triangle its nearest edge decides.
    for beside in _batches(np.flatnonzero(~covers_center)):
        spans = span[beside]
        height[beside] = _height_of_nearest_edge(corners[spans], column[beside] + 0.5, row[spans] + 0.5)

    tile = row[span] * columns + column
    fragments = Fragments(
        tile, triangle[span], height.astype(np.float32), covers_center, column < last[span], continues_down
    )
    return fragments.select(np.argsort(tile, kind="stable"))


def normals(triangles: Floats) -> Floats:
    """Return the normal of each triangle, with twice its area as the length."""
    return np.cross(triangles[:, 1] - triangles[:, 0], triangles[:, 2] - triangles[:, 0])


def are_connected(triangles: Floats, fragments: Fragments, first: Indexes, second: Indexes) -> Mask:
    """Whether the triangles of each pair of fragments share part of an edge, or overlap at one height."""
    keys = fragments.triangle[first].astype(np.int64) * len(triangles) + fragments.triangle[second]
    keys, inverse = np.unique(keys, return_inverse=True)
    if len(keys) > MAX_TRIANGLE_PAIRS:
        raise MapError(_TOO_DENSE)
    pairs = (np.divmod(batch, len(triangles)) for batch in _batches(keys))
    connected = np.concatenate([_touch(triangles[ones], triangles[others]) for ones, others in pairs])
    is_level = abs(fragments.height[first] - fragments.height[second]) <= MAX_STEP
    connected[inverse[fragments.covers_center[first] & fragments.covers_center[second] & is_level]] = True
    return connected[inverse]


def label_components(count: int, first: Indexes, second: Indexes) -> Indexes:
    """Return the lowest node that each node of a graph is connected to."""
    labels = np.arange(count, dtype=np.int32)
    nodes = np.concatenate((first, second))
    # Union-find over all edges at once: hang the higher root under the lower, and then shorten the paths.
    while True:
        ones, others = labels[first], labels[second]
        if (ones == others).all():
            return labels
        np.minimum.at(labels, np.maximum(ones, others), np.minimum(ones, others))
        while ((parents := labels[labels[nodes]]) != labels[nodes]).any():
            labels[nodes] = parents


def _touch(ones: Floats, others: Floats) -> Mask:
    """Whether any edges of each pair of triangles meet or cross."""
    ones, others = np.asfortranarray(ones), np.asfortranarray(others)  # each coordinate is contiguous
    touch = np.zeros(len(ones), np.bool_)
    for i, j in product(range(3), repeat=2):
        ends = [corner - ones[:, i - 1] for corner in (ones[:, i], others[:, j - 1], others[:, j])]
        touch |= _edges_meet(*ends) | _edges_cross(*ends)
    return touch


def _edges_meet(b: Floats, c: Floats, d: Floats) -> Mask:
    """Whether the edges from 0 to b and from c to d run together for more than a point."""
    dx, dy, rise = b.T
    length = np.sqrt(dx * dx + dy * dy)
    along_c, along_d = ((end[:, 0] * dx + end[:, 1] * dy) / length for end in (c, d))
    ends = np.clip(along_c, 0, length), np.clip(along_d, 0, length)
    meet: Mask = abs(ends[0] - ends[1]) > 2 * TOLERANCE
    steps = []
    for along in ends:
        x, y, height = c.T + (d - c).T * (along - along_c) / np.where(meet, along_d - along_c, 1)
        meet &= abs(x * dy - y * dx) <= TOLERANCE * length
        steps.append(abs(height - rise * along / length))
    meet &= np.maximum(steps[0], steps[1]) <= MAX_STEP
    return meet


def _edges_cross(b: Floats, c: Floats, d: Floats) -> Mask:
    """Whether the edges from 0 to b and from c to d cross at one height, away from their ends."""
    dx, dy, rise = b.T
    length = np.sqrt(dx * dx + dy * dy)
    side_c, side_d = ((end[:, 0] * dy - end[:, 1] * dx) / length for end in (c, d))
    cross: Mask = (np.minimum(side_c, side_d) < -TOLERANCE) & (np.maximum(side_c, side_d) > TOLERANCE)
    x, y, height = c.T + (d - c).T * side_c / np.where(cross, side_c - side_d, 1)
    along = (x * dx + y * dy) / length
    cross &= (along > TOLERANCE) & (along < length - TOLERANCE)
    cross &= abs(height - rise * along / length) <= MAX_STEP
    return cross


def _height_of_nearest_edge(triangles: Floats, x: Floats, y: Floats) -> Floats:
    heights = np.zeros(len(x))
    shortest = np.full(len(x), np.inf)
    for corner in range(3):
        x0, y0, base = triangles[:, corner].T
        dx, dy, rise = (triangles[:, corner - 1] - triangles[:, corner]).T
        part = np.clip(((x - x0) * dx + (y - y0) * dy) / (dx * dx + dy * dy), 0, 1)
        distance = (x0 + part * dx - x) ** 2 + (y0 + part * dy - y) ** 2
        np.copyto(heights, base + part * rise, where=distance < shortest)
        np.minimum(shortest, distance, out=shortest)
    return heights


def _extent(triangles: Floats, top: Floats, bottom: Floats) -> tuple[Floats, Floats]:
    """Return the lowest and highest x that each triangle has between two values of y."""
    left, right = np.full(len(top), np.inf), np.full(len(top), -np.inf)
    for corner in range(3):
        (x0, y0, _), (x1, y1, _) = triangles[:, corner - 1].T, triangles[:, corner].T
        crosses = (np.minimum(y0, y1) <= bottom + 1e-9) & (np.maximum(y0, y1) >= top - 1e-9)
        for y in (top, bottom):
            x = x0 + (x1 - x0) * np.clip((y - y0) / np.where(y0 == y1, 1, y1 - y0), 0, 1)
            np.minimum(left, x, out=left, where=crosses)
            np.maximum(right, x, out=right, where=crosses)
    return left, right


def _touched(low: Floats, high: Floats, size: int) -> tuple[Indexes, Indexes]:
    """Return the first and last tile that each interval touches."""
    first, last = np.clip((low - TOLERANCE, high + TOLERANCE), 0, size - 1).astype(np.int32)
    return first, last


def expand_ranges(first: Indexes, last: Indexes, limit: int = MAX_FRAGMENTS) -> tuple[Indexes, Indexes]:
    """For each number in some inclusive ranges, return the index of its range, and the number."""
    counts = last - first + 1
    if counts.sum() > limit:
        raise MapError(
            "its triangles cover too many tiles; lower `resolution`, or split it into several maps"
        )
    owners = np.repeat(np.arange(len(counts), dtype=np.int32), counts)
    offsets = (last + 1 - counts.cumsum()).astype(np.int32)
    return owners, np.arange(len(owners), dtype=np.int32) + offsets[owners]


def _batches(rows: Indexes) -> list[Indexes]:
    return np.array_split(rows, len(rows) // BATCH_ROWS + 1)
