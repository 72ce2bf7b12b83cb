"""Converts Tiled's objects, with their anchors and rotations, into shapes in map coordinates."""

from __future__ import annotations

from math import cos, pi, radians, sin
from types import MappingProxyType
from typing import Final

from connserver.world.maps.objects import MapObject, Point, Shape
from connserver.world.maps.tiled.references import Tilesets
from connserver.world.maps.tiled.schema import Object, Tile

ARC_SEGMENTS: Final = 8
"""The edges per quarter circle of a polygon that approximates a round shape."""
ANCHORS: Final = {
    "topleft": (0.0, 0.0),
    "top": (0.5, 0.0),
    "topright": (1.0, 0.0),
    "left": (0.0, 0.5),
    "center": (0.5, 0.5),
    "right": (1.0, 0.5),
    "bottomleft": (0.0, 1.0),
    "bottom": (0.5, 1.0),
    "bottomright": (1.0, 1.0),
}
"""Where a tile object's position is within its rectangle, by its tileset's object alignment."""


def convert_object(
    source: Object, tilesets: Tilesets, layer: str, offset: Point, tile_size: tuple[int, int]
) -> MapObject:
    """Return an object in tiles. `offset` is that of its layer, in pixels."""
    width, height, left, top, tile = source.width or 0, source.height or 0, 0.0, 0.0, Tile(id=0)
    if source.gid:
        tileset, tile = tilesets.find(source.gid)
        width = width or tile.imagewidth or tileset.tilewidth
        height = height or tile.imageheight or tileset.tileheight
        anchor = ANCHORS.get(tileset.objectalignment, ANCHORS["bottomleft"])
        left, top = -anchor[0] * width, -anchor[1] * height
    shape, outline = _outline(source, width, height)
    angle = radians(source.rotation or 0)
    x, y = source.x + offset[0], source.y + offset[1]
    # Rounding removes the error of sine and cosine, so that edges at right angles stay on tile borders.
    points = tuple(
        (
            round((x + (left + u) * cos(angle) - (top + v) * sin(angle)) / tile_size[0], 9),
            round((y + (left + u) * sin(angle) + (top + v) * cos(angle)) / tile_size[1], 9),
        )
        for u, v in outline
    )
    xs, ys = [point[0] for point in points], [point[1] for point in points]
    return MapObject(
        id=source.id,
        name=source.name or "",
        type=source.class_name or source.type or tile.class_name or tile.type,
        layer=layer,
        x=min(xs),
        y=min(ys),
        width=max(xs) - min(xs),
        height=max(ys) - min(ys),
        properties=MappingProxyType(tile.values() | source.values()),
        shape=shape,
        points=points if shape in ("polygon", "polyline") else (),
    )


def _outline(source: Object, width: float, height: float) -> tuple[Shape, list[Point]]:
    """Return the object's shape after rotation, and its outline before."""
    if vertices := source.polygon or source.polyline:
        return "polygon" if source.polygon else "polyline", [(vertex.x, vertex.y) for vertex in vertices]
    if source.point or not (width or height):
        return "point", [(0, 0)]
    is_upright = (source.rotation or 0) % 90 == 0
    if source.capsule:
        radius = min(width, height) / 2
        return "polygon", rounded_rectangle(width, height, radius, radius)
    if source.ellipse:
        return "ellipse" if is_upright else "polygon", rounded_rectangle(width, height, width / 2, height / 2)
    return "rectangle" if is_upright else "polygon", [(0, 0), (width, 0), (width, height), (0, height)]


def rounded_rectangle(width: float, height: float, rx: float, ry: float) -> list[Point]:
    """Return the outline of a rectangle at (0, 0) whose corners are arcs with these radii."""
    centers = ((width - rx, height - ry), (rx, height - ry), (rx, ry), (width - rx, ry))
    return [
        (x + rx * cos(angle), y + ry * sin(angle))
        for quarter, (x, y) in enumerate(centers)
        for angle in ((quarter + step / ARC_SEGMENTS) * pi / 2 for step in range(ARC_SEGMENTS + 1))
    ]
