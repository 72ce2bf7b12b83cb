"""Maps from navigation meshes. tests/clients/test_godot_3d.py compares baked ones with Godot."""

from itertools import pairwise
from math import dist, nan
from random import Random

import pytest

from connserver.world.maps import MapError, MapWarning, Marker, TileMap
from tests.support.meshes import load_mesh, obj_text, quad, turned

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


@resolutions
@pytest.mark.parametrize("angle", [0, 0.3, 0.785, 2])
def test_narrow_doors_stay_open_and_thin_walls_closed(tmp_path, resolution, angle):
    rooms = [FLOOR, quad(10.1, 0, 20, 10), quad(0, 10, 20, 14)]
    corridor = [quad(20, 5.02, 24, 5.1), quad(24, 0, 30, 10)]
    start, behind_wall, behind_door = turned([(8, 0, 2), (12, 0, 2), (27, 0, 5)], angle)
    polygons = [turned(polygon, angle) for polygon in rooms + corridor]
    tiles = load_mesh(tmp_path, *polygons, start=start, resolution=resolution)
    assert 14 < walked(tiles, start, behind_wall) < 22
    assert 15 < walked(tiles, behind_wall, behind_door) < 19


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
    polygons = FLOOR, quad(0, 0, 6, 6, 3), quad(4, 4, 6, 6, 0.8), quad(10, 10, 13, 13)
    tiles = load_mesh(tmp_path, *polygons)
    assert tiles.to_scene(5, 5) == (5, 0, 5) and not tiles.is_free(12, 12)
    with pytest.warns(MapWarning, match=r"y = 0.0\) is dropped, .* and 76% of the level is lost"):
        assert load_mesh(tmp_path, *polygons, start=(1, 3.5, 1)).to_scene(5, 5) == (5, 3, 5)
    tiles = load_mesh(tmp_path, *polygons, markers=[Marker("arrival", (12, 0, 12))])
    assert tiles.is_free(12, 12) and tiles.find_path(1, 1, 12, 12) is None


LOSSES = {
    r"at \(x = 3\d[^)]*\) is dropped, .* and 36% of the level is lost": [
        *(quad(12, z, 14, z + 2) for z in range(0, 15, 3)),
        quad(32, 0, 38, 6),
    ],
    r"\(x = 3.0, z = 2.0, y = 3.2\) .* it has a 'wolf' marker": [quad(0, 0, 5, 5, 3)],
    r"\(x = 10.1, .* a narrow gap separates it": [quad(10.2, 0, 13, 10)],
    "a slope that starts on the same polygon covers it": [[(4, 0, 0), (4, 0, 3), (10, 4, 2)]],
    "less than 1 unit of headroom": [
        quad(10, 0, 12, 2, 0, 0.8),
        quad(12, 0, 13, 9, 0.8),
        quad(5, 5, 12, 9, 0.8),
    ],
    "polygon 2 is concave": [[(14, 0, 0), (14, 0, 1), (11, 0, 1), (11, 0, 4), (10, 0, 4), (10, 0, 0)]],
}


@pytest.mark.parametrize("warning", LOSSES)
def test_ground_is_not_lost_or_invented_in_silence(tmp_path, warning):
    with pytest.warns(MapWarning, match=warning):
        load_mesh(tmp_path, FLOOR, *LOSSES[warning], markers=[Marker("wolf", (3, 3.2, 2))])


def test_floors_can_be_loaded_apart(tmp_path):
    house = FLOOR, quad(10, 0, 16, 2, 0, 3), quad(16, 0, 18, 8, 3), quad(9, 6, 16, 7, 3)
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


def test_concatenated_exports_lose_no_vertex(tmp_path):
    triangles = ["v 0 0 0\nv 8 0 0\nv 8 0 4\nf -1 -2 -3\n", "v 0 0 4\nv 0 0 0\nv 8 0 4\nf -1 -2 -3\n"]
    path = tmp_path / "level.obj"
    path.write_bytes(b"".join(text.encode("utf-8-sig") for text in triangles))
    assert TileMap.load(path, markers=START).is_clear(0.5, 3.5, 7.5, 0.5)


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


def region(name, x, more=""):
    """A node with the mesh of 8 × 4 units."""
    place = f"transform = Transform3D(1, 0, 0, 0, 1, 0, 0, 0, 1, {x}, 0, 0)"
    heading = f'[node name="{name}" type="NavigationRegion3D" parent="."]'
    return f'{heading}\n{place}\nnavigation_mesh = SubResource("1")\n{more}\n'


def load_scene(folder, *nodes, root="", head="", hall=region("Hall", 0)):  # noqa: B008
    text = f'[gd_scene format=3]\n{head}[sub_resource type="NavigationMesh" id="1"]{SQUARE}'
    text += f'[node name="Level" type="Node3D"]\n{root}\n{hall}{"".join(nodes)}'
    (folder / "level.tscn").write_text(text)
    return TileMap.load(folder / "level.tscn", markers=START)


@resolutions
@pytest.mark.parametrize("gap", [0.02, 0.24])
def test_regions_are_joined_within_the_edge_connection_margin(tmp_path, resolution, gap):
    load_scene(tmp_path, region("Wing", 8 + gap))
    assert TileMap.load(tmp_path / "level.tscn", markers=START, resolution=resolution).is_clear(1, 1, 15, 3)


def test_a_region_that_godot_would_not_join_is_reported(tmp_path):
    for wing in (region("Wing", 8.3), region("Wing", 8.1, "use_edge_connections = false")):
        with pytest.warns(
            MapWarning, match="the region 'Wing' is dropped, because no start point leads there"
        ):
            assert not load_scene(tmp_path, wing).is_free(12, 1)
    assert load_scene(tmp_path, region("Wing", 9), root="metadata/edge_connection_margin = 1.5").is_free(
        8.5, 1
    )


UNREAD = {
    "the instanced scene 'Wing' is not read": '[node name="Wing" parent="." instance=ExtResource("2")]',
    "the instanced scene 'Far' is": '[node name="Far" parent="." instance_placeholder="res://far.tscn"]',
    "the GridMap 'Grid' is not read": '[node name="Grid" type="GridMap" parent="."]\nbake_navigation = true',
    "the region 'New' is empty": '[node name="New" type="NavigationRegion3D" parent="."]',
    "the node 'Wing' is misplaced": region("Wing", 8, "position = Vector3(0, 0, 4)"),
    "no navigation layer in common": region("Wing", 8, "navigation_layers = 2"),
    "the links '0', '1', '2', '3', '4' and 25 more are ignored": "".join(
        f'[node name="{number}" type="NavigationLink3D" parent="."]\n' for number in range(30)
    ),
}


@pytest.mark.parametrize("warning", UNREAD)
def test_what_a_scene_has_besides_is_reported(tmp_path, warning):
    with pytest.warns(MapWarning, match=warning):
        load_scene(tmp_path, UNREAD[warning])


def test_an_error_names_the_instance_that_may_have_the_ground(tmp_path):
    with pytest.raises(MapError, match=r"no walkable polygons.*instanced scene 'Wing'.*Godot addon"):
        load_scene(tmp_path, hall='[node name="Wing" parent="." instance=ExtResource("2")]')


@pytest.mark.parametrize("second", ['path="res://b/nav.tres"', 'path="res://a/nav.tres" uid="uid://other"'])
def test_meshes_with_the_same_file_name_are_not_confused(tmp_path, second):
    (tmp_path / "nav.tres").write_text(RESOURCE.replace("format=3", 'format=3 uid="uid://a"'))
    head = f'[ext_resource path="res://a/nav.tres" id="A"]\n[ext_resource {second} id="B"]\n'
    nodes = (
        region(name, x).replace('SubResource("1', f'ExtResource("{name}') for name, x in (("A", 8), ("B", 16))
    )
    with pytest.warns(MapWarning, match="the region 'B' is read from a nav.tres that may be another one"):
        load_scene(tmp_path, *nodes, head=head)


@pytest.mark.parametrize(
    ("folder", "is_read"),
    [
        ("cave", True),
        ("levels/cave", True),
        ("other", False),
        ("cave/../cave/deep/..", False),
        ("x" * 300, False),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_mesh_is_read_from_its_folder(tmp_path, folder, is_read):
    (tmp_path / "cave/deep").mkdir(parents=True)
    (tmp_path / "nav.tres").write_text(RESOURCE)
    (tmp_path / "cave/nav.tres").write_text(RESOURCE.replace("8", "3"))
    head = f'[ext_resource path="res://{folder}/nav.tres" id="1"]\n'
    tiles = load_scene(tmp_path, region("A", 8).replace("SubResource", "ExtResource"), head=head)
    assert tiles.is_free(10, 1) and tiles.is_free(15, 1) != is_read


def test_only_spatial_nodes_pass_their_transform_on(tmp_path):
    folder = '[node name="Sky" type="WorldEnvironment" parent="Hall"]\n'
    tiles = load_scene(
        tmp_path, folder, region("Wing", 0).replace('"."', '"Hall/Sky"'), hall=region("Hall", 8)
    )
    assert tiles.is_clear(1, 1, 15, 1)


SAVED_AS = {
    "UTF-8 with a byte order mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16 without a byte order mark": lambda text: text.encode("utf-16-le"),
    "a code page": lambda text: f"{text}\n; Gelände\n".encode("cp1252"),
    "old line ends": lambda text: text.replace("\n", "\r").encode(),
    "indented, with trailing spaces": lambda text: text.replace("\n", " \t\n  ").encode(),
    "no spaces around =": lambda text: text.replace(" = ", "=").encode(),
    "capitalized": lambda text: text.replace("false", "False").encode(),
    "wrapped": lambda text: text.replace("), ", "),\n").replace(" -3 ", " \\\n-3 ").encode(),
}


@pytest.mark.parametrize("form", SAVED_AS)
@pytest.mark.parametrize("name", ["level.tscn", "LEVEL.TRES", "scene.obj", "mesh.obj"])
def test_the_map_is_the_same_however_a_file_is_named_or_saved(tmp_path, form, name):
    expected = load_scene(tmp_path, region("Wing", 8), region("Off", 16, "enabled = false")).describe()
    text = obj_text(quad(0, 0, 16, 4)) if name == "mesh.obj" else (tmp_path / "level.tscn").read_text()
    (tmp_path / name).write_bytes(SAVED_AS[form](text))
    assert TileMap.load(tmp_path / name, markers=START).describe() == expected


PROBLEMS = {
    "polygons are incomplete": ("a.tres", RESOURCE.partition(" 2, 3)")[0], {}),
    "no walkable polygons": ("a.tres", RESOURCE.replace(SQUARE, ""), {}),
    "contains a 'Theme'": ("a.tres", RESOURCE.replace("NavigationMesh", "Theme"), {}),
    "text format of Godot 4": ("a.res", "RSCC\0", {}),
    "save it again": ("a.tres", RESOURCE.replace("4e0", "x"), {}),
    "polygon 2 lacks a vertex": ("a.tres", RESOURCE.replace("2, 3)", "2, 4)"), {}),
    "wing.tres; export .* or copy that file": ("a.tscn", SCENE, {}),
    "wing.res; export .* addon$": ("a.tscn", SCENE.replace("wing.tres", "wing.res"), {}),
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
