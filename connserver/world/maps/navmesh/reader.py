"""Builds a map from the part of a navigation mesh that its start points reach.

A *fragment* is the part of one triangle in one tile. A *patch* is the fragments that are connected within a
tile, and an *island* is the triangles that are connected anywhere. An *entrance* is a marker in ENTRANCES.

1. Cut the triangles into fragments, and drop the islands without an entrance.
2. Choose the walkable tiles: with `Stacks` if patches lie above each other, and otherwise with `Raster`.
3. Drop the tiles that no entrance reaches on that grid. `Losses` warns about dropped ground.
"""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, floor
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from connserver.world.maps.chunks import FLOOR_BITS, OPAQUE, SOLID
from connserver.world.maps.contents import MAX_MAP_TILES, MAX_OBJECTS, Contents, MapError, MapWarning
from connserver.world.maps.floors import MIN_HEADROOM, Floors, number_floors
from connserver.world.maps.layers import Layer
from connserver.world.maps.navmesh.areas import opaque_areas, place_on_floors, to_object
from connserver.world.maps.navmesh.gaps import find_gaps
from connserver.world.maps.navmesh.godot import is_godot, read_godot
from connserver.world.maps.navmesh.losses import MIN_AREA, Losses
from connserver.world.maps.navmesh.mesh import Mesh, check_counts, listed, read_source
from connserver.world.maps.navmesh.obj import read_obj
from connserver.world.maps.navmesh.raster import Raster
from connserver.world.maps.navmesh.stacks import Stacks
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
    pairs_of,
)
from connserver.world.maps.objects import MapObject
from connserver.world.maps.scene import FLOOR_LAYERS, HEIGHT_STEPS, RESOLUTIONS, Marker, Scene, are_numbers

ENTRANCES: Final = ("start", "arrival")
"""The types of the markers whose ground is kept."""
MARKER_REACH: Final = 2
"""How many units such a marker can be from the mesh."""
MAX_COORDINATE: Final = 100_000
MAX_AREA_TILES: Final = 5_000_000
ORIGIN_STEP: Final = 16
"""The default origin is a multiple of this, so that most edits of a scene do not move it."""
MAX_FLOORS: Final = 16
MAX_NODES: Final = 10_000_000
"""Tiles times floors."""
MAX_WARNINGS: Final = 20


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
        markers = self.markers
        origin = self.origin
        heights = self.heights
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
    mesh = None
    try:
        options.check()
        mesh = read_mesh(path)
        contents = _Builder(mesh, options).build()
    except MapError as error:
        # What the file lacks is often in a part that was not read.
        causes = f" (Warning: {'. '.join(mesh.warnings[:MAX_WARNINGS])})" if mesh and mesh.warnings else ""
        raise MapError(f"{path}: {error}{causes}") from None
    for warning in mesh.warnings[-MAX_WARNINGS:]:
        warnings.warn(f"{path}: {warning}", MapWarning, stacklevel=3)
    return contents


def read_mesh(path: Path) -> Mesh:
    """Return the triangles and markers of a file."""
    text = read_source(path)
    return read_obj(text) if path.suffix.lower() == ".obj" and not is_godot(text) else read_godot(text, path)


class _Builder:
    """Rasterizes a mesh, which it also modifies. The mesh has the scene's axes (x, y, z), with y up. Indexing
    with `[0, 2, 1]` converts between those and the map's (x, y, height)."""

    def __init__(self, mesh: Mesh, options: MeshOptions) -> None:
        self._mesh = mesh
        self._options = options
        self._lowest, self._highest = options.heights or (-np.inf, np.inf)
        markers = [*mesh.markers, *options.markers]
        if len(markers) > MAX_OBJECTS:
            raise MapError(f"it has {len(markers)} markers, and at most {MAX_OBJECTS} are allowed; use fewer")
        self._markers = [marker for marker in markers if self._lowest <= marker.at[1] <= self._highest]
        if not (abs(mesh.triangles) <= MAX_COORDINATE).all():
            raise MapError(f"a vertex is not within {MAX_COORDINATE} units of the scene's origin; move it")
        mesh.triangles = mesh.triangles * (-1 if options.mirror_x else 1, 1, 1)
        _drop_vertical(mesh)
        if not len(mesh.triangles):
            raise MapError("it has no walkable polygons; bake the navigation mesh with y up, and save it")
        triangles = mesh.triangles[:, :, [0, 2, 1]]
        self._measure(triangles.min(axis=(0, 1)), triangles.max(axis=(0, 1)))
        self._scene = Scene((self._left, self._base, self._top), options.resolution, options.eye_height)
        self._losses = Losses(mesh, self._scene, self._columns)
        _join_regions(mesh)
        scale = options.resolution, options.resolution, 1
        # By triangle and corner: x and y in tiles from the map's origin, and the height in the scene.
        self._triangles = (mesh.triangles[:, :, [0, 2, 1]] - (self._left, self._top, 0)) * scale

    def _measure(self, low: Floats, high: Floats) -> None:
        """Choose the map's origin and size from the mesh's bounds, which are (x, y, height) in units."""
        default = floor(low[0] / ORIGIN_STEP) * ORIGIN_STEP, floor(low[1] / ORIGIN_STEP) * ORIGIN_STEP
        origin: tuple[int, int] = self._options.origin or default
        self._left, self._top = origin[0], origin[1]
        # One unit below the mesh, because a stored height of 0 means that there is no ground.
        self._base = floor(low[2]) - 1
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
        # `first[i]` and `second[i]` are the indexes of two fragments in the same tile.
        fragments, first, second, connected = self._find_ground()
        joints = first[connected], second[connected]
        patches = label_components(len(fragments.tile), *joints)
        in_different_patches = patches[first] != patches[second]
        ones, others = fragments.select(first), fragments.select(second)
        # The gap counts as 0 unless both fragments cover the tile's center.
        height_gaps = abs(ones.height - others.height) * (ones.covers_center & others.covers_center)
        objects = [to_object(number, marker, self._scene) for number, marker in enumerate(self._markers, 1)]
        has_floors = (in_different_patches & (height_gaps > MAX_STEP)).any()
        if has_floors:
            stacks = Stacks(fragments, joints, self._base, self._columns, self._options.resolution)
            return self._build_floors(stacks, objects)
        # On a single floor, a tile takes its highest ground, so whatever lies under that is lost.
        is_covered = height_gaps >= MIN_HEADROOM / HEIGHT_STEPS
        self._losses.report_tiles(
            ones.tile[is_covered],
            np.minimum(ones.height, others.height)[is_covered],
            "a slope that starts on the same polygon covers it; bake the mesh, or subdivide the slope",
        )
        raster = Raster(fragments, self._columns, self._rows, self._options.resolution)
        raster.carve(ones.tile[in_different_patches])
        return self._build_single_floor(raster, objects)

    def _find_ground(self) -> tuple[Fragments, Indexes, Indexes, Mask]:
        """Return the fragments of the islands that have an entrance, and three arrays by pair.

        A pair is two of those fragments in the same tile. The arrays have the index of the first, the index
        of the second, and whether the two are connected.
        """
        fragments = cut_into_fragments(self._triangles, self._columns, self._rows)
        if self._options.heights:
            fragments = fragments.select(
                (self._lowest <= fragments.height) & (fragments.height <= self._highest)
            )
        first, second = pairs_of(fragments.tile)
        connected = are_connected(self._triangles, fragments, first, second)
        triangle_of = fragments.triangle
        joints = triangle_of[first[connected]], triangle_of[second[connected]]
        islands = label_components(len(self._triangles), *joints)
        entrances = self._find_entrances(fragments.tile, fragments.height)
        is_triangle_kept = np.isin(islands, islands[triangle_of[entrances]])
        self._losses.report_islands(fragments, islands, is_triangle_kept, self._markers)
        is_fragment_kept = is_triangle_kept[triangle_of]
        # The index that each kept fragment has after the selection.
        new_indexes = is_fragment_kept.cumsum(dtype=np.int32) - 1
        is_pair_kept = is_fragment_kept[first] & is_fragment_kept[second]
        first = new_indexes[first[is_pair_kept]]
        second = new_indexes[second[is_pair_kept]]
        return fragments.select(is_fragment_kept), first, second, connected[is_pair_kept]

    def _build_single_floor(self, raster: Raster, objects: list[MapObject]) -> Contents:
        tiles = np.flatnonzero(raster.free)
        tiles = tiles[self._are_reached(tiles, raster.heights[tiles], raster.regions()[tiles])]
        levels = np.zeros((self._rows, self._columns), np.uint32)  # 0 where there is no ground
        levels.ravel()[tiles] = np.rint((raster.heights[tiles] - self._base) * HEIGHT_STEPS)
        opaque = levels == 0
        for _, bounds, is_opaque in opaque_areas(objects, self._scene):
            opaque[bounds] = is_opaque
        return self._contents([levels], opaque, objects)

    def _build_floors(self, stacks: Stacks, objects: list[MapObject]) -> Contents:
        reason = f"it has less than {MIN_HEADROOM / HEIGHT_STEPS:g} unit of headroom; remove it from the mesh"
        self._losses.report_tiles(stacks.cramped.tile, stacks.cramped.height, reason)
        # Nodes are linked to the nearest in height, so removing the unreachable ones can create new links.
        # Carve again until every node is reached.
        while True:
            stacks.carve()
            nodes = np.flatnonzero(stacks.free)
            tiles, levels = stacks.tiles[nodes], stacks.levels[nodes]
            is_reached = self._are_reached(tiles, self._base + levels / HEIGHT_STEPS, stacks.regions()[nodes])
            if is_reached.all():
                break
            stacks.remove(nodes[~is_reached])
        floor_count = int(number_floors(tiles).max()) + 1
        if floor_count > MAX_FLOORS or floor_count * self._columns * self._rows > MAX_NODES:
            raise MapError(
                f"it has {floor_count} floors of {self._columns} × {self._rows} tiles, but the limits are "
                f"{MAX_FLOORS} floors and {MAX_NODES} tiles on all; lower `resolution`, or load its parts as "
                "maps of their own with heights=(lowest, highest)"
            )
        floors = Floors(tiles, levels, self._columns, self._rows, self._options.resolution)
        objects = self._place_on_floors(objects, floors)
        for area, bounds, is_opaque in opaque_areas(objects, self._scene):
            ground = floors.levels[:, *bounds]
            elevations = self._base + ground / HEIGHT_STEPS
            is_in_area = (area.elevations[0] <= elevations) & (elevations < area.elevations[1])
            floors.opaque[:, *bounds][is_in_area | (ground == 0)] = is_opaque
        return self._contents(list(floors.levels), floors.opaque[0], objects, floors)

    def _place_on_floors(self, objects: list[MapObject], floors: Floors) -> list[MapObject]:
        placed = [
            place_on_floors(*pair, floors, self._scene) for pair in zip(objects, self._markers, strict=True)
        ]
        if names := [area.name or area.type for area, is_doubtful in placed if is_doubtful]:
            self._mesh.warnings.append(
                f"{listed('area', names)} cut off halfway to another floor, which also leaves out other "
                "ground; choose the elevations with a size (x, y, z)"
            )
        return [item for item, _ in placed]

    def _contents(
        self, levels: list[NDArray[Any]], opaque: Mask, objects: list[MapObject], floors: Floors | None = None
    ) -> Contents:
        """Assemble the map. Each floor gets a layer with its `levels`, and an empty layer for walls."""
        layers = [
            Layer(f"{name} {number}" if number > 1 else name, ids)
            for number, heights in enumerate(levels, 1)
            for name, ids in zip(FLOOR_LAYERS, (heights, np.zeros_like(heights)), strict=True)
        ]
        return Contents(
            self._columns,
            self._rows,
            (levels[0] == 0).tobytes(),
            opaque.tobytes(),
            layers=layers,
            objects=objects,
            tile_flags=_tile_flags,
            scene=self._scene,
            floors=floors,
        )

    def _are_reached(self, tiles: Indexes, heights: Floats, regions: Indexes) -> Mask:
        """Return which of some sorted tiles are connected to an entrance, and warn about the others."""
        is_reached = np.isin(regions, regions[self._find_entrances(tiles, heights)])
        lost = np.flatnonzero(~is_reached)
        region_sizes = np.bincount(regions[lost])  # in tiles; small regions are dropped without a warning
        lost = lost[region_sizes[regions[lost]] >= MIN_AREA * self._options.resolution**2]
        reason = "the way there is too narrow or too steep; raise `resolution`, or widen the way"
        self._losses.report_tiles(tiles[lost], heights[lost], reason)
        return is_reached

    def _find_entrances(self, tiles: Indexes, heights: Floats) -> list[int]:
        """Return the index of the nearest of some sorted tiles for each start or arrival marker."""
        if not any(marker.type.lower() == "start" for marker in self._markers):
            within = " within `heights`" if self._options.heights else ""
            raise MapError(f'it has no start point{within}; pass markers=[Marker("start", (x, y, z))]')
        nearest = []
        resolution = self._options.resolution
        for marker in self._markers:
            if marker.type.lower() not in ENTRANCES:
                continue
            x, y, z = marker.at
            # Only the rows near the marker can be within reach, and they are one slice of the sorted tiles.
            margins = np.array([-1, 1]) * (MARKER_REACH + 1)
            row_limits = np.clip((z - self._top + margins) * resolution, 0, self._rows)
            first, end = np.searchsorted(tiles, row_limits.astype(tiles.dtype) * self._columns)
            xs, zs = self._losses.centers(tiles[first:end])
            distances = np.hypot(np.hypot(xs - x, zs - z), heights[first:end] - y)
            if distances.min(initial=np.inf) > MARKER_REACH:
                raise MapError(
                    f"the {marker.type} point at ({x:g}, {y:g}, {z:g}) is over {MARKER_REACH} units from "
                    "the mesh; move it onto walkable ground, or check `mirror_x` if an exporter negates x"
                )
            nearest.append(int(first + distances.argmin()))
        return nearest


def _drop_vertical(mesh: Mesh) -> None:
    """Remove the triangles that cover nothing."""
    is_ground = abs(normals(mesh.triangles)[:, 1]) > 1e-9
    mesh.triangles = mesh.triangles[is_ground]
    mesh.regions = mesh.regions[is_ground]


def _join_regions(mesh: Mesh) -> None:
    """Fill the gaps that Godot's edge connections cross."""
    is_joinable = np.isin(mesh.regions, mesh.joinable)
    quads = find_gaps(
        mesh.triangles[is_joinable][:, :, [0, 2, 1]], mesh.regions[is_joinable], mesh.edge_margin
    )
    check_counts(0, len(quads))
    # Each quad becomes two triangles, which belong to no region (-1).
    added = quads[:, [[0, 1, 2], [0, 2, 3]]].reshape(-1, 3, 3)[:, :, [0, 2, 1]]
    mesh.triangles = np.concatenate((mesh.triangles, added))
    mesh.regions = np.append(mesh.regions, np.full(len(added), -1))
    _drop_vertical(mesh)


def _tile_flags(layer: int, tile: int) -> int:
    """Return the flags of a tile ID. Any tile in a layer of walls is solid and opaque on that floor."""
    floor_number, is_walls = divmod(layer, len(FLOOR_LAYERS))
    return (SOLID | OPAQUE) << (floor_number * FLOOR_BITS) if is_walls and tile else 0
