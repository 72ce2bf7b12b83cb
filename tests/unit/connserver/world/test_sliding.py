"""Slides at any angle: they follow slanted walls, never touch one, and leave the eight directions alone."""

from itertools import pairwise, product
from math import cos, dist, inf, nan, radians, sin, tau
from random import Random

import pytest

from connserver.protocol.headings import nearest_of_eight, to_heading
from connserver.protocol.routes import pack_route, read_route, to_units
from connserver.world import TileMap
from connserver.world.maps import sliding
from tests.support import released_slide

EIGHT = [pair for pair in product((-1, 0, 1), repeat=2) if any(pair)]


def tiles_where(is_solid, size):
    rows = ("".join(".#"[is_solid(i + 0.5, j + 0.5)] for i in range(size)) for j in range(size))
    return TileMap.from_text("\n".join(rows))


def cluttered(random):
    """Thin and thick walls at any angle, which leave diagonal gaps, among single solid tiles."""
    walls = [(random.uniform(0, tau), random.uniform(-9, 9), random.uniform(0.3, 1.5)) for _ in range(3)]
    density = random.choice((0.01, 0.06, 0.25))

    def is_solid(x, y):
        in_wall = any(abs((x - 16) * cos(a) + (y - 16) * sin(a) - at) < half for a, at, half in walls)
        return in_wall or random.random() < density

    return tiles_where(is_solid, 32)


def free_point(random, tiles):
    """Half of the coordinates are at the edge of a tile."""
    while True:
        offsets = [random.choice((random.randrange(100), random.randrange(-4, 4))) for _ in range(2)]
        point = [(random.randrange(32) * 100 + offset) / 100 for offset in offsets]
        if tiles.is_free(*point):
            return point


def heading(degrees):
    return to_heading(cos(radians(degrees)), sin(radians(degrees)))


def points_of(route):
    return list(zip(route[::2], route[1::2], strict=True))


def length(route):
    return sum(dist(*leg) for leg in pairwise(points_of(route)))


def test_a_vector_of_any_length_has_a_heading():
    assert to_heading(0.004, -0.003) == to_heading(4e300, -3e300) == (100, -75)
    assert to_heading(0, 0) == to_heading(1, nan) == to_heading(inf, 1) == (0, 0)
    assert [nearest_of_eight(*heading(degrees)) for degrees in (22, 23, 250)] == [(1, 0), (1, 1), (0, -1)]


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("seed", range(40))
def test_no_slide_touches_a_wall_or_exceeds_its_distance(seed):
    random = Random(seed)
    tiles = cluttered(random)
    for _ in range(500):
        direction = to_heading(*(random.uniform(-1, 1) ** random.choice((1, 5)) for _ in range(2)))
        distance = random.uniform(0, 20)
        route = tiles.slide(*free_point(random, tiles), *direction, distance)
        assert length(route) <= distance + 1e-5
        for resolution in (1, 2, 4):  # as a 3D map rounds it
            rounded = points_of([to_units(each / resolution) * resolution / 100 for each in route])
            assert all(tiles.is_clear(*a, *b) for a, b in pairwise(rounded)), (route, direction, resolution)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(10))
def test_eight_directions_slide_as_released_clients_predict(seed):
    random = Random(seed)
    tiles = cluttered(random)
    for _, direction in product(range(100), [(0, 0), *EIGHT]):
        move = *free_point(random, tiles), *direction, random.uniform(0, 12)
        assert tiles.slide(*move) == released_slide.slide(tiles.is_free, *move)


def test_the_shortcut_for_open_ground_changes_no_route(monkeypatch):
    random = Random(3)
    tiles = tiles_where(lambda x, y: random.random() < 0.03, 32)
    moves = [(*free_point(random, tiles), *heading(15 * n), random.uniform(0, 6)) for n in range(1000)]
    routes = [tiles.slide(*move) for move in moves]
    monkeypatch.setattr(sliding, "_end_in_the_open", lambda *_: None)
    assert [tiles.slide(*move) for move in moves] == routes


def test_open_ground_is_crossed_in_one_leg_at_the_angle_and_distance():
    tiles = TileMap.empty(32, 32)
    for degrees in range(360):
        start, end = points_of(tiles.slide(16, 16, *heading(degrees), 10))
        assert dist(end, (16 + 10 * cos(radians(degrees)), 16 + 10 * sin(radians(degrees)))) < 0.06
        assert dist(start, end) > 9.97


def test_keys_move_among_straight_walls_and_doors_as_eight_directions_do():
    def is_solid(x, y):
        return (int(x) in (12, 24) and int(y) % 12 != 6) or (int(y) in (12, 24) and int(x) % 12 != 5)

    random, tiles = Random(4), tiles_where(is_solid, 37)
    for _, (dx, dy) in product(range(150), EIGHT):
        x, y = free_point(random, tiles)
        assert tiles.slide(x, y, 100 * dx, 100 * dy, 9) == tiles.slide(x, y, dx, dy, 9)


def test_a_wall_that_is_met_almost_head_on_stops_a_slide():
    tiles = tiles_where(lambda x, y: x > 10 or (int(x), int(y)) in ((5, 20), (5, 0)), 32)
    assert tiles.slide(8.75, 5, *heading(20), 9) == [8.75, 5, 9.75, 5.36]
    assert tiles.slide(8.75, 5, *heading(25), 9)[-2:] == [9.75, 13.36]
    assert tiles.slide(2, 20.5, 100, 0, 9) == [2, 20.5, 4.75, 20.5], "a single tile is no slanted wall"
    assert tiles.slide(2, 0.5, 100, 0, 9) == [2, 0.5, 4.75, 0.5], "nor is one against a straight wall"


def test_a_slide_passes_the_tip_of_a_slanted_pillar():
    tiles = tiles_where(lambda x, y: abs(x - 10.5) + abs(y - 10.5) < 4, 32)
    assert tiles.slide(2, 9.5, 100, 0, 15)[-2] > 15


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("wall", [20, 125, 3, 10, 30, 38, 45, 52, 63, 80, 170, 200, 244, 305, 341])
def test_a_slanted_wall_is_followed_at_full_speed_in_few_legs(wall):
    c, s = cos(radians(wall)), sin(radians(wall))
    tiles = tiles_where(lambda x, y: abs((y - 40) * c - (x - 40) * s) > 2, 80)
    for incidence, interval_s in product((-50, -25, -4, 0, 10, 35, 50), (1, 0.25)):
        point = 40, 40
        for _ in range(round(3 / interval_s)):
            route = tiles.slide(*point, *heading(wall + incidence), 16)
            assert len(route) <= 2 * 8 and length(route) > 15.9
            point = read_route(pack_route(0, 8, route)).position(interval_s)
        assert (point[0] - 40) * c + (point[1] - 40) * s > 22.5, (incidence, interval_s)


def test_a_slow_avatar_that_steers_often_gets_around_steps():
    tiles = tiles_where(lambda x, y: y < x / 3, 32)
    point = 4.5, 2.5
    for _ in range(300):
        point = read_route(pack_route(0, 0.4, tiles.slide(*point, 100, -30, 0.8))).position(0.1)
    assert point[0] > 13


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(10))
def test_a_slide_comes_to_rest_instead_of_circling(seed):
    random = Random(seed)
    tiles = cluttered(random)
    for _ in range(200):
        direction = heading(random.uniform(0, 360))
        route = tiles.slide(*free_point(random, tiles), *direction, 500)
        assert length(route) < 150
