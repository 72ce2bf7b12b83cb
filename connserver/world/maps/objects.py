"""The objects of a map, such as spawn points and trigger areas, and their shapes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf, sqrt
from typing import Literal

from connserver.protocol.elevations import elevated

Point = tuple[float, float]
Property = str | int | float | bool
Properties = Mapping[str, Property]
Shape = Literal["rectangle", "ellipse", "polygon", "polyline", "point"]


@dataclass(frozen=True, slots=True, eq=False)
class MapObject:
    """An object of a map's object layer, such as a spawn point or a trigger area.

    `x`, `y`, `width` and `height` are its bounding box in tiles, and `type` is its class in Tiled.
    `properties` are its custom properties. `points` are the corners of a polygon or polyline in map
    coordinates. A rotated area is a polygon. On a 3D map with floors, `elevation` is the y of its marker, and
    `elevations` are the lowest and highest y that its area covers.

    Example:

        from connserver.world import TileMap

        (door,) = TileMap.from_text("..d.", objects={"d": "door"}).objects
        assert (door.type, door.center) == ("door", (2.5, 0.5))
    """

    id: int
    name: str
    type: str
    layer: str
    x: float
    y: float
    width: float
    height: float
    properties: Properties = field(default_factory=dict)
    shape: Shape = "rectangle"
    points: tuple[Point, ...] = ()
    elevation: float | None = None
    elevations: tuple[float, float] = (-inf, inf)

    @property
    def center(self) -> tuple[float, float]:
        """The center of the bounding box."""
        return elevated(self.x + self.width / 2, self.y + self.height / 2, self.elevation)

    def contains(self, x: float, y: float) -> bool:
        """Whether the point is inside. Points and polylines contain nothing."""
        if not (self.x <= x < self.x + self.width and self.y <= y < self.y + self.height):
            return False
        if self.shape == "ellipse":
            u, v = _on_unit_circle(self, x, y)
            return u * u + v * v < 1
        if self.shape == "polygon":
            return sum(x < crossing for crossing in row_crossings(self.points, y)) % 2 == 1
        return self.shape == "rectangle"


def mark_of(item: MapObject) -> str:
    """Return what makes an object a start or spawn point: its class, or else its name, in lower case."""
    return (item.type or item.name).lower()


def is_area(item: MapObject) -> bool:
    """Whether the object can contain a point."""
    return item.shape not in ("point", "polyline") and item.width > 0 and item.height > 0


def row_crossings(corners: tuple[Point, ...], y: float) -> Iterator[float]:
    """Yield the x of each edge of a polygon that crosses the horizontal line at `y`."""
    ax, ay = corners[-1]
    for bx, by in corners:
        if (ay > y) != (by > y):
            yield ax + (y - ay) * (bx - ax) / (by - ay)
        ax, ay = bx, by


def border_fractions(area: MapObject, start: Point, end: Point) -> Iterator[float]:
    """Yield where the line through two points meets an area's border, with 0 for `start` and 1 for `end`."""
    if area.shape == "ellipse":
        start, end = _on_unit_circle(area, *start), _on_unit_circle(area, *end)
    x, y = start
    dx, dy = end[0] - start[0], end[1] - start[1]
    square = dx * dx + dy * dy
    if area.shape == "ellipse":
        nearest = -(x * dx + y * dy)
        if (discriminant := nearest * nearest - square * (x * x + y * y - 1)) > 0:
            yield from ((nearest + sign * sqrt(discriminant)) / square for sign in (-1, 1))
        return
    right, bottom = area.x + area.width, area.y + area.height
    corners = area.points or ((area.x, area.y), (right, area.y), (right, bottom), (area.x, bottom))
    for (ax, ay), (bx, by) in pairwise((*corners, corners[0])):
        side_a, side_b = (ax - x) * dy - (ay - y) * dx, (bx - x) * dy - (by - y) * dx
        if side_a * side_b <= 0 and side_a != side_b:
            part = side_a / (side_a - side_b)
            yield ((ax + part * (bx - ax) - x) * dx + (ay + part * (by - ay) - y) * dy) / square


def _on_unit_circle(ellipse: MapObject, x: float, y: float) -> Point:
    return 2 * (x - ellipse.x) / ellipse.width - 1, 2 * (y - ellipse.y) / ellipse.height - 1
