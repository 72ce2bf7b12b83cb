"""Finds narrow gaps between parts of a mesh, such as those that Godot's edge connections cross."""

from __future__ import annotations

from itertools import product
from typing import Final

import numpy as np

from connserver.world.maps.navmesh.surface import Floats, Indexes, expand_ranges, pairs_of

MIN_GAP: Final = 0.004
"""Closer edges are connected anyway, at every resolution."""
MIN_OVERLAP: Final = 0.05


def find_gaps(triangles: Floats, parts: Indexes, margin: float) -> Floats:
    """Return a quad between any two outer edges of different parts that run within `margin` of each other.

    A corner is (x, z, height) in scene units.
    """
    if len(np.unique(parts)) < 2:
        return np.empty((0, 4, 3))
    edges, parts = _outer_edges(triangles, parts)
    ones, others = _nearby_pairs(edges, parts, margin)
    start = edges[ones, 0]
    along = edges[ones, 1] - edges[ones, 0]
    length = np.linalg.norm(along, axis=1)
    along /= length[:, None]
    projected = ((edges[others] - start[:, None]) * along[:, None]).sum(axis=2)
    clipped = projected.clip(0, length[:, None])
    rows = abs(clipped[:, 1] - clipped[:, 0]) > MIN_OVERLAP
    projected = projected[rows]
    clipped = clipped[rows]
    opposite = edges[others[rows]]
    near = start[rows, None] + clipped[:, :, None] * along[rows, None]
    fractions = (clipped - projected[:, :1]) / np.diff(projected)
    far = opposite[:, :1] + fractions[:, :, None] * np.diff(opposite, axis=1)
    widest = np.linalg.norm(far - near, axis=2).max(axis=1, initial=0)
    quads: Floats = np.concatenate((near, far[:, ::-1]), axis=1)[(widest > MIN_GAP) & (widest <= margin)]
    return quads


def _outer_edges(triangles: Floats, parts: Indexes) -> tuple[Floats, Indexes]:
    """Return the ends and the part of each edge that no other triangle has."""
    vertices = np.unique(triangles.reshape(-1, 3).round(3) + 0.0, axis=0, return_inverse=True)[1]
    first = vertices.reshape(-1, 3).astype(np.int64)
    second = np.roll(first, 1, axis=1)
    keys = (np.minimum(first, second) << 32 | np.maximum(first, second)).ravel()
    _, indexes, counts = np.unique(keys, return_index=True, return_counts=True)
    triangle, corner = np.divmod(indexes[(counts == 1) & (first != second).ravel()[indexes]], 3)
    return np.stack((triangles[triangle, corner - 1], triangles[triangle, corner]), axis=1), parts[triangle]


def _nearby_pairs(edges: Floats, parts: Indexes, margin: float) -> tuple[Indexes, Indexes]:
    """Return at least the pairs of edges of different parts that come within `margin`, seen from above."""
    start = edges[:, 0, :2]
    along = edges[:, 1, :2] - edges[:, 0, :2]
    steps = np.linalg.norm(along, axis=1).astype(np.int32) + 1
    edge, step = expand_ranges(np.zeros_like(steps), steps)
    # Points are at most a unit apart, so for nearby edges, two squares of this size overlap in some cell.
    points = (start[edge] + along[edge] * (step / steps[edge])[:, None]) / (margin + 1)
    points -= points.min(axis=0, initial=0)
    corners = [(points + corner).astype(np.int64) @ (1 << 20, 1) for corner in product((0, 1), repeat=2)]
    cell, edge = np.divmod(np.unique(np.array(corners) << 20 | edge), 1 << 20)
    is_mixed = np.isin(cell, cell[1:][(np.diff(cell) == 0) & (np.diff(parts[edge]) != 0)])
    ones, others = (edge[is_mixed][rows] for rows in pairs_of(cell[is_mixed]))
    return np.divmod(np.unique((ones << 20 | others)[parts[ones] != parts[others]]), 1 << 20)
