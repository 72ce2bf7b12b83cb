"""Routes: when an entity leaves its cell, and which corner it has passed."""

from __future__ import annotations

import random
from math import inf

from connserver.protocol.routes import pack_route, read_route

BOUNDS = (10.0, 10.0, 20.0, 20.0)


def is_inside(point: tuple[float, float]) -> bool:
    return all(10 <= coordinate < 20 for coordinate in point)


def test_the_exit_time_is_the_first_moment_outside_the_rectangle() -> None:
    generator, exits = random.Random(1), 0
    for _ in range(300):
        points = [generator.choice([12.3, generator.uniform(7, 23)]) for _ in range(8)]
        route, now = read_route(pack_route(100, 4, points)), generator.uniform(99, 103)
        if not is_inside(route.position(now)):
            continue
        exit_time = route.exit_time(*BOUNDS, now)
        until = min(exit_time - 1e-6, route.end + 1)
        assert all(is_inside(route.position(now + (until - now) * step / 50)) for step in range(51))
        if exit_time < inf:
            exits += 1
            assert not is_inside(route.position(exit_time + 1e-6))
    assert exits > 50


def test_the_last_corner_is_where_the_current_leg_begins() -> None:
    route = read_route(pack_route(100, 1, [1, 1, 3, 1, 3, 4]))
    assert [route.last_corner(now) for now in (99, 101, 102, 104, 106)] == [
        (1, 1),
        (1, 1),
        (3, 1),
        (3, 1),
        (3, 4),
    ]
