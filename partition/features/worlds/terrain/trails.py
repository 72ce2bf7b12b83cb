"""Where entities near another group have recently walked.

News of a wall or a closed door can reach this group late, but it says when the tile became solid. An entity
whose trail has entered the tile since then is put back, however many routes it has had meanwhile.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from itertools import pairwise
from math import dist, inf
from typing import Final, TypeAlias

from connserver.protocol.routes import Route, read_route
from connserver.world import TileMap
from connserver.world.maps.grid import WALL_DISTANCE, Tile
from connserver.world.places import Point
from partition.features.worlds.terrain.routes import collision_time, corner_times
from partition.features.worlds.zone import ROUNDING_TILES
from partition.messages.world_operations import Stretch

Trail: TypeAlias = deque[Stretch]
"""The walked parts of the former routes of an entity, oldest first."""

MAX_STRETCHES: Final = 512
RECENT_S: Final = 5.0
"""A trail covers this time, or as long as another group has not confirmed its tiles."""


def extend(trail: Trail, former: Route, route: Route, horizon: float) -> None:
    """Add the walked part of a route that has been replaced, and forget what ended before `horizon`."""
    if dist(former.position(route.start), route.origin) > ROUNDING_TILES:
        trail.clear()  # it has not walked to where it is now
    elif former.start < (until := min(route.start, former.end)):
        trail.append(Stretch(former.data, former.start, until))
    while trail and (trail[0].until < horizon or len(trail) > MAX_STRETCHES):
        trail.popleft()


def since(trail: Iterable[Stretch], time: float) -> Iterator[Stretch]:
    """Yield the part of a trail after a time."""
    return (Stretch(each.route, max(each.since, time), each.until) for each in trail if each.until > time)


def before_tiles(trail: Iterable[Stretch], closed: Collection[Tile], tiles: TileMap) -> Point | None:
    """Return the point just before a trail first enters a `closed` tile on its own floor, or None.

    `closed` has the column and row of each new wall. Routes and `tiles` are in world units, each of which is
    `tiles.resolution` tiles long.
    """
    resolution = tiles.resolution
    for stretch in trail:
        route = read_route(stretch.route)
        for begin, end in pairwise(corner_times(route, stretch.since, stretch.until)):
            start, goal = route.position(begin), route.position(end)
            entries = ((_entry(start, goal, tile, resolution), tile) for tile in closed)
            for fraction, (column, row) in sorted(entry for entry in entries if entry[0] <= 1.0):
                time = begin + fraction * (end - begin)
                floor = tiles.floor_at(route.position(time))
                is_flat = floor is tiles  # `floor_at` returns the map itself if it has no floors
                # `closed` does not say on which floor a wall is, so it may be above or below the entity.
                if is_flat or not floor.is_free((column + 0.5) / resolution, (row + 0.5) / resolution):
                    return _just_before(route, time, resolution)
    return None


def before_wall(trail: Iterable[Stretch], tiles: TileMap) -> Point | None:
    """Return the point just before a trail first touches a solid tile, if it does."""
    for stretch in trail:
        route = read_route(stretch.route)
        if (time := collision_time(tiles, route, stretch.since, stretch.until)) is not None:
            return _just_before(route, time, tiles.resolution)
    return None


def _just_before(route: Route, time: float, resolution: int) -> Point:
    return route.position(time - WALL_DISTANCE / resolution / route.speed)


def _entry(start: Point, goal: Point, tile: Tile, resolution: int) -> float:
    """Return the fraction of a line at which it is first in a tile, or infinity.

    A fraction above 1 lies beyond `goal`. This is the slab method: each axis narrows the range of fractions,
    `first` to `last`, in which the line is between the edges of the tile.
    """
    first, last = 0.0, inf
    for origin, end, index in zip(start, goal, tile, strict=True):
        low, high = index / resolution - origin, (index + 1) / resolution - origin
        if end != origin:
            low, high = sorted((low / (end - origin), high / (end - origin)))
            first, last = max(first, low), min(last, high)
        elif not low <= 0.0 < high:
            return inf
    return first if first < last else inf
