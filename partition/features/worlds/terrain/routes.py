"""The geometry of routes among changed tiles. `obstacles` decides when it applies."""

from __future__ import annotations

from collections.abc import Container
from functools import partial
from itertools import pairwise
from math import dist, floor
from typing import Final

from connserver.protocol.routes import PRECISION, Route, pack_position, read_route, to_hundredths
from connserver.world import TileMap
from connserver.world.maps.grid import WALL_DISTANCE, Tile, clamp_into
from connserver.world.places import Point

TOLERANCE: Final = 0.03
"""Points that are closer than this differ only by rounding."""

SMALL_OBSTACLE_TILES: Final = 8
"""Limits the search for a path around an obstacle."""


def is_walkable(tiles: TileMap, route: Route) -> bool:
    """Whether all of a route is known to be clear."""
    point = route.origin
    corners = route.corners()
    if not corners:  # the entity stands still
        return tiles.floor_at(point).is_free(*point)
    for _, corner in corners:
        if not tiles.floor_at(point).is_clear(*point, *corner):
            return False
        point = corner
    return True


def collision_time(tiles: TileMap, route: Route, since: float, until: float) -> float | None:
    """Return when a part of a route first touches a solid tile. Unknown chunks do not count."""
    if since < until:
        for begin, end in pairwise(corner_times(route, since, until)):
            if (time := _bisect_leg(tiles, route, begin, end)) is not None:
                return time
    return None


def _bisect_leg(tiles: TileMap, route: Route, begin: float, end: float) -> float | None:
    first, last = route.position(begin), route.position(end)
    tiles = tiles.floor_at(first)
    if tiles.is_clear(*first, *last) or not (tiles.is_known(*first) or tiles.is_known(*last)):
        return None
    if dist(first, last) < TOLERANCE:
        return begin if tiles.is_known(*first) and tiles.is_known(*last) else None
    middle = (begin + end) / 2
    time = _bisect_leg(tiles, route, begin, middle)
    return _bisect_leg(tiles, route, middle, end) if time is None else time


def corner_times(route: Route, since: float, until: float) -> list[float]:
    """Return two times, and those between them at which a route turns."""
    return [since, *(time for time, _ in route.corners() if since < time < until), until]


def part_of(tiles: TileMap, route: Route, since: float, until: float) -> Route:
    """Return the part of a route between two times."""
    points = map(route.position, corner_times(route, since, max(since, until)))
    n = tiles.resolution
    rounded = [to_hundredths(coordinate * n) / (PRECISION * n) for point in points for coordinate in point]
    return read_route(tiles.floor_at(route.position(since))._pack_route(since, route.speed, rounded))


def cut_before_wall(tiles: TileMap, route: Route, since: float) -> Route:
    """Return a route that ends before the first wall that it meets from a time on."""
    time = collision_time(tiles, route, since, route.end)
    if time is None:
        return route
    return part_of(
        tiles, route, route.start, max(since, time - WALL_DISTANCE / tiles.resolution / route.speed)
    )


def standing_at(point: Point, time: float, speed: float) -> Route:
    """Return a route without legs. Its speed is that at which the entity continues."""
    return read_route(pack_position(floor(time * 1000) / 1000, point, speed))  # a later start is moving


def step_out(tiles: TileMap, point: Point, closed: Container[Tile], toward: Point) -> Point | None:
    """Return a free point that was a short walk away before the `closed` tiles became solid.

    Among the closest in steps, it is the nearest to `toward`. No step is diagonal or crosses an older wall.
    """
    frontier = {tile_at(tiles, point)}
    visited = set(frontier)
    while frontier:
        sides = {side for tile in frontier for side in _sides_of(tile)} - visited
        candidates = [_nearest_in(tiles, side, point) for side in sorted(sides)]
        exits = [candidate for candidate in candidates if tiles.is_free(*candidate)]
        if exits:
            return min(exits, key=partial(dist, toward))
        visited |= sides
        frontier = {side for side in sides if side in closed}
    return None


def is_small_obstacle(tiles: TileMap, point: Point) -> bool:
    """Whether a short path leads around the solid tile at a point, so that it has no inside and outside."""
    sides = [_nearest_in(tiles, side, point) for side in _sides_of(tile_at(tiles, point))]
    free = [side for side in sides if tiles.is_free(*side)]
    left, right, above, below = sides
    is_thin = (left in free and right in free) or (above in free and below in free)
    return is_thin and all(tiles.find_path(*free[0], *side, SMALL_OBSTACLE_TILES) for side in free[1:])


def tile_at(tiles: TileMap, point: Point) -> Tile:
    """Return the tile that contains a point."""
    return floor(point[0] * tiles.resolution), floor(point[1] * tiles.resolution)


def _nearest_in(tiles: TileMap, tile: Tile, point: Point) -> Point:
    n = tiles.resolution
    return clamp_into(point[0] * n, tile[0]) / n, clamp_into(point[1] * n, tile[1]) / n


def _sides_of(tile: Tile) -> list[Tile]:
    """Return the tiles to the left, to the right, above and below."""
    column, row = tile
    return [(column - 1, row), (column + 1, row), (column, row - 1), (column, row + 1)]
