"""The queries of a 3D map with floors above each other. Each of its views refers to one elevation.

Games use the scene's units and *elevations*. `Floors` uses tiles and *levels*, and its module defines those
and *nodes*. The methods here convert between the two; `n` is the number of tiles per unit.

A *view* is the copy of the map that `floor_at` returns. Its level selects the floor for coordinates that have
no elevation of their own. Levels of ground are above 0, so level 0 selects the lowest floor.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from math import dist, floor, inf, isfinite
from mmap import mmap
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

from connserver.protocol.elevations import elevated, elevation_of
from connserver.protocol.routes import PRECISION, pack_elevated_route, to_units
from connserver.protocol.sliding import heading_reach, slide_on
from connserver.world.maps.detours import DETOUR_REACH
from connserver.world.maps.floor_lines import Sheet, first_opaque, profile
from connserver.world.maps.floor_paths import Waypoint, find_path, free_points, is_pocket
from connserver.world.maps.floors import MIN_HEADROOM, NONE, Floors, crossings
from connserver.world.maps.grid import MAX_POCKETS, MAX_SEARCH_TILES, POCKET_TILES, TOUCH, WAY_OUT_TILES
from connserver.world.maps.objects import MapObject, Point
from connserver.world.maps.scene import FLOOR_LAYERS, HEIGHT_STEPS, Scene, ScenePoint
from connserver.world.maps.scene_queries import SceneQueries

if TYPE_CHECKING:
    from connserver.world.maps.tile_map import SceneMap as _Base
    from connserver.world.maps.tile_map import TileMap
else:
    _Base = SceneQueries  # `floor_map_class` adds the rest

MAX_POCKET_POINTS: Final = MAX_POCKETS * POCKET_TILES


class BuiltTiles(Protocol):
    """What the queries need from an editable world. Coordinates are in tiles."""

    @property
    def flags(self) -> bytearray | mmap:
        """See `Floors.flags`. Only those of loaded chunks are current."""

    def use_tile(self, x: float, y: float) -> None:
        """Load the tile on which the running handler's result depends."""

    def use_path(self, path: Sequence[float]) -> None:
        """Note a path that the running handler has found."""

    def entity_on(self, number: int | None, x: float, y: float, kind: Any) -> Any:
        """Like `TileMap.entity_at`, on one floor of a tile."""

    def load_line(self, x0: float, y0: float, x1: float, y1: float, margin: int) -> bool:
        """Load the chunks around a line. Returns False if it leaves the map or is too long."""

    def load_window(self, left: int, top: int, right: int, bottom: int) -> object:
        """Load those chunks of a rectangle that are available."""


class FloorQueries(_Base):
    """A 3D map with floors. Without an elevation, it refers to the lowest ground of each tile."""

    def __init__(self, grid: TileMap, scene: Scene, floors: Floors, built: BuiltTiles | None = None) -> None:
        super().__init__(grid, scene)
        vars(self)["layers"] = FLOOR_LAYERS
        self._floors = floors if built is None else floors.with_flags(built.flags)
        self._built = built  # None for a map that cannot be edited
        self._level: float | None = None  # set only in views

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]}, with {self._floors.count} floors>"

    # --- elevations ---

    def floor_at(self, point: Point) -> Self:
        if (elevation := elevation_of(point)) is None:
            return self
        # A shallow copy that differs only in its level.
        view = object.__new__(type(self))
        view.__dict__.update(self.__dict__, _level=self._to_level(elevation))
        return view

    def _to_level(self, elevation: float) -> float:
        return (elevation - self._scene.origin[1]) * HEIGHT_STEPS

    def _to_elevation(self, level: float) -> float:
        return self._scene.origin[1] + level / HEIGHT_STEPS

    def _node(self, x: float, y: float) -> int:
        """Return the node at a point in units on the view's floor, or NONE."""
        return self._floors.locate(x * self.resolution, y * self.resolution, self._level)

    def _ground(self, x: float, y: float) -> float:
        """Return the level of the ground at a point, or that of the view where its floor has none."""
        if (node := self._node(x, y)) == NONE:
            return self._level or 0.0
        return self._floors.level_at(node, x * self.resolution, y * self.resolution)

    def _in_units(self, point: Waypoint) -> Point:
        x, y, node = point
        n = self.resolution
        return elevated(x / n, y / n, self._to_elevation(self._floors.level[node]))

    def on_ground(self, point: Point) -> Point:
        """Return a point with the elevation of the ground that it refers to."""
        view = self.floor_at(point)
        x, y = point
        node = view._node(x, y)
        if node == NONE:
            return elevated(x, y, self._to_elevation(view._level or 0.0))
        level = self._floors.level[node]
        return elevated(x, y, self._to_elevation(level))

    def to_scene(self, x: float, y: float) -> ScenePoint:
        n = self.resolution
        left, _, top = self._scene.origin
        node = self._floors.nearest(self._floors.tile_at(x * n, y * n), self._level or 0.0)
        level = 0.0 if node == NONE else self._floors.level_at(node, x * n, y * n)
        return left + x, self._to_elevation(level), top + y

    def from_scene(self, x: float, y: float, z: float) -> Point:
        return elevated(*super().from_scene(x, y, z), y)

    def _pack_route(self, start: float, speed: float, points: Sequence[float]) -> bytes:
        n = self.resolution
        # Sample the ground under the points as the route stores them: rounded, and here in tiles.
        rounded = [to_units(coordinate) * n / PRECISION for coordinate in points]
        corners = list(zip(rounded[::2], rounded[1::2], strict=True))
        samples = profile(self._floors, corners, self._ground(points[0], points[1]))
        elevations = [(distance / n, self._to_elevation(level)) for distance, level in samples]
        return pack_elevated_route(start, speed, points, elevations)

    def pack_course(self, start: float, speed: float, line: Sequence[float], target: Point) -> bytes:
        """Pack a projectile's route: along the ground, or straight at what is visible on another floor."""
        origin = self.on_ground((line[0], line[1]))
        if self.leads_to(origin, target) or not self.is_visible(origin, target):
            return self._pack_route(start, speed, line)
        origin_elevation = self._to_elevation(self.floor_at(origin)._ground(*origin))
        target_elevation = self._to_elevation(self.floor_at(target)._ground(*target))
        return pack_elevated_route(
            start, speed, line, [(0.0, origin_elevation), (dist(origin, target), target_elevation)]
        )

    # --- areas ---

    def objects_at(self, x: float, y: float) -> Sequence[MapObject]:
        if not (areas := self.area_index.at(x, y)):
            return areas
        elevation = elevation_of(self.on_ground((x, y))) or 0.0
        return [area for area in areas if area.elevations[0] <= elevation < area.elevations[1]]

    def area_borders(self, start: Point, end: Point) -> list[float]:
        """Like `AreaIndex.borders_along`, including where the ground rises or falls out of an area."""
        left, right = sorted((start[0], end[0]))
        top, bottom = sorted((start[1], end[1]))
        areas = self.area_index.bordering(left, top, right, bottom).union(self.area_index.at(*start))
        limits = {self._to_level(limit) for area in areas for limit in area.elevations if isfinite(limit)}
        fractions = self.area_index.borders_along(start, end)
        floors = self._floors
        n = self.resolution
        # Follow the ground, and add each tile border at which its level passes an area's top or bottom.
        # If no area has such a limit, NONE ends the loop at once.
        node = self.floor_at(start)._node(*start) if limits else NONE
        for fraction, side in crossings(start[0] * n, start[1] * n, end[0] * n, end[1] * n):
            former = node
            node = floors.linked(node, side)
            if node == NONE:
                break
            low, high = sorted((floors.level[former], floors.level[node]))
            if low < high and any(low - 1 <= limit <= high + 1 for limit in limits):
                fractions.append(fraction)
        return sorted(fractions)

    # --- tiles ---

    def tile(self, layer: str | int, x: float, y: float) -> int:
        layer_index = self._layer_index(layer)
        node = self._node(x, y)
        return 0 if node == NONE else super().tile(self._layer_of(node, layer_index), x, y)

    def set_tile(self, layer: str | int, x: float, y: float, tile: int) -> None:
        layer_index = self._layer_index(layer)
        node = self._node(x, y)
        if layer_index == 0 or not self._contains(x, y) or self._built is None:
            # The layer of heights, a point outside the map, or a read-only map: the base class raises.
            super().set_tile(layer_index, x, y, tile)
        elif node != NONE:
            super().set_tile(self._layer_of(node, layer_index), x, y, tile)

    def entity_at(self, x: float, y: float, kind: Any = None) -> Any:
        if self._built is None:
            return super().entity_at(x, y, kind)
        x, y = x * self.resolution, y * self.resolution
        node = self._floors.locate(x, y, self._level)
        floor_number = None if node == NONE else node // self._floors.area
        return self._built.entity_on(floor_number, x, y, kind)

    def floors_under(self, columns: range, rows: range) -> dict[int, int]:
        """Return the number that the view's floor has in each tile of a footprint, by `Floors.tile_at`."""
        nodes = self._floors.spread(self._level or 0.0, columns, rows)
        return {tile: node // self._floors.area for tile, node in nodes.items()}

    def _layer_of(self, node: int, layer_index: int) -> int:
        """Return the index of a node's layer among those of all floors."""
        floor_number = node // self._floors.area
        return floor_number * len(FLOOR_LAYERS) + layer_index

    def is_free(self, x: float, y: float) -> bool:
        if self._built is not None:
            self._built.use_tile(x * self.resolution, y * self.resolution)
        return self._floors.is_free(self._node(x, y))

    def nearest_free(self, x: float, y: float, max_distance: float = 8) -> Point | None:
        return next(map(self._in_units, self._free_points(x, y, self._search_tiles(max_distance))), None)

    def way_out(self, x: float, y: float) -> Point | None:
        return self.nearest_open(x, y, WAY_OUT_TILES) or self.nearest_free(
            x, y, WAY_OUT_TILES / self.resolution
        )

    def nearest_open(self, x: float, y: float, reach_tiles: int) -> Point | None:
        """Like `Grid.nearest_open`."""
        own_position = x * self.resolution, y * self.resolution
        for point in islice(self._free_points(x, y, reach_tiles), MAX_POCKET_POINTS):
            free_x, free_y, node = point
            if (free_x, free_y) == own_position or not is_pocket(self._floors, node):
                return self._in_units(point)
        return None

    def _free_points(self, x: float, y: float, reach_tiles: float) -> Iterator[Waypoint]:
        """Yield the free points around (x, y), itself first. It is in units, and they are in tiles."""
        if not isfinite(x + y):
            return
        node = self._node(x, y)
        x, y = x * self.resolution, y * self.resolution
        self._load_around(x, y, reach_tiles + POCKET_TILES)
        if self._floors.is_free(node):
            yield x, y, node
        floors = self._floors
        if (
            -reach_tiles <= x <= floors.width + reach_tiles
            and -reach_tiles <= y <= floors.height + reach_tiles
        ):
            yield from free_points(floors, x, y, self._level, reach_tiles)

    def _load_around(self, x: float, y: float, reach_tiles: float) -> None:
        """In an editable world, load the chunks around a point in tiles, which is clamped to the map."""
        if self._built is not None:
            x = min(max(x, 0.0), self._floors.width - 1)
            y = min(max(y, 0.0), self._floors.height - 1)
            self._built.load_line(x, y, x, y, floor(min(reach_tiles, MAX_SEARCH_TILES)) + 2)

    # --- lines ---

    def _line(self, x0: float, y0: float, x1: float, y1: float) -> tuple[float, float, float, float] | None:
        """Return a line in tiles, with its chunks loaded, or None if it leaves the map."""
        n = self.resolution
        line = x0 * n, y0 * n, x1 * n, y1 * n
        if self._built is not None:
            return line if self._built.load_line(*line, 0) else None
        return line if self._contains(x0, y0) and self._contains(x1, y1) else None

    def is_clear(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        line = self._line(x0, y0, x1, y1)
        node = self._node(x0, y0)
        if line is None or not self._floors.is_free(node):
            return False
        last_node, _ = self._floors.walk(node, *line, TOUCH)
        return last_node != NONE

    def first_obstacle(self, x0: float, y0: float, x1: float, y1: float) -> Point | None:
        n = self.resolution
        floors = self._floors
        node = self._node(x0, y0)
        if not isfinite(x0 + y0 + x1 + y1):
            raise ValueError(f"first_obstacle: ({x0}, {y0}) and ({x1}, {y1}) must be finite")
        line = x0 * n, y0 * n, x1 * n, y1 * n
        column, row = floor(x0 * n), floor(y0 * n)  # the obstacle, if the start itself is blocked
        self._load_around(*line[:2], dist(line[:2], line[2:]))
        if floors.is_free(node):
            _, obstacle = floors.walk(node, *line, TOUCH)
            if obstacle is None:
                return None
            column, row = obstacle
        return (column + 0.5) / n, (row + 0.5) / n

    def _center_of(self, tile: int) -> Point:
        row, column = divmod(tile, self._floors.width)
        return (column + 0.5) / self.resolution, (row + 0.5) / self.resolution

    def line_of_sight(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        return self.is_visible((x0, y0), (x1, y1))

    def is_visible(self, start: Point, end: Point) -> bool:
        """Like `line_of_sight`. An end without an elevation is where the ground leads from the start."""
        if (line := self._line(*start, *end)) is None:
            return False
        start_level = self.floor_at(start)._ground(*start)
        if elevation_of(end) is None:
            _, end_level = profile(self._floors, (line[:2], line[2:]), start_level)[-1]
        else:
            end_level = self.floor_at(end)._ground(*end)
        return self._first_opaque((*line[:2], start_level), (*line[2:], end_level)) is None

    def first_wall(self, start: Point, end: Point) -> tuple[float, Point] | None:
        """Like `tile_map.first_wall`, between two points with elevations, which may be in the air."""
        n = self.resolution
        start_level = self.floor_at(start)._level or 0.0
        end_level = self.floor_at(end)._level or 0.0
        self._load_around(start[0] * n, start[1] * n, dist(start, end) * n)
        hit = self._first_opaque(
            (start[0] * n, start[1] * n, start_level), (end[0] * n, end[1] * n, end_level)
        )
        if hit is None:
            return None
        fraction, tile = hit
        wall = (-1.0, -1.0) if tile == NONE else self._center_of(tile)
        hit_level = start_level + (end_level - start_level) * fraction
        return fraction, elevated(*wall, self._to_elevation(hit_level))

    def _first_opaque(self, start: ScenePoint, end: ScenePoint) -> tuple[float, int] | None:
        """Call `first_opaque` at eye height. The ends are `(x, y, level)` in tiles, not scene positions."""
        return first_opaque(self._floors, start, end, self._scene.eye_height * HEIGHT_STEPS, self._is_open)

    def _is_open(self, tile: int, level: float) -> bool:
        """Whether an area marks a tile as see-through at a level, such as a railing. The last area counts."""
        elevation = self._to_elevation(level)
        is_open = False
        for area in self.area_index.at(*self._center_of(tile)):
            if "opaque" in area.properties and area.elevations[0] <= elevation < area.elevations[1]:
                is_open = not area.properties["opaque"]
        return is_open

    def leads_to(self, start: Point, end: Point) -> bool:
        """Whether a line that follows the ground arrives on the floor of its end, if that has one."""
        if elevation_of(end) is None or not (self._contains(*start) and self._contains(*end)):
            return True
        n = self.resolution
        floors = self._floors
        ends = [(x * n, y * n) for x, y in (start, end)]
        _, reached_level = profile(floors, ends, self.floor_at(start)._ground(*start))[-1]
        return abs(reached_level - self.floor_at(end)._ground(*end)) < MIN_HEADROOM / 2

    def are_on_different_floors(self, start: Point, end: Point) -> bool:
        """Whether either point has ground above or below it that is nearer to the other's elevation."""
        start_elevation, end_elevation = elevation_of(start), elevation_of(end)
        n = self.resolution
        floors = self._floors
        if start_elevation is None or end_elevation is None or start_elevation == end_elevation:
            return False
        start_level, end_level = self._to_level(start_elevation), self._to_level(end_elevation)
        tiles = (floors.tile_at(x * n, y * n) for x, y in (start, end))
        return any(floors.nearest(tile, start_level) != floors.nearest(tile, end_level) for tile in tiles)

    def distance(self, start: Point, end: Point) -> float:
        """Return the distance in space, or infinity between floors without a line of sight."""
        start_elevation, end_elevation = elevation_of(start), elevation_of(end)
        if start_elevation is None or end_elevation is None:
            return dist(start, end)
        if self.are_on_different_floors(start, end) and not self.is_visible(start, end):
            return inf
        return dist((*start, start_elevation), (*end, end_elevation))

    # --- routes ---

    def find_path(
        self, x0: float, y0: float, x1: float, y1: float, max_distance: float = 48
    ) -> list[float] | None:
        return self.path_between((x0, y0), (x1, y1), max_distance)

    def path_between(self, start: Point, goal: Point, max_distance: float = 48) -> list[float] | None:
        reach_tiles = self._search_tiles(max_distance)
        n = self.resolution
        built = self._built
        if not (self._contains(*start) and self._contains(*goal)) or dist(start, goal) > max_distance:
            return None
        x0, y0, x1, y1 = [to_units(coordinate) * n / PRECISION for coordinate in (*start, *goal)]
        if built is not None:
            built.load_line(x0, y0, x1, y1, DETOUR_REACH)
        view = self.floor_at(start)
        floors = self._floors
        start_node = floors.locate(x0, y0, view._level)
        # A goal without an elevation takes the level of the start.
        goal_node = floors.locate(x1, y1, view.floor_at(goal)._level)
        if not (floors.is_free(start_node) and floors.is_free(goal_node)):
            return None
        load_window = built.load_window if built else None
        path = find_path(floors, (x0, y0, start_node), (x1, y1, goal_node), reach_tiles, load_window)
        if path is not None and built is not None:
            built.use_path(path)
        return path and self._route_in_units(path)

    def slide(self, x: float, y: float, dx: int, dy: int, distance: float) -> list[float]:
        n = self.resolution
        node = self._node(x, y)
        distance_tiles = min(distance * n, MAX_SEARCH_TILES)
        self._load_around(x * n, y * n, heading_reach(distance_tiles))
        # From a blocked start, no tile counts as free. `slide_on` then checks the direction and stays put.
        is_free = Sheet(self._floors, node).is_free if self._floors.is_free(node) else lambda i, j: False
        return self._route_in_units(slide_on(is_free, x * n, y * n, dx, dy, distance_tiles))
