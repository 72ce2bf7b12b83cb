"""Maps with floors above each other. tests/clients/test_godot_3d.py compares baked ones with Godot."""

from math import dist, inf, nan
from random import Random

import pytest

from connserver.protocol.routes import read_route
from connserver.world.maps import MapError, MapWarning, Marker
from tests.support.meshes import BRIDGE, HOUSE, load_mesh, quad, turned

pytestmark = pytest.mark.filterwarnings("error", "ignore::ResourceWarning")

resolutions = pytest.mark.parametrize("resolution", [1, 2, 4])


def at(tiles, *position):
    """The view for a scene position, and its point."""
    point = tiles.from_scene(*position)
    return tiles.floor_at(point), *point


def route_between(tiles, start, goal):
    path = tiles.path_between(start, goal)
    return path and read_route(tiles.floor_at(start)._pack_route(0, 1, path))


def ground_along(tiles, route):
    """The scene positions of a route, a tenth of a unit apart."""
    points = [route.position(step / 10) for step in range(int(route.end * 10) + 2)]
    assert all(tiles.floor_at(point).is_free(*point) for point in points)
    return [tiles.floor_at(point).to_scene(*point) for point in points]


@resolutions
@pytest.mark.parametrize("angle", [0, 0.3, 2])
def test_the_way_onto_a_bridge_leads_up_its_ramp(tmp_path, resolution, angle):
    start, below, above = turned([(1, 0, 1), (10, 0, 5), (10, 3, 5)], angle)
    tiles = load_mesh(tmp_path, *(turned(each, angle) for each in BRIDGE), start=start, resolution=resolution)
    assert tiles.describe()["scene"]["floors"] == 2 and tiles.layers == ("height", "walls")
    route = route_between(tiles, tiles.from_scene(*below), tiles.from_scene(*above))
    assert 36 < route.end < 44
    ground = ground_along(tiles, route)
    assert dist(ground[0], below) < 0.02 and dist(ground[-1], above) < 0.02
    assert max(map(dist, ground, ground[1:])) < 0.3


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(("resolution", "angle"), [(2, 0.4), (1, 0.4), (4, 1), (2, 0), (1, 0), (2, 2.3)])
def test_no_route_changes_floors_except_on_the_stairs(tmp_path, resolution, angle):
    (start,), random = turned([(1, 0, 1)], angle), Random(1)
    tiles = load_mesh(tmp_path, *(turned(each, angle) for each in HOUSE), start=start, resolution=resolution)
    point = tiles.from_scene(*start)
    for _ in range(12):
        (position,) = turned([(random.uniform(0, 28), random.choice((0, 3)), random.uniform(0, 10))], angle)
        view, x, y = at(tiles, *position)
        goal = view.nearest_free(x, y)
        route = route_between(tiles, point, goal)
        ground = ground_along(tiles, route)
        assert max(map(dist, ground, ground[1:])) < 0.6
        assert abs(route.destination.elevation - goal.elevation) < 0.31
        point = route.destination


def test_a_thin_wall_on_one_floor_stays_closed_there_only(tmp_path):
    house = (*HOUSE[:4], quad(10.1, 0, 18, 6, 3), quad(10, 8, 11, 10, 3), quad(0, 0, 10, 10, 3))
    tiles = load_mesh(tmp_path, *house)
    assert [at(tiles, 8, y, 2)[0].is_clear(8, 2, 12, 2) for y in (0, 3)] == [True, False]
    assert route_between(tiles, tiles.from_scene(8, 3, 2), tiles.from_scene(12, 3, 2)).end > 12


def test_a_ramp_that_starts_on_the_floor_has_ground_under_it(tmp_path):
    tiles = load_mesh(tmp_path, quad(0, 0, 20, 10), quad(2, 2, 10, 4, 0, 4), quad(10, 2, 18, 8, 4))
    view = at(tiles, 9, 0, 1)[0]
    assert view.is_clear(9, 1, 9, 5) and view.to_scene(9, 3)[1] == 0
    assert route_between(tiles, tiles.from_scene(9, 0, 3), tiles.from_scene(12, 4, 3)).end > 12


def test_a_point_in_an_upstairs_wall_is_not_downstairs(tmp_path):
    tiles = load_mesh(tmp_path, *HOUSE)
    view, x, y = at(tiles, 9.4, 3, 3)
    assert tiles.is_free(x, y) and not view.is_free(x, y) and view.tile("height", x, y) == 0
    for free in (view.nearest_free(x, y), view.way_out(x, y)):
        assert dist(free, (8.9, 3)) < 0.2 and free.elevation == 3
    assert view.find_path(5, 3, x, y) is None and view.nearest_free(nan, 1) is None
    assert view.nearest_free(-40, 1) is None and view.nearest_free(-1, 1).elevation == 3


def test_a_point_far_from_other_floors_has_its_only_ground(tmp_path):
    view = at(load_mesh(tmp_path, *BRIDGE), 10, 3, 5)[0]
    assert view.nearest_free(17, 5) == (17, 5) and view.nearest_free(17, 5).elevation == 0


def test_lines_end_at_the_edge_of_their_floor(tmp_path):
    tiles = load_mesh(tmp_path, *BRIDGE)
    below, above = (at(tiles, 10, y, 5)[0] for y in (0, 3))
    assert below.is_clear(10, 5, 16, 5) and not above.is_clear(10, 5, 16, 5)
    assert above.is_clear(10, 5, 10, 22) and not below.is_clear(10, 5, 10, 22)
    assert [view.first_obstacle(10, 5.2, 16, 5.2) for view in (below, above)] == [None, (12.25, 5.25)]
    assert below.first_obstacle(10, 5.2, 99, 5.2) == (20.25, 5.25)
    assert not above.is_clear(11.5, 2.5, 12.5, 1.5) and above.is_clear(11.5, 2.5, 11.99, 2.01)


def test_floors_and_their_edges_block_sight(tmp_path):
    def sees(*ends):
        start, end = (tiles.from_scene(*position) for position in ends)
        assert tiles.is_visible(start, end) == tiles.is_visible(end, start)
        return tiles.is_visible(start, end)

    tiles = load_mesh(tmp_path, *HOUSE)
    assert sees((5, 0, 3), (15, 0, 3)) and sees((5, 3, 9), (15, 3, 9)) and sees((15, 0, 1), (25, 2.5, 1))
    assert not sees((5, 3, 3), (15, 3, 3)), "the upstairs wall"
    assert not sees((5, 0, 3), (5, 3, 3)) and not sees((1, 0, 3), (8, 3, 9))

    tiles = load_mesh(tmp_path, *BRIDGE)
    assert not sees((11.5, 3, 5), (18, 0, 5))
    tiles = load_mesh(tmp_path, *BRIDGE, markers=[Marker("railing", (10, 3, 6), size=(5, 8), opaque=False)])
    assert sees((11.5, 3, 5), (18, 0, 5))
    assert not sees((9, 3, 3), (11, 0, 9)) and not sees((10, 3, 5), (10, 0, 5))
    tiles = load_mesh(tmp_path, *BRIDGE, markers=[Marker("smoke", (10, 3, 6), size=(4, 1), opaque=True)])
    assert sees((10, 0, 3), (10, 0, 9)) and not sees((10, 3, 3), (10, 3, 9))


def test_distances_do_not_pass_through_floors(tmp_path):
    tiles = load_mesh(tmp_path, *HOUSE)

    def distance(*ends):
        return tiles.distance(*(tiles.from_scene(*position) for position in ends))

    assert distance((5, 0, 3), (5, 3, 3)) == distance((10, 0, 3), (8, 3, 3)) == inf
    assert distance((5, 3, 3), (15, 3, 3)) == 10, "as on any map, a wall makes no difference"
    assert distance((19, 0, 1), (23, 1.5, 1)) == dist((0, 0), (4, 1.5))


def test_an_area_is_on_one_floor_unless_it_is_a_box(tmp_path):
    markers = [
        Marker("cellar", (10, 0, 3), size=(6, 4)),  # its center is under the upstairs wall
        Marker("attic", (10, 3.2, 3), size=(6, 4)),
        Marker("house", (10, 2, 3), size=(6, 6, 4)),
    ]
    tiles = load_mesh(tmp_path, *HOUSE, markers=markers)
    types = [[area.type for area in at(tiles, 8, y, 3)[0].objects_at(8, 3)] for y in (0, 3)]
    assert types == [["cellar", "house"], ["attic", "house"]]
    with pytest.warns(MapWarning, match=r"the area 'town' is cut off .* size \(x, y, z\)"):
        load_mesh(tmp_path, *BRIDGE, markers=[Marker("town", (10, 0, 12), size=(20, 24))])


def test_too_many_floors_are_refused(tmp_path):
    floors, markers = zip(
        *((quad(0, 0, 3, 3, 2 * n), Marker("arrival", (1, 2 * n, 1))) for n in range(17)), strict=True
    )
    with pytest.raises(MapError, match=r"17 floors .* limits are 16 floors .* heights="):
        load_mesh(tmp_path, *floors, markers=markers)
