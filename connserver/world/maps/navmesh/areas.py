"""Turns markers into the objects of a map, and decides which floors their areas cover."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import inf

import numpy as np

from connserver.world.maps.floors import EDGE_REACH, Floors
from connserver.world.maps.navmesh.surface import Mask
from connserver.world.maps.objects import MapObject, Shape, is_area
from connserver.world.maps.scene import HEIGHT_STEPS, Marker, Scene


def to_object(number: int, marker: Marker, scene: Scene) -> MapObject:
    """Return the object of a marker, in units from the map's corner."""
    x, _, z = marker.at
    width = float(marker.size[0])
    depth = float(marker.size[-1])
    bounds = x - scene.origin[0] - width / 2, z - scene.origin[2] - depth / 2, width, depth
    shape: Shape = "rectangle" if width and depth else "point"
    return MapObject(number, marker.name, marker.type, "markers", *bounds, marker.properties, shape)


def place_on_floors(item: MapObject, marker: Marker, floors: Floors, scene: Scene) -> tuple[MapObject, bool]:
    """Return an object with its elevations, and whether its area may lack ground that it was meant to have.

    Unless it is a box, an area ends halfway to the other floors that it has above or below it.
    """
    y = float(marker.at[1])
    if len(marker.size) == 3 and marker.size[1]:
        return replace(item, elevation=y, elevations=(y - marker.size[1] / 2, y + marker.size[1] / 2)), False
    if not is_area(item):
        return replace(item, elevation=y), False
    levels = floors.levels[:, *_tiles_of(item, scene)]
    rises = np.where(levels, levels / HEIGHT_STEPS + scene.origin[1] - y, inf)
    is_other = (levels > 0) & (np.arange(len(levels))[:, None, None] != abs(rises).argmin(axis=0))
    lowest = float(rises[is_other & (rises < 0)].max(initial=-inf)) / 2
    highest = float(rises[is_other & (rises > 0)].min(initial=inf)) / 2
    is_left_out = (levels[0] > 0) & ((rises[0] < lowest) | (rises[0] >= highest))
    is_doubtful = (is_left_out & ~_grown(is_other.any(axis=0), EDGE_REACH * scene.resolution)).any()
    return replace(item, elevation=y, elevations=(y + lowest, y + highest)), bool(is_doubtful)


def opaque_areas(
    objects: Sequence[MapObject], scene: Scene
) -> Iterator[tuple[MapObject, tuple[slice, slice], bool]]:
    """Yield each area that has the property `opaque`, with its rows and columns, and that value."""
    for area in objects:
        if "opaque" in area.properties:
            yield area, _tiles_of(area, scene), bool(area.properties["opaque"])


def _tiles_of(area: MapObject, scene: Scene) -> tuple[slice, slice]:
    bounds = area.x, area.y, area.x + area.width, area.y + area.height
    left, top, right, bottom = (max(0, round(bound * scene.resolution)) for bound in bounds)
    return slice(top, bottom), slice(left, right)


def _grown(mask: Mask, tiles: int) -> Mask:
    """Extend the set tiles of a mask along both axes."""
    for _ in range(2):
        for _ in range(tiles):
            mask[1:] |= mask[:-1]
            mask[:-1] |= mask[1:]
        mask = mask.T
    return mask
