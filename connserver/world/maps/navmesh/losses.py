"""Warns about the ground that is dropped when a navigation mesh becomes a tile map. It changes no tiles.

An *island* is a set of connected triangles. `reader` keeps those with an *entrance*, which is a start or
arrival marker. A baked mesh also has islands on roofs and table tops, and warnings about all of them would
hide the real mistakes. An island of at least MIN_AREA is therefore reported only if it seems meant for
walking:

* A whole region of the scene is lost, such as a cellar without stairs.
* A marker stands on it, such as a monster's spawn point.
* The lost islands add up to LARGE_SHARE of the kept area, as when the start marker is on a roof.
* Only a narrow gap separates it from kept ground, as with a bridge that ends just short of the bank.

A *fragment* is the part of one triangle in one tile. Meshes and markers have the scene's axes (x, y, z) with
y up, whereas the points here are (x, z, height).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from connserver.world.maps.floors import NONE, find_nearest
from connserver.world.maps.navmesh.gaps import find_gaps
from connserver.world.maps.navmesh.mesh import EDGE_MARGIN, Mesh, listed
from connserver.world.maps.navmesh.surface import Floats, Fragments, Indexes, Mask, normals
from connserver.world.maps.scene import HEIGHT_STEPS, Marker, Scene

MIN_AREA: Final = 2
"""In square units."""
LARGE_SHARE: Final = 0.5
"""Islands that add up to this much of the area that is kept may be more than roofs."""
MAX_PLACES: Final = 5
PLACE_SPACING: Final = 16
"""A warning names up to MAX_PLACES points, which are more than this many units apart."""

_HEIGHT_LAST: Final = [0, 2, 1]
"""Reorders the axes of a scene to (x, z, height)."""
_REMEDY: Final = "connect it, give it a marker of the type `arrival`, or remove it from the mesh"


class Losses:
    """Adds warnings to a mesh. Tiles are numbered row by row, and heights are those of the scene."""

    def __init__(self, mesh: Mesh, scene: Scene, columns: int) -> None:
        self._mesh = mesh
        self._scene = scene
        self._columns = columns

    def report_tiles(self, tiles: Indexes, heights: Floats, reason: str) -> None:
        """Warn about dropped tiles, unless they cover less than MIN_AREA in total."""
        if len(tiles) >= MIN_AREA * self._scene.resolution**2:
            self._report(np.column_stack((*self.centers(tiles), heights)), reason)

    def report_islands(
        self, fragments: Fragments, islands: Indexes, is_kept: Mask, markers: Sequence[Marker]
    ) -> None:
        """Warn about the islands without an entrance. `islands` and `is_kept` are by triangle."""
        mesh = self._mesh
        triangles = self._mesh.triangles[:, :, _HEIGHT_LAST]
        is_loaded = np.zeros_like(is_kept)  # the option `heights` leaves the others out on purpose
        is_loaded[fragments.triangle] = True
        # For each triangle: its area as seen from above, and that of its whole island.
        areas = abs(normals(triangles)[:, 2]) / 2 * is_loaded
        island_areas = np.bincount(islands, areas)[islands]
        is_lost = is_loaded & ~is_kept & (island_areas >= MIN_AREA)
        if not is_lost.any():
            return
        unreached = "no start point leads there"
        regions = np.setdiff1d(mesh.regions[is_lost], mesh.regions[is_kept])
        if names := [mesh.region_names[region] for region in regions if region != NONE]:
            mesh.warnings.append(f"{listed('region', names)} dropped, because {unreached}; {_REMEDY}")
            is_lost &= ~np.isin(mesh.regions, regions)  # so that they are not reported twice
        if stranded := self._stranded(fragments, is_lost, markers):
            points = np.array([marker.at for marker in stranded], np.float64)[:, _HEIGHT_LAST]
            self._report(points, f"{unreached}, although it has a {stranded[0].type!r:.40} marker; {_REMEDY}")
        if is_lost.any() and (lost_area := areas[is_lost].sum()) >= LARGE_SHARE * areas[is_kept].sum():
            # Point at the largest islands, and not at the table tops that are lost with them.
            is_large = is_lost & (island_areas >= island_areas[is_lost].max() / 2)
            share = f"{lost_area / areas.sum():.0%} of the level is lost this way"
            remedy = f"{_REMEDY}, or leave roofs out with `heights`"
            self._report(triangles[is_large].mean(axis=1), f"{unreached}, and {share}; {remedy}")
        rows = is_kept | is_lost
        if len(gaps := find_gaps(triangles[rows], is_kept[rows].astype(np.int32), EDGE_MARGIN)):
            self._report(gaps.mean(axis=1), "a narrow gap separates it from the rest; close the gap")

    def _stranded(self, fragments: Fragments, is_lost: Mask, markers: Sequence[Marker]) -> list[Marker]:
        """Return the spawn points whose nearest ground, straight up or down, is lost."""
        left, base, top = self._scene.origin
        resolution = self._scene.resolution
        markers = [marker for marker in markers if not any(marker.size)]  # points, not areas
        xs, ys, zs = np.array([marker.at for marker in markers], np.float64).reshape(-1, 3).clip(-1e6, 1e6).T
        columns, rows = (np.floor(at * resolution).astype(np.int64) for at in (xs - left, zs - top))
        # A marker beside the map would otherwise get the number of a tile in another row.
        tiles = np.where((columns >= 0) & (columns < self._columns), rows * self._columns + columns, NONE)
        fragments = fragments.select(np.isin(fragments.tile, tiles))
        if not len(fragments.tile):
            return []
        fragments = fragments.select(np.lexsort((fragments.height, fragments.tile)))
        levels, wanted = (((at - base) * HEIGHT_STEPS).astype(np.int64) for at in (fragments.height, ys))
        nearest = find_nearest(fragments.tile, levels, tiles, wanted)
        is_stranded = (nearest != NONE) & is_lost[fragments.triangle[nearest]]
        return [markers[index] for index in np.flatnonzero(is_stranded)]

    def centers(self, tiles: Indexes) -> tuple[Floats, Floats]:
        """Return the x and z that tiles have in the scene."""
        rows, columns = np.divmod(tiles, self._columns)
        left, _, top = self._scene.origin
        return left + (columns + 0.5) / self._scene.resolution, top + (rows + 0.5) / self._scene.resolution

    def _report(self, points: Floats, reason: str) -> None:
        """Name a few of some points (x, z, height), which are well apart."""
        places: list[str] = []
        while len(points) and len(places) < MAX_PLACES:
            x, z, y = points[len(points) // 2]
            places.append(f"(x = {x:.1f}, z = {z:.1f}, y = {y:.1f})")
            points = points[np.hypot(points[:, 0] - x, points[:, 1] - z) > PLACE_SPACING]
        where = ", ".join(places) + (" and elsewhere" if len(points) else "")
        self._mesh.warnings.append(f"the ground at {where} is dropped, because {reason}")
