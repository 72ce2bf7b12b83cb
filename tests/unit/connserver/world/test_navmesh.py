"""Maps from navigation meshes. tests/clients/test_godot_3d.py compares baked ones with Godot."""

from itertools import pairwise
from math import cos, dist, nan, sin
from random import Random

import pytest

from connserver.world.maps import MapError, MapWarning, Marker, TileMap
from tests.support.meshes import load_mesh, obj_text, quad

pytestmark = pytest.mark.filterwarnings("error", "ignore::ResourceWarning")

START = [Marker("start", (1, 0, 1))]
FLOOR = quad(0, 0, 10, 10)
SQUARE = """
vertices = PackedVector3Array(0, 0, 0, 8, 0, 0, 8, 0, 4, 0, 0, 4e0)
polygons = [PackedInt32Array(0, 1, 2), PackedInt32Array(0, 2, 3)]
"""
RESOURCE = '[gd_resource type="NavigationMesh" format=3]\n\n[resource]' + SQUARE
SCENE = f"""[gd_scene format=3]
[ext_resource type="NavigationMesh" path="res://levels/wing.tres" id="1"]
[sub_resource type="NavigationMesh" id="1"]{SQUARE}
[node name="Level" type="Node3D"]
transform = Transform3D(1, 0, 0, 0, 1, 0, 0, 0, 1, 100, 5, 0)
editor_description = "not a node: \\"
[node name=\\"Ghost\\" type=\\"NavigationLink3D\\"]"
[node name="Hall" type="NavigationRegion3D" parent="."]
navigation_mesh = SubResource("1")
[node name="Wing" type="NavigationRegion3D" parent="Hall"]
transform = Transform3D(0, 0, 1, 0, 1, 0, -1, 0, 0, 0, 0, 0)
navigation_mesh = ExtResource("1")
[node name="Muzzle" type="Marker3D" parent="Gun/Barrel"]
[node name="Start" type="Marker3D" parent="Hall/Wing"]
transform = Transform3D(1, 0, 0, 0, 1, 0, 0, 0, 1, 6, 0, 1)
metadata/type = &"start"
metadata/name = "Zoë's"
metadata/size = Vector2(2, 1)
metadata/hp = 50
metadata/tint = Color(1, 1, 1, 1)
"""

resolutions = pytest.mark.parametrize("resolution", [1, 2, 4])


def walked(tiles, start, goal):
    """The length of the path between two scene positions, or None."""
    route = tiles.find_path(*tiles.from_scene(*start), *tiles.from_scene(*goal))
    return route and sum(dist(*leg) for leg in pairwise(zip(route[::2], route[1::2], strict=True)))


def turned(points, angle):
    return [(x * cos(angle) - z * sin(angle), y, x * sin(angle) + z * cos(angle)) for x, y, z in points]


@resolutions
@pytest.mark.parametrize("angle", [0, 0.3, 0.785, 2])
def test_narrow_doors_stay_open_and_thin_walls_closed(tmp_path, resolution, angle):
    rooms = [FLOOR, quad(10.1, 0, 20, 10), quad(0, 10, 20, 14)]
    corridor = [quad(20, 5.02, 24, 5.1), quad(24, 0, 30, 10)]
    start, behind_wall, behind_door = turned([(8, 0, 2), (12, 0, 2), (27, 0, 5)], angle)
    polygons = [turned(polygon, angle) for polygon in rooms + corridor]
    tiles = load_mesh(tmp_path, *polygons, start=start, resolution=resolution)
    assert 14 < walked(tiles, start, behind_wall) < 22
    assert 15 < walked(tiles, behind_wall, behind_door) < 18


@resolutions
def test_tiles_follow_the_outline(tmp_path, resolution):
    tiles = load_mesh(tmp_path, [(0, 0, 0), (9.1, 0, 0), (0, 0, 9.1)], resolution=resolution)
    centers = [(index + 0.5) / resolution for index in range(10 * resolution)]
    assert all(tiles.is_free(x, y) == (x + y < 9.1) for x in centers for y in centers)


@resolutions
@pytest.mark.parametrize("face", [[], [quad(10, 0, 10.2, 4, 0, 4)]], ids=["gap", "steep face"])
def test_a_cliff_is_climbed_by_its_ramp(tmp_path, resolution, face):
    ramp = [quad(0, 10, 3, 15), quad(3, 12, 10.2, 15, 0, 4)]
    tiles = load_mesh(tmp_path, FLOOR, *ramp, *face, quad(10.2, 0, 20, 15, 4), resolution=resolution)
    assert walked(tiles, (8, 0, 1), (12, 4, 1)) > 28
    assert tiles.slide(8, 1, 1, 0, 8)[-2] < 11
    for x in (5, 5.1, 6.6):
        assert tiles.to_scene(x, 13.5) == pytest.approx((x, (x - 3) / 1.8, 13.5), abs=0.01)


def test_islands_are_dropped_unless_they_have_an_entrance(tmp_path):
    polygons = FLOOR, quad(0, 0, 10, 10, 3), quad(4, 4, 6, 6, 0.8), quad(10, 10, 14, 14)
    tiles = load_mesh(tmp_path, *polygons)
    assert tiles.to_scene(5, 5) == (5, 0, 5) and not tiles.is_free(12, 12)
    assert load_mesh(tmp_path, *polygons, start=(1, 3.5, 1)).to_scene(5, 5) == (5, 3, 5)
    tiles = load_mesh(tmp_path, *polygons, markers=[Marker("arrival", (12, 0, 12))])
    assert tiles.is_free(12, 12) and tiles.find_path(1, 1, 12, 12) is None


def test_floors_above_each_other_are_located_and_can_be_loaded_apart(tmp_path):
    house = FLOOR, quad(10, 0, 16, 2, 0, 3), quad(16, 0, 18, 8, 3), quad(9, 6, 16, 7, 3)
    with pytest.raises(MapError, match=r"level.obj: .* at \(x = 9.\d, z = 6.\d, y = 0.0 and 3.0\); load"):
        load_mesh(tmp_path, *house)
    upstairs = [Marker("start", (17, 3, 1))]
    lower, upper = (load_mesh(tmp_path, *house, markers=upstairs, heights=each) for each in ((-1, 2), (1, 4)))
    assert (lower.to_scene(9.5, 6.5)[1], upper.to_scene(9.5, 6.5)[1]) == (0, 3)
    assert lower.to_scene(13, 1) == pytest.approx(upper.to_scene(13, 1), abs=0.01)
    assert [each.center for each in upper.objects] == [(17, 1)]


def test_ground_that_the_tiles_cut_off_is_reported(tmp_path):
    with pytest.warns(MapWarning, match=r"the ground at \(x = 1\d.*y = 9.0\) is dropped"):
        tiles = load_mesh(tmp_path, FLOOR, quad(10, 0, 10.1, 10, 0, 9), quad(10.1, 0, 14, 10, 9))
    assert not tiles.is_free(12, 5)


def test_hills_and_holes_block_sight(tmp_path):
    hill = quad(0, 0, 5, 4, 0, 2), quad(5, 0, 10, 4, 2, 0)
    tiles = load_mesh(tmp_path, *hill)
    assert tiles.is_clear(0.5, 1, 9.5, 1) and not tiles.line_of_sight(0.5, 1, 9.5, 1)
    assert tiles.line_of_sight(0.5, 1, 6, 1) and tiles.line_of_sight(6, 1, 6, 1)
    assert load_mesh(tmp_path, *hill, eye_height=2).line_of_sight(0.5, 1, 9.5, 1)
    banks = FLOOR, quad(14, 0, 20, 10), quad(10, 8, 14, 10)
    tiles = load_mesh(tmp_path, *banks, markers=[Marker("river", (12, 0, 2), size=(6, 4), opaque=False)])
    assert [tiles.line_of_sight(8, z, 16, z) for z in (2, 6)] == [True, False]


@resolutions
def test_rounded_routes_stay_on_free_tiles(tmp_path, resolution):
    streets = [quad(0, n, 13, n + 1.3) for n in (0, 4, 8)] + [quad(n, 0, n + 1.3, 9) for n in (0, 5, 10)]
    tiles = load_mesh(tmp_path, *(turned(each, 0.2) for each in streets), resolution=resolution)
    random, point = Random(1), tiles.way_out(19, 3)
    for _ in range(150):
        goal = tiles.nearest_free(random.uniform(15, 28), random.uniform(0, 12))
        steered = tiles.slide(*point, random.randint(-1, 1), random.randint(-1, 1), 3)
        for route in (steered, tiles.find_path(*point, *goal)):
            assert route == [round(value, 2) for value in route]
            assert all(tiles.is_clear(*route[at : at + 4]) for at in range(0, len(route) - 2, 2))
        point = goal
    assert tiles.find_path(*point, nan, 1) is None


def test_an_export_of_unity(tmp_path):
    path = tmp_path / "Level.OBJ"
    text = "\ufeffv  -0 0 0\nv -8,5 0 0 # corner\n\tv \u22128,5 2E-07 4\nvn 0 1 0\ng a\nf 3/3/1 2//1 1\n"
    path.write_bytes((text + "v 0 0 0\nv -8.501 0 4\nv 0 0 4\nf -1 -2 -3").replace("\n", "\r\n").encode())
    markers = [Marker("start", (7, 0, 1))]
    assert TileMap.load(path, markers=markers, mirror_x=True).is_clear(8, 0.5, 0.5, 3.5)
    with pytest.raises(MapError, match=r"start point at \(7, 0, 1\).*mirror_x"):
        TileMap.load(path, markers=markers)


def test_a_scene_of_godot(tmp_path):
    (tmp_path / "wing.tres").write_text(RESOURCE)
    (path := tmp_path / "level.tscn").write_text(SCENE, "utf-8", newline="\r\n")
    tiles = TileMap.load(path)
    (start,) = tiles.objects
    assert (start.name, start.width, start.properties) == ("Zoë's", 2, {"hp": 50})
    assert tiles.to_scene(*start.center) == (101, 5, -6) and tiles.objects_at(*start.center) == [start]
    assert walked(tiles, (101, 5, -6), (107, 5, 3))
    assert tiles.describe()["scene"] == {"origin": [96, 4, -16], "resolution": 2}
    path.write_text(SCENE + '[node name="Jump" type="NavigationLink3D" parent="."]', "utf-8")
    with pytest.warns(MapWarning, match="the link 'Jump' is ignored"):
        TileMap.load(path)


PROBLEMS = {
    "no walkable polygons": ("a.tres", RESOURCE.replace(SQUARE, ""), {}),
    "contains a 'Theme'": ("a.tres", RESOURCE.replace("NavigationMesh", "Theme"), {}),
    "text format of Godot 4": ("a.res", "RSCC\0", {}),
    "save it again": ("a.tres", RESOURCE.replace("4e0", "x"), {}),
    "polygon 2 lacks a vertex": ("a.tres", RESOURCE.replace("2, 3)", "2, 4)"), {}),
    "wing.tres; copy that file": ("a.tscn", SCENE, {}),
    "'Hall' is inside an instanced scene": ("a.tscn", SCENE.replace('"."', '"House/Floor"'), {}),
    "line 2 is not valid": ("a.obj", "#\nv 1 2", {}),
    "a vertex is not within": ("a.obj", obj_text(quad(0, 0, 1, nan)), {}),
    "4000 × 4000 tiles": ("a.obj", obj_text(quad(0, 0, 2000, 2000)), {}),
    "cover too many tiles": ("a.obj", obj_text(*[quad(0, 0, 1000, 1000)] * 2), {}),
    "too many triangles per tile": ("a.obj", obj_text(*[FLOOR] * 200), {}),
    "more than 100000 triangles": ("a.obj", "f" + " 1" * 100_003, {}),
    "no start point": ("a.tres", RESOURCE, {"markers": []}),
    "`markers` must": ("a.tres", RESOURCE, {"markers": [(1, 0, 1)]}),
    "`resolution` must": ("a.tres", RESOURCE, {"resolution": 0.5}),
    "before `origin`": ("a.tres", RESOURCE, {"origin": (1, 0)}),
    "start point at": ("a.tres", RESOURCE, {"markers": [Marker("start", (1, 6, 1))], "heights": (5, 7)}),
    "omit `collision`": ("a.tres", RESOURCE, {"collision": "walls"}),
    "only a .tres": ("a.tmx", "", {}),
}


@pytest.mark.parametrize("problem", PROBLEMS)
def test_errors_name_the_file_and_the_problem(tmp_path, problem):
    name, text, options = PROBLEMS[problem]
    (tmp_path / name).write_text(text, "utf-8")
    with pytest.raises(MapError, match=f"{name}: .*{problem}"):
        TileMap.load(tmp_path / name, **{"markers": START, **options})
