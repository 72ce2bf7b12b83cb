"""Avatars steer at any angle where the game and the cluster allow it, and otherwise in eight directions."""

from itertools import pairwise
from math import cos, dist, radians, sin, tau
from random import Random

import pytest

from connserver import Context, Plugin, method
from connserver.protocol.routes import read_route
from connserver.world import Avatar, Heading, Marker, TileMap, World
from connserver.world.avatar import Direction
from partition.testing import TestWorld

START = 10.5, 10.5


class Walker(Avatar):
    speed = 5.0

    @method("land.build")
    def build(self, ctx: Context, x: int, y: int, tile: str) -> None:
        self.tiles.set_tile("ground", x, y, ord(tile))


def yard(is_solid=lambda i, j: False):
    rows = [
        "".join("S" if (i, j) == (10, 10) else ".#"[is_solid(i, j)] for i in range(48)) for j in range(48)
    ]
    return TileMap.from_text("\n".join(rows), objects={"S": "start"})


def enter(tiles, avatar=Walker, **options):
    plugin = Plugin("game", "1.0")
    World(plugin, "land", tiles, **options).avatar("walker")(type("Hero", (avatar,), {}))
    world = TestWorld([plugin])
    view = world.login("ann").world("land")
    world.advance(0.5)
    return world, view


def position(view):
    return view.me["x"], view.me["y"]


def corridor(folder, degrees, resolution=2):
    c, s = cos(radians(degrees)), sin(radians(degrees))
    corners = [(-2, -1.5), (40, -1.5), (40, 1.5), (-2, 1.5)]
    path = folder / "corridor.obj"
    path.write_text("".join(f"v {a * c - b * s} 0 {a * s + b * c}\n" for a, b in corners) + "f 1 2 3 4\n")
    return TileMap.load(path, markers=[Marker("start", (0, 0, 0))], resolution=resolution)


def test_an_avatar_walks_in_the_direction_of_any_vector():
    world, view = enter(yard())
    view.steer(0.04, -0.03)
    world.advance(3)
    assert position(view) == pytest.approx((18.5, 4.5), abs=0.02)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(("degrees", "keys"), [(20, (1, 0)), (5, (1, 0)), (30, (1, 1)), (250, (0, -1))])
def test_keys_lead_through_a_slanted_corridor(tmp_path, degrees, keys):
    world, view = enter(corridor(tmp_path, degrees))
    start = position(view)
    for _ in range(5):
        view.steer(*keys)
        world.advance(1)
    assert 24.5 < dist(start, position(view)) <= 25


def test_a_released_client_stops_at_the_step_that_it_predicts():
    world, view = enter(yard(lambda i, j: j < i / 3 + 6))
    view.input("avatar.steer", dx=1, dy=0)
    world.advance(3)
    assert position(view) == (12.75, 10.5)
    view.steer(1, 0)
    world.advance(3)
    assert view.me["x"] > 21


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(9))
def test_no_sequence_of_steers_enters_a_wall_or_passes_a_diagonal_gap(tmp_path, seed):
    random = Random(seed)
    if seed % 3:
        tiles = corridor(tmp_path, random.uniform(0, 360), 2 * (seed % 3))
    else:  # a diamond whose tiles touch only at their corners
        tiles = yard(lambda i, j: abs(i - 10) + abs(j - 10) == 3)
    world, view = enter(tiles)
    angle = 0.0
    for _ in range(150):
        angle += random.choice((0, 0, random.uniform(0, tau)))
        view.steer(cos(angle), sin(angle))
        route = read_route(world.fields(view)["route"])
        points = [route.origin, *(point for _, point in route.corners())]
        assert tiles.is_free(*route.origin) and all(tiles.is_clear(*a, *b) for a, b in pairwise(points))
        assert seed % 3 or dist(route.destination, START) < 3
        world.advance(random.uniform(0.03, 0.3))


def test_rounding_does_not_carry_an_avatar_into_the_next_tile():
    class Leaning(Walker):
        speed = 4.01

    world, view = enter(yard(), Leaning)
    view.steer(1, 0)
    world.advance(0.124)  # to 10.997
    view.steer(0, 1)
    assert read_route(world.fields(view)["route"]).origin == (10.99, 10.5)


@pytest.mark.parametrize(
    ("annotation", "expected"), [(Direction, (1, 0)), (int, (1, 0)), (float, (1, 0)), (Heading, (100, 30))]
)
def test_an_override_gets_headings_only_if_it_asks_for_them(annotation, expected):
    received = []

    class Careful(Walker):
        def steer(self, ctx: Context, dx: annotation, dy: annotation) -> None:
            received.append((dx, dy))
            super().steer(ctx, int(dx), int(dy))

    world, view = enter(yard(), Careful)
    view.steer(1, 0.3)
    world.advance(1)
    assert received == [expected] and dist(position(view), START) == pytest.approx(5, abs=0.02)


def test_an_avatar_without_steer_can_be_joined():
    _, view = enter(yard(), type("Clicker", (Walker,), {"steer": None}))
    assert "any_angle" not in view._state.description


def test_a_held_heading_continues_when_the_wall_in_front_is_removed():
    world, view = enter(yard(lambda i, j: i == 12), editable=True)
    view.steer(1, 0.2)
    world.advance(1)
    assert position(view) == (11.75, 10.75)
    for row in (10, 11):
        view.call("land.build", x=12, y=row, tile=".")
    world.advance(2)
    assert position(view) == pytest.approx((16.65, 11.73), abs=0.1)


def test_a_change_beside_a_slanted_wall_leaves_the_route_alone():
    world, view = enter(yard(lambda i, j: j < i / 3 + 6), editable=True)
    view.steer(1, 0)
    route = world.fields(view)["route"]
    world.advance(0.7)
    view.call("land.build", x=14, y=14, tile="#")
    world.advance(0.3)
    assert world.fields(view)["route"] == route
