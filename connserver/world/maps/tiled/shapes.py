"""Converts Tiled's objects, with their anchors and rotations, into shapes in map coordinates."""

from __future__ import annotations

from dataclasses import replace
from math import cos, pi, radians, sin
from types import MappingProxyType
from typing import Final, NamedTuple

from connserver.world.maps.names import CaselessDict
from connserver.world.maps.objects import MapObject, Point, Shape
from connserver.world.maps.tiled.references import Tilesets
from connserver.world.maps.tiled.schema import Object, Tile, Tileset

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


class Outline(NamedTuple):
    """A shape and its corners. A rectangle or an ellipse is upright."""

    shape: Shape
    points: list[Point]

    def placed_as(self, source: Object, offset: Point = (0, 0)) -> Outline:
        """Return the outline with an object's rotation and position."""
        angle = radians(source.rotation or 0)
        x, y = source.x + offset[0], source.y + offset[1]
        is_tilted = (source.rotation or 0) % 90 != 0 and self.shape in ("rectangle", "ellipse")
        cosine, sine = cos(angle), sin(angle)
        points = [(x + u * cosine - v * sine, y + u * sine + v * cosine) for u, v in self.points]
        return Outline("polygon" if is_tilted else self.shape, points)

    def in_tiles(self, tile_size: tuple[int, int]) -> MapObject:
        """Convert an outline in pixels to an anonymous object."""
        # Rounding removes the error of sine and cosine, so that edges at right angles stay on tile borders.
        points = tuple((round(x / tile_size[0], 9), round(y / tile_size[1], 9)) for x, y in self.points)
        xs, ys = zip(*points, strict=True)
        bounds = min(xs), min(ys), max(xs) - min(xs), max(ys) - min(ys)
        corners = points if self.shape in ("polygon", "polyline") else ()
        return MapObject(0, "", "", "", *bounds, shape=self.shape, points=corners)


def convert_object(
    source: Object, tilesets: Tilesets, layer: str, offset: Point, tile_size: tuple[int, int]
) -> MapObject:
    """Return an object in tiles. `offset` is that of its layer, in pixels.

    As in Tiled's coordinates, a tileset's drawing offset does not move the object. Stored spawn points are
    identified by that position.
    """
    width, height, left, top = source.width or 0, source.height or 0, 0.0, 0.0
    tile = Tile(id=0)
    if source.gid:
        tileset, tile = tilesets.find(source.gid)
        left, top, width, height = tile_box(source, tileset, tile)
    shape, points = outline_of(source, width, height)
    outline = Outline(shape, [(left + u, top + v) for u, v in points])
    return replace(
        outline.placed_as(source, offset).in_tiles(tile_size),
        id=source.id,
        name=source.name or "",
        type=source.class_name or source.type or tile.class_name or tile.type,
        layer=layer,
        properties=MappingProxyType(CaselessDict(tile.values() | source.values())),
    )


def tile_box(source: Object, tileset: Tileset, tile: Tile) -> tuple[float, float, float, float]:
    """Return the left, top, width and height of a tile object, relative to its position."""
    width = source.width or tile.imagewidth or tileset.tilewidth
    height = source.height or tile.imageheight or tileset.tileheight
    anchor = ANCHORS.get(tileset.objectalignment, ANCHORS["bottomleft"])
    return -anchor[0] * width, -anchor[1] * height, width, height


def outline_of(source: Object, width: float, height: float) -> Outline:
    """Return an object's outline before it is rotated and moved to its position."""
    if vertices := source.polygon or source.polyline:
        return Outline("polygon" if source.polygon else "polyline", [(each.x, each.y) for each in vertices])
    if source.point or not (width or height):
        return Outline("point", [(0, 0)])
    if source.capsule:
        radius = min(width, height) / 2
        return Outline("polygon", rounded_rectangle(width, height, radius, radius))
    if source.ellipse:
        return Outline("ellipse", rounded_rectangle(width, height, width / 2, height / 2))
    return Outline("rectangle", rectangle(width, height))


def rectangle(width: float, height: float) -> list[Point]:
    """Return the corners of a rectangle at (0, 0)."""
    return [(0, 0), (width, 0), (width, height), (0, height)]


def rounded_rectangle(width: float, height: float, rx: float, ry: float) -> list[Point]:
    """Return the outline of a rectangle at (0, 0) whose corners are arcs with these radii."""
    centers = ((width - rx, height - ry), (rx, height - ry), (rx, ry), (width - rx, ry))
    return [
        (x + rx * cos(angle), y + ry * sin(angle))
        for quarter, (x, y) in enumerate(centers)
        for angle in ((quarter + step / ARC_SEGMENTS) * pi / 2 for step in range(ARC_SEGMENTS + 1))
    ]
