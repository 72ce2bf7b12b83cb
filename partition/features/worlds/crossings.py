"""Finds where a route crosses the borders of areas, once for each route, so that no area is too thin."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from math import dist, inf
from typing import Final

from msgspec import Struct

from connserver.protocol.routes import PRECISION, Route
from connserver.world import TileMap
from connserver.world.floors import floors_of
from connserver.world.places import area_ids

MIN_TILES: Final = 1e-4
"""A shorter piece of a route lies between two borders that coincide."""


class Crossing(Struct, gc=False):
    """From `begin` until `end`, an entity is in exactly the areas `area_ids`. It is at `point` at `time`."""

    begin: float
    time: float
    point: tuple[float, float]
    area_ids: str
    end: float = inf
    is_arrival: bool = False
    """Whether it is the goal of a walk instead of a border. That is always the last crossing."""


def find_crossings(tiles: TileMap, route: Route, since: float, current: str) -> list[Crossing]:
    """Return the crossings of an entity that is in the `current` areas at the time `since`."""
    if not tiles.area_index.bordering(*route.bounds()):  # fast path: most routes are far from all borders
        may_climb_out = tiles.contents.floors and tiles.area_index.at(*route.origin)
        if not may_climb_out and area_ids(tiles, *route.destination) == current:
            return []
    crossings: list[Crossing] = []
    before = current
    for begin, time in _pieces(tiles, route, since):
        point = route.position(time)
        if (ids := area_ids(tiles.floor_at(point), *point)) != before:
            if crossings:
                crossings[-1].end = begin
            crossings.append(Crossing(begin, time, point, ids))
            before = ids
    # The rounding of its start can put a route back over a border that the entity has just crossed.
    returns = len(crossings) > 1 and crossings[0].begin == since and crossings[1].area_ids == current
    if returns and (crossings[1].begin - since) * route.speed < 1.5 / PRECISION:
        del crossings[:2]
    return crossings


def _pieces(tiles: TileMap, route: Route, since: float) -> Iterator[tuple[float, float]]:
    """Cut a route at corners and borders, and yield the times of the beginning and middle of each piece."""
    start = route.position(since)
    floors = floors_of(tiles)
    borders_along = tiles.area_index.borders_along if floors is None else floors.area_borders
    for end, corner in route.corners():
        if end > since:
            length = dist(start, corner)
            duration = end - since
            for first, last in pairwise([0.0, *borders_along(start, corner), 1.0]):
                if (last - first) * length > MIN_TILES:
                    yield since + first * duration, since + (first + last) / 2 * duration
            since, start = end, corner
    yield since, since
