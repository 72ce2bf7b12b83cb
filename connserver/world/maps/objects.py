"""The objects of a map, such as spawn points and trigger areas, and their shapes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import sqrt
from typing import Literal

Point = tuple[float, float]
Property = str | int | float | bool
Properties = Mapping[str, Property]
Shape = Literal["rectangle", "ellipse", "polygon", "polyline", "point"]


@dataclass(frozen=True, slots=True, eq=False)
class MapObject:
    """An object of a map's object layer, such as a spawn point or a trigger area.

    `x`, `y`, `width` and `height` are its bounding box in tiles, and `type` is its class in Tiled. `points`
    are the corners of a polygon or polyline in map coordinates. A rotated area is a polygon.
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

    @property
    def center(self) -> tuple[float, float]:
        """The center of the bounding box."""
        return self.x + self.width / 2, self.y + self.height / 2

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


def line_crossings(area: MapObject, x0: float, y0: float, x1: float, y1: float) -> Iterator[float]:
    """Yield each t at which (x0, y0) + t × (x1 - x0, y1 - y0) is on the area's outline, and maybe others."""
    dx, dy = x1 - x0, y1 - y0
    if area.shape == "rectangle":
        if dx:
            yield from ((area.x - x0) / dx, (area.x + area.width - x0) / dx)
        if dy:
            yield from ((area.y - y0) / dy, (area.y + area.height - y0) / dy)
    elif area.shape == "ellipse":
        u, v = _on_unit_circle(area, x0, y0)
        du, dv = 2 * dx / area.width, 2 * dy / area.height
        a, half_b = du * du + dv * dv, u * du + v * dv
        discriminant = half_b * half_b - a * (u * u + v * v - 1)
        if discriminant > 0 and a:
            yield from ((-half_b - sqrt(discriminant)) / a, (-half_b + sqrt(discriminant)) / a)
    else:
        ax, ay = area.points[-1]
        for bx, by in area.points:
            side_a, side_b = (ax - x0) * dy - (ay - y0) * dx, (bx - x0) * dy - (by - y0) * dx
            if side_a != side_b and side_a * side_b <= 0:
                yield ((ax - x0) * (by - ay) - (ay - y0) * (bx - ax)) / (side_a - side_b)
            ax, ay = bx, by


def _on_unit_circle(ellipse: MapObject, x: float, y: float) -> Point:
    return 2 * (x - ellipse.x) / ellipse.width - 1, 2 * (y - ellipse.y) / ellipse.height - 1
