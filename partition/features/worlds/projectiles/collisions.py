"""Continuous collision detection between a projectile and a walking entity.

Both move along straight legs, so the time of contact is the root of a quadratic, at any speed or tick rate.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from math import sqrt
from typing import Final

from connserver.protocol.routes import Route
from connserver.world.places import Point
from partition.features.worlds.entries import Entry

ROUNDING: Final = 0.02
"""More than the distance by which packing a route moves a point."""


def contacts(
    course: Route, entry: Entry, radius: float, since: float, until: float
) -> Iterator[tuple[float, Point, Point]]:
    """For each leg on which an entity comes within `radius`, yield when it does, and where the projectile and
    the entity are closest. One that only recedes, such as one behind the shooter, makes no contact.
    """
    for route, begin, end in _legs(entry, since, until):
        x, y = _offset(course, route, begin)
        end_x, end_y = _offset(course, route, end)
        dx, dy = end_x - x, end_y - y
        square = dx * dx + dy * dy
        approach = -(x * dx + y * dy)
        discriminant = approach * approach - square * (x * x + y * y - radius * radius)
        if not square or approach < -ROUNDING * sqrt(square) or discriminant < 0.0:
            continue
        if (fraction := (approach - sqrt(discriminant)) / square) <= 1.0:
            closest = begin + min(approach / square, 1.0) * (end - begin)
            yield (
                begin + max(fraction, 0.0) * (end - begin),
                course.position(closest),
                route.position(closest),
            )


def _offset(course: Route, route: Route, time: float) -> Point:
    (x, y), (other_x, other_y) = course.position(time), route.position(time)
    return other_x - x, other_y - y


def _legs(entry: Entry, since: float, until: float) -> Iterator[tuple[Route, float, float]]:
    """Divide a period into those in which an entity's velocity is constant, the latest route first."""
    for route in (entry.route, *entry.previous):
        # Before its only route, the entity was not there. Before the oldest of several, its path is unknown.
        begin = since if entry.previous and route is entry.previous[-1] else max(since, route.start)
        if begin < until:
            turns = [time for time, _ in [(route.start, None), *route.corners()] if begin < time < until]
            for first, last in pairwise([begin, *turns, until]):
                yield route, first, last
            until = begin
