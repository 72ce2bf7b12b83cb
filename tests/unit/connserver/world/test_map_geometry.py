"""Collision, sight, pathfinding, keyboard movement, areas and chunks of a `TileMap`."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from fractions import Fraction
from functools import partial
from itertools import pairwise, permutations, product
from math import dist, inf, nan
from random import Random

import pytest

from connserver.world.maps import MapError, MapObject, TileMap, pathfinding
from connserver.world.maps.areas import AreaIndex
from tests.clients import slide_vectors

Point = tuple[float, float]
ROOMS = """
    ........
    ........
    ###.##~#
    ........
    .....###
    .....#.#
"""


def random_map(random: Random, width: int = 19, height: int = 13, walls: float = 0.25) -> TileMap:
    rows = ("".join("#" if random.random() < walls else "." for _ in range(width)) for _ in range(height))
    return TileMap.from_text("\n".join(rows))


def free_point(random: Random, tiles: TileMap) -> Point:
    """Return a free point, often on or near a tile's border."""
    while True:
        x, y = (
            round(random.randrange(size) + random.choice((0, 0, 0.01, 0.5, 0.99, 0.999, random.random())), 3)
            for size in (tiles.width, tiles.height)
        )
        if tiles.is_free(x, y):
            return x, y


def legs(route: Sequence[float]) -> Iterator[tuple[Point, Point]]:
    return pairwise(zip(route[::2], route[1::2], strict=True))


def length(route: Sequence[float]) -> float:
    return sum(dist(a, b) for a, b in legs(route))


def touches(tile: tuple[int, int], a: Point, b: Point) -> bool:
    """Whether a line meets a closed tile, in exact arithmetic."""
    first, last = Fraction(0), Fraction(1)
    for edge, start, end in zip(tile, map(Fraction, map(str, a)), map(Fraction, map(str, b)), strict=True):
        if start != end:
            enters, leaves = sorted(((edge - start) / (end - start), (edge + 1 - start) / (end - start)))
            first, last = max(first, enters), min(last, leaves)
    return first <= last


def reachable(tiles: TileMap, start: Point) -> set[tuple[int, int]]:
    seen, pending = set(), [(int(start[0]), int(start[1]))]
    while pending:
        x, y = pending.pop()
        if (x, y) not in seen and tiles.is_free(x, y):
            seen.add((x, y))
            pending += [(x + 1, y), (x - 1, y), (x, y + 1), (x, y - 1)]
    return seen


@pytest.mark.parametrize("point", [(-0.5, 0), (0, -0.001), (8, 0), (0, 6), (nan, 0), (0, inf), (1e300, 0)])
def test_nothing_is_free_outside_the_map(point: Point) -> None:
    tiles = TileMap.from_text(ROOMS)
    assert not tiles.is_free(*point)
    assert not tiles.is_clear(0.5, 0.5, *point) and not tiles.line_of_sight(*point, 0.5, 0.5)
    assert tiles.find_path(0.5, 0.5, *point) is None and tiles.find_path(*point, 0.5, 0.5) is None
    assert len(tiles.slide(*point, 1, 1, 5)) == 2
    assert tiles.nearest_free(*point, 0.1) is None
    assert not tiles.objects_at(*point)


def test_water_blocks_movement_but_not_sight() -> None:
    tiles = TileMap.from_text(ROOMS)
    assert tiles.line_of_sight(6.5, 0.5, 6.5, 3.5) and not tiles.is_clear(6.5, 0.5, 6.5, 3.5)
    assert not tiles.line_of_sight(5.5, 0.5, 5.5, 3.5)


def test_nothing_squeezes_between_diagonal_walls() -> None:
    tiles = TileMap.from_text(".#\n#.")
    assert not tiles.is_clear(0.5, 0.5, 1.5, 1.5) and not tiles.line_of_sight(1, 1, 0.9, 0.9)
    assert tiles.find_path(0.5, 0.5, 1.5, 1.5) is None
    assert tiles.slide(0.5, 0.5, 1, 1, 5) == [0.5, 0.5, 0.75, 0.75]


def test_is_clear_agrees_with_exact_geometry() -> None:
    random = Random(1)
    tiles = random_map(random, 9, 7, 0.15)
    for _ in range(2000):
        a, b = free_point(random, tiles), free_point(random, tiles)
        spanned = product(*(range(int(min(ends)), int(max(ends)) + 1) for ends in zip(a, b, strict=True)))
        expected = not any(touches(tile, a, b) for tile in spanned if not tiles.is_free(*tile))
        assert tiles.is_clear(*a, *b) == tiles.is_clear(*b, *a) == expected, (a, b)


def test_nearest_free() -> None:
    tiles = TileMap.from_text(ROOMS)
    assert tiles.nearest_free(0.01, 0.99) == (0.01, 0.99)
    assert tiles.nearest_free(0.5, 2.6) == (0.5, 3.25)
    assert tiles.nearest_free(2.9, 2.5) == (3.25, 2.5)
    assert tiles.nearest_free(10, -1) == (7.75, 0.25)
    assert tiles.nearest_free(0.5, 2.6, 0.5) is None
    assert TileMap.from_text("##").nearest_free(1, 0) is None


def test_nearest_free_agrees_with_a_scan() -> None:
    random = Random(5)
    tiles = random_map(random, 9, 7, 0.8)
    free = [tile for tile in product(range(9), range(7)) if tiles.is_free(*tile)]
    for _ in range(300):
        point = x, y = random.uniform(-1, 10), random.uniform(-1, 8)
        inside = [(min(max(x, i + 0.25), i + 0.75), min(max(y, j + 0.25), j + 0.75)) for i, j in free]
        expected = point if tiles.is_free(x, y) else min(inside, key=partial(dist, point))
        assert tiles.nearest_free(x, y, 2) == (expected if dist(point, expected) <= 2 else None)


@pytest.mark.parametrize("seed", range(4))
def test_a_path_exists_exactly_if_the_goal_is_reachable(seed: int) -> None:
    random = Random(seed)
    tiles = random_map(random, walls=0.1 + 0.1 * seed)
    for _ in range(200):
        start, goal = free_point(random, tiles), free_point(random, tiles)
        route = tiles.find_path(*start, *goal)
        assert (route is not None) == ((int(goal[0]), int(goal[1])) in reachable(tiles, start))
        if route:
            assert route[:2] + route[-2:] == pytest.approx([*start, *goal], abs=0.01)
            assert route == [round(coordinate, 2) for coordinate in route]
            assert all(tiles.is_clear(*a, *b) for a, b in legs(route))


def test_paths_are_smoothed() -> None:
    tiles = TileMap.from_text(ROOMS)
    assert tiles.find_path(0.2, 0.3, 7.9, 1.4) == [0.2, 0.3, 7.9, 1.4]
    assert tiles.find_path(1, 1, 1, 1) == [1, 1, 1, 1]
    assert tiles.find_path(0.5, 1.5, 0.5, 3.5) == [0.5, 1.5, 3.5, 1.5, 3.5, 3.5, 0.5, 3.5]


@pytest.mark.parametrize("walls", [0.05, 0.25])
def test_detours_are_walkable_and_as_short_as_searched_routes(walls: float, monkeypatch) -> None:
    random = Random(4)
    tiles = random_map(random, walls=walls)
    trips = [
        (*free_point(random, tiles), *free_point(random, tiles), random.randint(2, 20)) for _ in range(300)
    ]
    routes = [tiles.find_path(*trip) or [] for trip in trips]
    monkeypatch.setattr(pathfinding, "find_detour", lambda *_: None)
    searched = [tiles.find_path(*trip) or [] for trip in trips]
    assert routes != searched
    assert sum(map(length, routes)) <= sum(map(length, searched))
    for route, reference in zip(routes, searched, strict=True):
        assert route[:2] + route[-2:] == reference[:2] + reference[-2:]
        assert length(route) <= length(reference) + pathfinding.MAX_DETOUR_TILES
        assert all(tiles.is_clear(*a, *b) for a, b in legs(route))


def test_passing_a_rock_needs_no_search(monkeypatch) -> None:
    tiles = TileMap.from_text(".......\n" * 2 + "..###..\n" * 2 + ".......\n" * 2)
    monkeypatch.delattr(pathfinding.Pathfinder, "_search")
    centers = [(x + 0.5, y + 0.5) for x, y in product(range(7), range(6)) if tiles.is_free(x, y)]
    for start, goal in permutations(centers, 2):
        assert all(a != b and tiles.is_clear(*a, *b) for a, b in legs(tiles.find_path(*start, *goal)))
    assert tiles.find_path(0.5, 2.5, 6.5, 2.5) == [0.5, 2.5, 1.5, 1.5, 5.5, 1.5, 6.5, 2.5]


def test_a_detour_stays_within_the_window() -> None:
    tiles = TileMap.from_text("....\n###.\n....")
    assert tiles.find_path(0.99, 0.99, 2.5, 2, max_distance=3)
    assert tiles.find_path(0.99, 0.99, 2.5, 2, max_distance=2) is None


def test_a_search_stays_within_its_window() -> None:
    tiles = TileMap.from_text("\n".join(["." * 40, "#" * 30 + "." * 10, "." * 40]))
    assert length(tiles.find_path(0.5, 0.5, 0.5, 2.5, max_distance=30)) == 62
    assert tiles.find_path(0.5, 0.5, 0.5, 2.5, max_distance=29) is None
    assert tiles.find_path(0.5, 0.5, 39.5, 0.5, max_distance=30) is None
    with pytest.raises(ValueError, match="between 0 and 256"):
        tiles.find_path(0.5, 0.5, 0.5, 2.5, max_distance=1e9)


def test_a_diagonal_slides_along_a_wall_and_through_a_door() -> None:
    tiles = TileMap.from_text(ROOMS)
    assert tiles.slide(0.5, 0.5, 1, 1, 6) == [0.5, 0.5, 1.75, 1.75, 3, 1.75, 3.75, 2.5, 3.75, 3, 4.75, 4]
    assert tiles.slide(0.5, 0.5, 0, 1, 9) == [0.5, 0.5, 0.5, 1.75]
    assert tiles.slide(0.5, 1.9, 0, 1, 9) == [0.5, 1.9]
    assert tiles.slide(0.5, 1.999, 0, 1, 9) == [0.5, 1.99], "rounding must not lead into the wall"
    with pytest.raises(ValueError, match="an integer from -100 to 100"):
        tiles.slide(0.5, 0.5, 101, 0, 1)


def test_sliding_is_walkable_and_can_be_continued_from_any_point() -> None:
    random = Random(2)
    tiles = random_map(random)
    for _, dx, dy in product(range(300), (-1, 0, 1), (-1, 0, 1)):
        start, distance = free_point(random, tiles), random.randrange(500) / 100
        route = tiles.slide(*start, dx, dy, distance)
        assert length(route) <= distance + 1e-9
        assert all(tiles.is_clear(*a, *b) for a, b in legs(route))
        assert tiles.slide(*route[-2:], dx, dy, 99)[-2:] == tiles.slide(*start, dx, dy, 99)[-2:]


def test_the_vectors_for_clients_are_current() -> None:
    assert slide_vectors.FILE.read_text() == slide_vectors.render()


AREAS = [
    MapObject(1, "box", "", "", 7, 2, 3, 2),
    MapObject(2, "pond", "", "", 12, 1, 4, 4, shape="ellipse"),
    MapObject(3, "cup", "", "", 20, 0, 6, 6, shape="polygon", points=((20, 0), (23, 6), (26, 0), (23, 2))),
    MapObject(4, "land", "", "", -1e6, -1e6, 2e6, 2e6),
    MapObject(5, "spawn", "", "", 5, 3, 0, 0, shape="point"),
]


def test_the_index_finds_what_a_scan_finds() -> None:
    index = AreaIndex(AREAS, 40, 10)
    for x, y in product(range(80), range(20)):
        assert index.at(x / 2, y / 2) == [area for area in AREAS if area.contains(x / 2, y / 2)]
    assert [area.name for area in index.at(12.1, 1.1)] == ["land"]


def test_characters_become_objects() -> None:
    tiles = TileMap.from_text("..🐺\r\n@..\r\n", objects={"@": "start", "🐺": "wolf"})
    assert [(item.type, item.center) for item in tiles.objects] == [
        ("wolf", (2.5, 0.5)),
        ("start", (0.5, 1.5)),
    ]
    assert tiles.objects_at(0.9, 1) == [tiles.objects[1]]


def test_chunks_reproduce_the_map() -> None:
    tiles = random_map(Random(3), 40, 33)
    for cx, cy in product((-1, 0, 1, 2), repeat=2):
        chunk = json.loads(json.dumps(tiles.chunk(cx, cy)))
        [runs] = chunk["layers"]
        ids = [tile for tile, count in zip(runs[::2], runs[1::2], strict=True) for _ in range(count)]
        assert len(ids) == 1024
        for j, i in product(range(32), repeat=2):
            x, y = 32 * cx + i, 32 * cy + j
            assert chunk["solid"][j] >> i & 1 == (not tiles.is_free(x, y))
            inside = 0 <= x < 40 and 0 <= y < 33
            assert ids[32 * j + i] == (ord("." if tiles.is_free(x, y) else "#") if inside else 0)


def test_the_digest_follows_tiles_and_collision() -> None:
    maps = [TileMap.from_text(text) for text in (".#", ".#", ",#", ".\n#")] + [
        TileMap.from_text(".#", solid="")
    ]
    assert len({tiles.describe()["digest"] for tiles in maps}) == 4
    assert TileMap.empty(3, 2).chunk(0, 0) == {"solid": [2**32 - 8] * 2 + [2**32 - 1] * 30, "layers": []}


def test_invalid_sizes_are_refused() -> None:
    with pytest.raises(MapError, match="1 to 4096"):
        TileMap.empty(10**9, 10**9)
    with pytest.raises(MapError, match="1 to 4096"):
        TileMap.from_text("\n")
    with pytest.raises(MapError, match="row 2 of the map has 1 characters, but row 1 has 2"):
        TileMap.from_text("..\n.")


def test_a_search_without_memory_does_not_report_that_there_is_no_route(monkeypatch) -> None:
    from tcod.cffi import ffi
    from tcod.path import AStar

    tiles = TileMap.from_text(".#.\n" * 40 + "...")
    assert tiles.find_path(0.5, 0.5, 2.5, 0.5)
    monkeypatch.setattr(AStar, "_path_new_using_function", lambda *_: ffi.NULL)  # a failed allocation
    with pytest.raises(MemoryError):
        tiles.find_path(0.5, 0.5, 2.5, 0.5)
