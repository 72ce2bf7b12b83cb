"""The queries of the map of a 3D scene, whose positions are in scene units although its tiles are smaller."""

from __future__ import annotations

from math import ceil, floor, hypot
from typing import TYPE_CHECKING, Any, Final

from connserver.protocol.routes import PRECISION, to_units
from connserver.world.maps.grid import MAX_SEARCH_TILES
from connserver.world.maps.objects import Point
from connserver.world.maps.scene import HEIGHT_STEPS, Scene, ScenePoint

if TYPE_CHECKING:
    from connserver.world.maps.tile_map import TileMap

_COPIED_ATTRIBUTES: Final = (
    "contents", "layers", "tile_size", "origin", "objects", "properties", "area_keys", "area_index", "_chunk",
    "_description",
)  # fmt: skip
"""The attributes from `TileMap.__init__` that need no scaling, and that the inherited methods read.

`_solid`, `_opaque` and `_pathfinder` are left out, so that a query without an override in `SceneQueries`
raises AttributeError instead of taking units for tiles.
"""

_NO_GROUND: Final = 0
"""The height of a tile without ground, such as water."""


class SceneQueries:
    """A mixin that overrides the queries of `TileMap`, which documents them. `SceneMap` combines the two.

    It wraps `grid`, the same map in tiles. A query multiplies its coordinates by `resolution` (`n`, the tiles
    per unit), asks `grid`, and divides the result. Map objects are in units already.
    """

    def __init__(self, grid: TileMap, scene: Scene) -> None:
        self._grid = grid
        self._scene = scene
        self._heights = grid.contents.layers[0].ids
        """The ground's height by row and column, in HEIGHT_STEPS per unit above the scene's origin. A 3D map
        stores heights in place of the tile IDs of its first layer."""
        self.resolution = scene.resolution
        self.width, self.height = grid.width // scene.resolution, grid.height // scene.resolution
        # `TileMap.__init__` does not run for this object.
        vars(self).update({name: getattr(grid, name) for name in _COPIED_ATTRIBUTES})

    def __repr__(self) -> str:
        return f"<TileMap of {self.width} × {self.height} units at resolution {self.resolution}>"

    def _contains(self, x: float, y: float) -> bool:
        return 0 <= x < self.width and 0 <= y < self.height

    def to_scene(self, x: float, y: float) -> ScenePoint:
        left, base, top = self._scene.origin
        height = self._height_at(x * self.resolution, y * self.resolution) / HEIGHT_STEPS
        return left + x, base + height, top + y

    def from_scene(self, x: float, y: float, z: float) -> Point:
        left, _, top = self._scene.origin
        return x - left, z - top

    def _height_at(self, x: float, y: float) -> float:
        """Return the height in steps at a point in tiles, as docs/reference/netcode.md specifies.

        It is interpolated bilinearly between the four nearest tile centers, leaving out those without ground.
        """
        if not self._grid._contains(x, y):
            return 0.0
        column, row = floor(x), floor(y)
        own = self._tile_height(column, row)
        if own == _NO_GROUND:
            return 0.0
        u, v = x - column - 0.5, y - row - 0.5  # the offset from the tile's center
        next_column, next_row = column + (1 if u > 0 else -1), row + (1 if v > 0 else -1)
        beside, ahead = self._tile_height(next_column, row), self._tile_height(column, next_row)
        reaches_diagonal = beside != _NO_GROUND or ahead != _NO_GROUND
        diagonal = self._tile_height(next_column, next_row) if reaches_diagonal else _NO_GROUND
        u, v = abs(u), abs(v)
        parts = (own, (1 - u) * (1 - v)), (beside, u * (1 - v)), (ahead, (1 - u) * v), (diagonal, u * v)
        total_weight = sum(weight for height, weight in parts if height != _NO_GROUND)
        return sum(height * weight for height, weight in parts) / total_weight

    def _tile_height(self, column: int, row: int) -> int:
        return int(self._heights.item(row, column)) if self._grid._contains(column, row) else _NO_GROUND

    def line_of_sight(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        n = self.resolution
        height = self._heights.item
        x0, y0, x1, y1 = x0 * n, y0 * n, x1 * n, y1 * n
        if not self._grid.line_of_sight(x0, y0, x1, y1):
            return False
        # No wall is in the way, but a hill can be. Compare the ground with the line at eye height, about once
        # per tile.
        first, last = height(floor(y0), floor(x0)), height(floor(y1), floor(x1))
        first, last = first or last, last or first  # an end over water has no ground
        steps = ceil(hypot(x1 - x0, y1 - y0)) or 1
        eye = first + self._scene.eye_height * HEIGHT_STEPS
        dx, dy, rise = (x1 - x0) / steps, (y1 - y0) / steps, (last - first) / steps
        for step in range(1, steps):
            if height(floor(y0 + dy * step), floor(x0 + dx * step)) > eye + rise * step:
                return False
        return True

    def tile(self, layer: str | int, x: float, y: float) -> int:
        return self._grid.tile(layer, x * self.resolution, y * self.resolution)

    def set_tile(self, layer: str | int, x: float, y: float, tile: int) -> None:
        if self._grid._layer_index(layer) == 0:
            raise ValueError("set_tile: the heights of a 3D map cannot change; build on its layer 'walls'")
        if not self._contains(x, y):
            raise ValueError(f"({x}, {y}) is outside the map, which has {self.width} × {self.height} units")
        self._grid.set_tile(layer, x * self.resolution, y * self.resolution, tile)

    def entity_at(self, x: float, y: float, kind: Any = None) -> Any:
        return self._grid.entity_at(x * self.resolution, y * self.resolution, kind)

    def is_known(self, x: float, y: float) -> bool:
        return self._grid.is_known(x * self.resolution, y * self.resolution)

    def is_free(self, x: float, y: float) -> bool:
        return self._grid.is_free(x * self.resolution, y * self.resolution)

    def nearest_free(self, x: float, y: float, max_distance: float = 8) -> Point | None:
        n = self.resolution
        point = self._grid.nearest_free(x * n, y * n, self._search_tiles(max_distance))
        return point and (point[0] / n, point[1] / n)

    def way_out(self, x: float, y: float) -> Point | None:
        n = self.resolution
        point = self._grid.way_out(x * n, y * n)
        return point and (point[0] / n, point[1] / n)

    def is_clear(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        n = self.resolution
        return self._grid.is_clear(x0 * n, y0 * n, x1 * n, y1 * n)

    def find_path(
        self, x0: float, y0: float, x1: float, y1: float, max_distance: float = 48
    ) -> list[float] | None:
        reach = self._search_tiles(max_distance)
        if not (self._contains(x0, y0) and self._contains(x1, y1)):
            return None
        # The ends are rounded first, because rounding a line that grazes a corner can move it inside.
        x0, y0, x1, y1 = [to_units(end) * self.resolution / PRECISION for end in (x0, y0, x1, y1)]
        route = self._grid.find_path(x0, y0, x1, y1, reach)
        return route and self._route_in_units(route)

    def slide(self, x: float, y: float, dx: int, dy: int, distance: float) -> list[float]:
        n = self.resolution
        return self._route_in_units(self._grid.slide(x * n, y * n, dx, dy, distance * n))

    def _route_in_units(self, route: list[float]) -> list[float]:
        return [to_units(coordinate / self.resolution) / PRECISION for coordinate in route]

    def _search_tiles(self, max_distance: float) -> float:
        """Check the range of a search, and convert it from units to tiles."""
        if not 0 <= max_distance <= (limit := MAX_SEARCH_TILES // self.resolution):
            raise ValueError(f"max_distance is {max_distance}, but must be between 0 and {limit} on this map")
        return max_distance * self.resolution
