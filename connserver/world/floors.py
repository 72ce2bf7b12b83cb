"""What the methods of an entity do differently in a world that has a map with floors above each other.

The world's other maps can be flat, so each function also takes points without an elevation.
"""

from __future__ import annotations

from math import dist
from operator import itemgetter
from typing import TYPE_CHECKING, Final, cast

from connserver.protocol.elevations import elevated, elevation_of
from connserver.world.maps import TileMap
from connserver.world.places import Point, destination

if TYPE_CHECKING:
    from connserver.world.entity import Entity
    from connserver.world.maps.floor_queries import FloorQueries

SPAWN_ELEVATION: Final = "cs_spawn_elevation"
"""Only the kinds of such worlds have this stored field, so other worlds do not pay for it."""


def floors_of(tiles: TileMap) -> FloorQueries | None:
    """Return a map if it has floors."""
    return cast("FloorQueries", tiles) if tiles.contents.floors else None


def on_floor_of(origin: Point, point: Point) -> Point:
    """Give a point that has no elevation that of another."""
    return elevated(point[0], point[1], elevation_of(origin)) if elevation_of(point) is None else point


def aim_at(tiles: TileMap, to: Point | str | None) -> tuple[TileMap, Point]:
    """Return a `destination`, and the map whose queries refer to its floor."""
    point = destination(tiles, to)
    return tiles.floor_at(point), point


def nearest_in_space(entity: Entity, others: list[Entity], radius: float, limit: int | None) -> list[Entity]:
    """Return those of an entity's neighbors that are still within `radius` with their elevations."""
    if not others or (tiles := floors_of(entity.tiles)) is None:
        return others[:limit]
    lines = ((entity._cs_line_to(other), other) for other in others)
    measured = sorted(((tiles.distance(*line), other) for line, other in lines if line), key=itemgetter(0))
    return [other for distance, other in measured[:limit] if distance <= radius]


def distance_in_space(entity: Entity, start: Point, end: Point) -> float:
    """See `Entity.distance_to`."""
    tiles = floors_of(entity.tiles) if elevation_of(start) != elevation_of(end) else None
    return dist(start, end) if tiles is None else tiles.distance(start, end)


def stroll_goal(tiles: TileMap, home: Point, x: float, y: float) -> Point | None:
    """Return a point if it is free and on the floor of `home`."""
    if not (tiles := tiles.floor_at(home)).is_free(x, y):
        return None
    if (floors := floors_of(tiles)) is None:
        return x, y
    goal = floors.on_ground((x, y))
    return None if floors.are_on_different_floors(floors.on_ground(home), goal) else goal
