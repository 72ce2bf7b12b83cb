"""Builds a map from the part of a navigation mesh that its start points reach."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, floor
from pathlib import Path
from typing import Final

import numpy as np

from connserver.world.maps.chunks import OPAQUE, SOLID
from connserver.world.maps.contents import MAX_MAP_TILES, MAX_OBJECTS, Contents, MapError, MapWarning
from connserver.world.maps.layers import Layer
from connserver.world.maps.navmesh.godot import read_godot
from connserver.world.maps.navmesh.mesh import Mesh
from connserver.world.maps.navmesh.obj import read_obj
from connserver.world.maps.navmesh.raster import Raster
from connserver.world.maps.navmesh.surface import (
    MAX_STEP,
    Floats,
    Fragments,
    Indexes,
    Mask,
    are_connected,
    cut_into_fragments,
    label_components,
    normals,
)
from connserver.world.maps.objects import MapObject
from connserver.world.maps.scene import HEIGHT_STEPS, RESOLUTIONS, Marker, Scene, are_numbers

ENTRANCES: Final = ("start", "arrival")
"""The types of the markers whose ground is kept."""
MARKER_REACH: Final = 2
"""How many units such a marker can be from the mesh."""
MAX_COORDINATE: Final = 100_000
MAX_AREA_TILES: Final = 5_000_000
ORIGIN_STEP: Final = 16
"""The default origin is a multiple of this, so that most edits of a scene do not move it."""
MIN_REPORTED_AREA: Final = 2
MAX_REPORTED_PLACES: Final = 5
PLACE_SPACING: Final = 16


@dataclass(frozen=True, slots=True)
class MeshOptions:
    """The arguments of `TileMap.load`, which describes them."""

    markers: Sequence[Marker] = ()
    resolution: int = 2
    origin: tuple[int, int] | None = None
    heights: tuple[float, float] | None = None
    mirror_x: bool = False
    eye_height: float = 1.5

    def check(self) -> None:
        """Raise `MapError` if one is invalid."""
        markers, origin, heights = self.markers, self.origin, self.heights
        if not (isinstance(markers, Sequence) and all(isinstance(marker, Marker) for marker in markers)):
            raise MapError('`markers` must be a list such as [Marker("start", (x, y, z))]')
        if type(self.resolution) is not int or self.resolution not in RESOLUTIONS:
            raise MapError(f"`resolution` must be 1, 2 or 4 tiles per unit, not {self.resolution!r:.80}")
        if origin is not None and not (are_numbers(origin, 2) and all(type(n) is int for n in origin)):
            raise MapError(f"`origin` must be two integers (x, z), not {origin!r:.80}")
        if heights is not None and not (are_numbers(heights, 2) and heights[0] < heights[1]):
            raise MapError(f"`heights` must be two finite numbers (lowest, highest), not {heights!r:.80}")
        if not (isinstance(self.eye_height, (int, float)) and self.eye_height > 0):
            raise MapError(f"`eye_height` must be a number above 0, not {self.eye_height!r:.80}")


def read_navmesh(path: Path, options: MeshOptions) -> Contents:
    """Read a file of Godot, or an OBJ file. Raises `MapError`."""
    try:
        options.check()
        mesh = read_obj(path) if path.suffix.lower() == ".obj" else read_godot(path)
        contents = _Builder(mesh, options).build()
    except MapError as error:
        raise MapError(f"{path}: {error}") from None
    for warning in mesh.warnings[-MAX_REPORTED_PLACES:]:
        warnings.warn(f"{path}: {warning}", MapWarning, stacklevel=3)
    return contents


class _Builder:
    def __init__(self, mesh: Mesh, options: MeshOptions) -> None:
        self._options, self._warnings = options, mesh.warnings
        self._lowest, self._highest = options.heights or (-np.inf, np.inf)
        markers = [*mesh.markers, *options.markers]
        if len(markers) > MAX_OBJECTS:
            raise MapError(f"it has {len(markers)} markers, and at most {MAX_OBJECTS} are allowed; use fewer")
        self._markers = [marker for marker in markers if self._lowest <= marker.at[1] <= self._highest]
        if not (abs(mesh.triangles) <= MAX_COORDINATE).all():
            raise MapError(f"a vertex is not within {MAX_COORDINATE} units of the scene's origin; move it")
        triangles = mesh.triangles[:, :, [0, 2, 1]] * (-1 if options.mirror_x else 1, 1, 1)
        triangles = triangles[abs(normals(triangles)[:, 2]) > 1e-9]  # vertical ones cover nothing
        if not len(triangles):
            raise MapError("it has no walkable polygons; bake the navigation mesh with y up, and save it")
        self._measure(triangles.min(axis=(0, 1)), triangles.max(axis=(0, 1)))
        self._triangles = (triangles - (self._left, self._top, 0)) * (
            options.resolution,
            options.resolution,
            1,
        )

    def _measure(self, low: Floats, high: Floats) -> None:
        """Choose the map's origin and size."""
        default = floor(low[0] / ORIGIN_STEP) * ORIGIN_STEP, floor(low[1] / ORIGIN_STEP) * ORIGIN_STEP
        origin: tuple[int, int] = self._options.origin or default
        self._left, self._top, self._base = origin[0], origin[1], floor(low[2]) - 1
        if self._left > low[0] or self._top > low[1]:
            raise MapError(
                f"the mesh begins at x = {low[0]:g} and z = {low[1]:g}, before `origin`; extend a map "
                "that is in use only towards +x and +z, or give it a new name and a lower origin"
            )
        width, depth = ceil(high[0]) - self._left, ceil(high[1]) - self._top
        columns, rows = width * self._options.resolution, depth * self._options.resolution
        if max(columns, rows) > MAX_MAP_TILES or columns * rows > MAX_AREA_TILES:
            raise MapError(
                f"its {width} × {depth} units need {columns} × {rows} tiles, but the limits are "
                f"{MAX_MAP_TILES} per side and {MAX_AREA_TILES} in all; lower `resolution`, or split the mesh"
            )
        self._columns, self._rows = columns, rows

    def build(self) -> Contents:
        """Return the map. Its objects are in units, and everything else is in tiles."""
        columns, rows, resolution = self._columns, self._rows, self._options.resolution
        raster = self._rasterize()
        ids = np.rint((raster.heights - self._base) * HEIGHT_STEPS) * self._reached_tiles(raster)
        ids = ids[: columns * rows].astype(np.uint32).reshape(rows, columns)
        objects = [self._to_object(number, marker) for number, marker in enumerate(self._markers, 1)]
        solid, opaque = ids == 0, ids == 0
        for area in objects:
            if "opaque" in area.properties:
                bounds = area.x, area.y, area.x + area.width, area.y + area.height
                left, top, right, bottom = (max(0, round(bound * resolution)) for bound in bounds)
                opaque[top:bottom, left:right] = bool(area.properties["opaque"])
        return Contents(
            columns,
            rows,
            solid.tobytes(),
            opaque.tobytes(),
            layers=[Layer("height", ids), Layer("walls", np.zeros_like(ids))],
            objects=objects,
            tile_flags=lambda layer, tile: SOLID | OPAQUE if layer and tile else 0,
            scene=Scene((self._left, self._base, self._top), resolution, self._options.eye_height),
        )

    def _rasterize(self) -> Raster:
        """Return the tiles of the mesh's islands that have an entrance."""
        fragments = cut_into_fragments(self._triangles, self._columns, self._rows)
        if self._options.heights:
            fragments = fragments.select(
                (self._lowest <= fragments.height) & (fragments.height <= self._highest)
            )
        first, second = fragments.pairs()
        connected = are_connected(self._triangles, fragments, first, second)
        joints, triangle = (first[connected], second[connected]), fragments.triangle
        islands = label_components(len(self._triangles), triangle[joints[0]], triangle[joints[1]])
        entrances = self._find_entrances(fragments.tile, fragments.height)
        kept = np.isin(islands, islands[triangle[entrances]])[triangle]

        patches = label_components(len(triangle), *joints)
        apart = kept[first] & kept[second] & (patches[first] != patches[second])
        self._check_floors(fragments.select(first[apart]), fragments.select(second[apart]))
        divided, fragments = fragments.tile[first[apart]], fragments.select(kept)
        raster = Raster(fragments, self._columns, self._rows, self._options.resolution)
        raster.carve(divided)
        return raster

    def _reached_tiles(self, raster: Raster) -> Mask:
        """Return which tiles are connected to an entrance, and warn about ground that is not."""
        regions, tiles = raster.regions(), np.flatnonzero(raster.free)
        entrances = tiles[self._find_entrances(tiles, raster.heights[tiles])]
        reached = raster.free & np.isin(regions, regions[entrances])
        lost = np.flatnonzero(raster.free & ~reached)
        lost = lost[
            np.bincount(regions[lost])[regions[lost]] >= MIN_REPORTED_AREA * self._options.resolution**2
        ]
        if len(lost):
            self._warnings.append(
                f"the ground at {self._name_places(lost, raster.heights[lost])} is dropped, because the way "
                "there is too narrow or too steep; raise `resolution`, or widen the way"
            )
        return reached

    def _find_entrances(self, tiles: Indexes, heights: Floats) -> list[int]:
        """Return the index of the nearest of some sorted tiles for each start or arrival marker."""
        if not any(marker.type == "start" for marker in self._markers):
            within = " within `heights`" if self._options.heights else ""
            raise MapError(f'it has no start point{within}; pass markers=[Marker("start", (x, y, z))]')
        nearest, resolution = [], self._options.resolution
        for marker in (marker for marker in self._markers if marker.type in ENTRANCES):
            x, y, z = marker.at
            rows = np.clip(
                (z - self._top + np.array([-1, 1]) * (MARKER_REACH + 1)) * resolution, 0, self._rows
            )
            first, end = np.searchsorted(tiles, rows.astype(tiles.dtype) * self._columns)
            xs, zs = self._centers(tiles[first:end])
            distances = np.hypot(np.hypot(xs - x, zs - z), heights[first:end] - y)
            if distances.min(initial=np.inf) > MARKER_REACH:
                raise MapError(
                    f"the {marker.type} point at ({x:g}, {y:g}, {z:g}) is over {MARKER_REACH} units from "
                    "the mesh; move it onto walkable ground, or check `mirror_x` if an exporter negates x"
                )
            nearest.append(int(first + distances.argmin()))
        return nearest

    def _check_floors(self, ones: Fragments, others: Fragments) -> None:
        """Raise `MapError` if the fragments of any pair are above each other."""
        stacked = ones.covers_center & others.covers_center & (abs(ones.height - others.height) > MAX_STEP)
        if stacked.any():
            places = self._name_places(ones.tile[stacked], ones.height[stacked], others.height[stacked])
            raise MapError(
                f"it has reachable floors above each other at {places}; load each floor as a map of its own "
                "with heights=(lowest, highest), or block the lower one there and bake again"
            )

    def _name_places(self, tiles: Indexes, *heights: Floats) -> str:
        """Return the scene positions of a few of the tiles, which are well apart."""
        (xs, zs), remaining = self._centers(tiles), np.arange(len(tiles))
        places: list[str] = []
        while len(remaining) and len(places) < MAX_REPORTED_PLACES:
            index = remaining[len(remaining) // 2]
            ys = " and ".join(f"{y:.1f}" for y in sorted(each[index] for each in heights))
            places.append(f"(x = {xs[index]:.1f}, z = {zs[index]:.1f}, y = {ys})")
            remaining = remaining[
                np.hypot(xs[remaining] - xs[index], zs[remaining] - zs[index]) > PLACE_SPACING
            ]
        return ", ".join(places) + (" and elsewhere" if len(remaining) else "")

    def _centers(self, tiles: Indexes) -> tuple[Floats, Floats]:
        """Return the x and z that tiles have in the scene."""
        (rows, columns), resolution = np.divmod(tiles, self._columns), self._options.resolution
        return self._left + (columns + 0.5) / resolution, self._top + (rows + 0.5) / resolution

    def _to_object(self, number: int, marker: Marker) -> MapObject:
        (x, _, z), (width, depth) = marker.at, map(float, marker.size)
        bounds = x - self._left - width / 2, z - self._top - depth / 2, width, depth
        return MapObject(
            number,
            marker.name,
            marker.type,
            "markers",
            *bounds,
            marker.properties,
            "rectangle" if width and depth else "point",
        )
