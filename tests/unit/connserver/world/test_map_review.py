"""A map on the server is the one that its author drew, or the author is told."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from connserver.cluster.feature_levels import OLDEST
from connserver.errors import PluginLoadError
from connserver.world.maps import MapError, TileMap
from connserver.world.places import checked_place, destination, first_start
from partition.declared.plugin_table import PluginTable
from partition.loading.assembly import assemble
from partition.loading.loader import load_plugin
from tests.support.plugin_folders import plugin_folder

CODE = """
from pathlib import Path
from connserver import *
from connserver.world import *
world = World(plugin, "land", TileMap.load(Path(__file__).with_name("land.tmx"), {options}))
@world.avatar("hero")
class Hero(Avatar):
    def on_enter_area(self, ctx: Context, area: MapObject) -> None:
        assert area.type == "trap" or area.type in ("portal", "lava", "Pit", "pit", "exit")
        assert area.name == "exit" or "moat" in self.tiles.layers
        assert [each for each in self.tiles.objects if each.type == "warp"]
        match area.name:
            case "south":
                ctx.log.info("wolf")

            case "north": ...
@world.entity("wolf")
class Wolf(Entity):
    hp: int = nearby(10)
"""
TILESET = """<tileset firstgid="1" tilewidth="10" tileheight="10">
  <tile id="1"><objectgroup><object width="10" height="10"/></objectgroup></tile>
  <tile id="2" type="rock"><properties><property name="ge_collide" value="true"/></properties></tile>
</tileset>"""


def tiles(name: str, *columns: int, gid: int = 1) -> str:
    """A layer with tiles in the top row."""
    data = ",".join(str(gid * (cell in columns)) for cell in range(30))
    return f'<layer name="{name}"><data encoding="csv">{data}</data></layer>'


def box(attributes: str = "", x: float = 0, y: float = 0, w: float = 1, h: float = 1, **values: int) -> str:
    listed = "".join(f'<property name="{key}" type="int" value="{value}"/>' for key, value in values.items())
    bounds = f'x="{x * 10}" y="{y * 10}" width="{w * 10}" height="{h * 10}"'
    return f"<object {attributes} {bounds}><properties>{listed}</properties></object>"


def objects(name: str, *boxes: str) -> str:
    return f'<objectgroup name="{name}">{"".join(boxes)}</objectgroup>'


BARREL = tiles("props", 5, gid=2)


def write(folder: Path, body: str) -> Path:
    size = 'width="6" height="5" tilewidth="10" tileheight="10"'
    (folder / "land.tmx").write_text(f'<map orientation="orthogonal" {size}>{TILESET}{body}</map>')
    return folder / "land.tmx"


def build(tmp_path: Path, body: str, options: str = "", **arguments: object) -> PluginTable:
    folder = tmp_path / str(len(list(tmp_path.iterdir())))
    plugin_folder(folder, "game", CODE.format(options=options))
    write(folder, body)
    return assemble([load_plugin(folder)], **arguments)  # type: ignore[arg-type]


def picture(tiles: TileMap, rows: int = 1) -> str:
    return " ".join("".join("#."[tiles.is_free(x, y)] for x in range(6)) for y in range(rows))


def land(table: PluginTable) -> TileMap:
    return table.worlds["land"].declared.maps["main"]


DECORATION = ["flowers_nonblocking", "no_walls", "wallpaper", "No Collision", "wall_decor", "SolidBackground"]
LOST_WALLS = {
    "layer": tiles("rocks_blocking", 0) + "".join(tiles(name, 1) for name in DECORATION),
    "group": f'<group name="Obstacles">{objects("a", box())}</group>',
    "tile property": tiles("ground", 0, gid=3) + tiles("grass", 1),
    "object name": objects("Obstacles", box('name="wall"'), box('name="zombie"', x=1)),
    "object property": objects("things", box(isSolid=1), box(x=1, isSolid=0, collisionGroup=2)),
    "shapes": objects("a", box('type="Scenery" gid="2"', y=1), box('type="Scenery" gid="1"', x=1, y=1)),
}


@pytest.mark.parametrize("case", LOST_WALLS)
def test_the_advice_for_a_lost_wall_makes_just_that_solid(tmp_path: Path, case: str) -> None:
    body = BARREL + LOST_WALLS[case]
    with pytest.raises(PluginLoadError, match="map main: players would walk through") as refusal:
        build(tmp_path, body)
    (advice,) = re.findall(r"solid=(\{.*\})", str(refusal.value))
    assert picture(land(build(tmp_path, body, f"solid={advice}"))) == "#....#"
    meant = dict.fromkeys(ast.literal_eval(advice), False)
    assert picture(land(build(tmp_path, body, f"solid={meant}"))) == ".....#"
    assert picture(land(build(tmp_path, body, running=["game"]))) == ".....#"


def test_advice_keeps_what_was_already_stated(tmp_path: Path) -> None:
    with pytest.raises(PluginLoadError, match=r"solid=\{'Trees': True, 'colliders': True\}"):
        build(tmp_path, tiles("Trees", 0) + tiles("colliders", 1), 'solid={"Trees": True}')


DOOR = box('id="7" type="Door"')
REFUSED = {
    "nothing is solid.*it has borders": (objects("borders", box()), "solid={}"),
    "'Wall' may block or be just a picture": (BARREL + tiles("Wall", 0), 'solid={"wall": False}'),
    "'walls' may block": (tiles("walls", 0, 1) + tiles("collision", 0), 'solid={"walls": True}'),
    r"nobody can enter object 7 \(Door\)": (tiles("walls", 0) + objects("a", DOOR), None),
    r"nobody can enter object 0 \(exits\)": (BARREL + objects("exits", box(x=6)), None),
    "middle, not at 'Spawn Point'": (BARREL + objects("a", box('name="Spawn Point"')), None),
    "middle, not at 'Hero'": (BARREL + objects("a", box('type="Hero"')), None),
    "middle, not at 'start'": (BARREL + tiles("start", 0), None),
    "start point 0 is deep inside a wall or outside": (BARREL + objects("a", box('type="start"', 50)), None),
    "properties that differ only in letter case": (BARREL + objects("a", box(hp=1, HP=2)), None),
    "`type` with 'trap', but object 0 has 'Trap'": (BARREL + objects("a", box('type="Trap"')), None),
    "`type` with 'lava', but object 0 has ''": (BARREL + objects("a", box('name="lava"')), None),
    "`name` with 'north', but object 0 has 'North'": (BARREL + objects("a", box('name="North"')), None),
    "draw it as a rectangle": (BARREL + objects("a", box('type="portal"', w=0, h=0)), None),
    "erase the wall there": (tiles("walls", 0) + objects("a", box('type="door"', solid=0)), None),
    "sizes of its images": (
        '<tileset firstgid="9"><tile id="0"><image source="a"/><objectgroup/></tile></tileset>',
        None,
    ),
}


@pytest.mark.parametrize("message", REFUSED)
def test_an_evident_loss_is_refused_unless_it_is_meant_or_stored(tmp_path: Path, message: str) -> None:
    body, meant = REFUSED[message]
    with pytest.raises(PluginLoadError, match=message):
        build(tmp_path, body)
    build(tmp_path, body, running=["game"])
    if meant:
        build(tmp_path, body, meant)
        build(tmp_path, body, "collision=[]")


@pytest.mark.parametrize(
    "body",
    [
        tiles("stone walls", 0) + tiles("collision", 0),
        tiles("walls", 0) + objects("a", box('type="door"', solid=1), box('type="torch"')),
        BARREL + objects("a", box('type="Wolf" gid="2"', y=1), box('name="enemy spawn"')),
        BARREL + objects("a", box('type="Pit"'), box('name="exit"'), box('type="warp"', w=0, h=0)),
    ],
)
def test_what_is_not_lost_loads(tmp_path: Path, body: str) -> None:
    build(tmp_path, body)


@pytest.mark.parametrize(
    ("wall", "expected"),
    [
        (objects("walls", box(x=1, w=3, h=2.6)), ".###.. .###.. .#.#.."),
        (objects("walls", box(x=1, w=3, h=3)), ".###.. .###.. .###.."),
        (objects("walls", box(y=2.4, w=6, h=0.2)), "...... ...... ######"),
        (objects("a") + tiles("walls", 1, 2, 3, 7, 8, 9, 13, 14, 15), ".###.. .###.. .###.."),
    ],
    ids=["rounded over the door", "drawn over it", "a fence stays closed", "painted over it"],
)
def test_rounding_does_not_bury_a_door(tmp_path: Path, wall: str, expected: str) -> None:
    door = objects("a", box('type="door"', x=2, y=2.7, h=0.25))
    assert picture(TileMap.load(write(tmp_path, wall + door)), 3) == expected


SPELLINGS = objects(
    "a", box('type="Wolf"', HP=50), box('name="WOLF"', x=1), box('name="wolf" type="sign"', 2)
) + objects("b", box('type="Start" name="Well"', y=3))


def test_letter_case_does_not_matter_and_a_name_stands_in_for_a_class(tmp_path: Path) -> None:
    table = build(tmp_path, BARREL + SPELLINGS)
    points = table.worlds["land"].spawn_points["main"]
    assert [(point.name, point.fields) for point in points] == [("wolf@0,0", {"hp": 50}), ("wolf@1,0", {})]
    tiles = land(table)
    assert first_start(tiles) == (0.5, 3.5)
    properties = tiles.objects[0].properties
    assert (properties["hp"], properties.get("Hp"), "hP" in properties) == (50, 50, True)
    assert tiles.tile("PROPS", 5, 0) == 2
    assert checked_place(table.worlds["land"].declared, "Main", "") == "main"
    with pytest.raises(ValueError, match="'WOLF' and 'wolf' differ only in letter case"):
        destination(tiles, "Wolf")


def test_a_stored_map_does_not_change_its_meaning_unnoticed(tmp_path: Path) -> None:
    stored = {"running": ["game"], "levels": {"game": OLDEST}}
    with pytest.raises(PluginLoadError, match=r"(?s)'Wolf' now marks.*'HP' now sets.*'Start' now marks"):
        build(tmp_path, SPELLINGS, **stored)
    with pytest.raises(PluginLoadError, match="the option `solid` is new"):
        build(tmp_path, BARREL, "solid={}", **stored)
    build(tmp_path, objects("Obstacles", box('type="wolf"', hp=1), box()), **stored)


def test_the_summary(tmp_path: Path) -> None:
    things = objects("things", box('type="trap"', 3, 3, bait=1), box('type="torch"', 5))
    things += objects("water", box('type="Moat"', y=4))
    unused = objects("notes", *(box(f'name="n{number:02}"', y=4) for number in range(30)))
    table = build(tmp_path, tiles("ground", 0) + BARREL + tiles("walls", 4, 5) + SPELLINGS + things + unused)
    assert table.map_summaries[0].splitlines() == [
        "world land, map main: 6 × 5, 2 solid tiles, start points: 1",
        "  solid tiles by layer: props 1, walls 2",
        "  walkable layers: ground",
        "  spawn points: wolf 2",
        "  unreachable areas: torch",
        "  unused layers: notes",
        f"  unused classes and names: Moat, {', '.join(f'n{number:02}' for number in range(19))} and 13 more",
        "  unused tile classes: rock",
        "  unused properties: bait, ge_collide",
    ]


@pytest.mark.parametrize(
    "options",
    [
        {"solid": ["props"]},
        {"solid": {"props": 1}},
        {"solid": {"prosp": True}},
        {"solid": {"props": True, "Props": False}},
        {"solid": {}, "collision": []},
    ],
)
def test_a_wrong_option_is_refused(tmp_path: Path, options: dict[str, object]) -> None:
    with pytest.raises(MapError, match="solid"):
        TileMap.load(write(tmp_path, BARREL), **options)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.ldtk", b'{"jsonVersion": "1.5.3", "levels": []}'),
        ("a.json", b'{"ogmoVersion": "3.4.0", "layers": []}'),
        ("a.glb", b"glTF\x02\0\0\0\xff"),
        ("a.lua", b"return {}"),
        ("a.dae", b"<COLLADA/>"),
    ],
)
def test_another_format_is_named_as_such(tmp_path: Path, name: str, content: bytes) -> None:
    (tmp_path / name).write_bytes(content)
    with pytest.raises(MapError, match=r"use a Tiled map \(.tmx.*\) or a navigation mesh"):
        TileMap.load(tmp_path / name)
