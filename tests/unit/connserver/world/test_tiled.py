"""Loading maps of the Tiled editor."""

from __future__ import annotations

import base64
import gzip
import json
import struct
import tracemalloc
import zlib
from pathlib import Path

import pytest

from connserver.world.maps import MapError, TileMap
from connserver.world.maps.chunks import CHUNK_AREA
from connserver.world.maps.tiled.tile_data import zstd

FLIPPED = 0xF000_0000
GIDS = [1, 0, 2 | FLIPPED, 0, 0, 1]
COMPRESSORS = {"": bytes, "gzip": gzip.compress, "zlib": zlib.compress, "zstd": zstd.compress}
TILESET = """<tileset name="land" tilewidth="16" tileheight="8" spacing="1" margin="1" {}>
  <image source="land.png" width="69" height="19"/>
  <tile id="1" class="tree">
    <properties><property name="wood" type="int" value="3"/></properties>
    <objectgroup><object x="1" y="1" width="4" height="4"/></objectgroup>
  </tile>
  <tile id="2"><properties>
    <property name="collides" type="bool" value="true"/><property name="opaque" value="false"/>
  </properties></tile>
  <tile id="3"><properties><property name="solid" type="bool" value="false"/></properties></tile>
  <tile id="4"><properties><property name="opaque" type="bool" value="true"/></properties></tile>
</tileset>"""
EMBEDDED = TILESET.format('firstgid="1"')


def tmx(body: str, width: int = 3, height: int = 2, **attributes: object) -> str:
    attributes = {"orientation": "orthogonal", "tilewidth": 16, "tileheight": 8, **attributes}
    text = " ".join(f'{name}="{value}"' for name, value in attributes.items())
    return f'<map width="{width}" height="{height}" {text}>{body}</map>'


def layer(name: str, csv: str, attributes: str = "", properties: str = "") -> str:
    return f'<layer name="{name}" {attributes}>{properties}<data encoding="csv">\n{csv}\n</data></layer>'


def tmj(*layers: dict[str, object], **fields: object) -> str:
    header = {"orientation": "orthogonal", "tilewidth": 16, "tileheight": 8, "width": 3, "height": 2}
    return json.dumps({**header, "layers": layers, **fields})


def packed(data: bytes, compression: str) -> str:
    text = base64.b64encode(data).decode()
    return (
        f'<layer name="walls"><data encoding="base64" compression="{compression}">\n {text}\n</data></layer>'
    )


def load(folder: Path, text: str, collision: str | list[str] | None = None) -> TileMap:
    (folder / "realm.tmx").write_text(text, encoding="utf-8")
    return TileMap.load(folder / "realm.tmx", collision=collision)


def picture(tiles: TileMap) -> str:
    """Draw walls as #, water as ~, hedges as % and the rest as dots, with spaces between rows."""
    return " ".join(
        "".join("#~%."[2 * tiles.is_free(x, y) + tiles.line_of_sight(x, y, x, y)] for x in range(tiles.width))
        for y in range(tiles.height)
    )


def every_format() -> list[str]:
    walls = {"type": "tilelayer", "name": "walls"}
    elements = "".join(f'<tile gid="{gid}"/>' if gid else "<tile/>" for gid in GIDS)
    texts = [
        tmx(layer("walls", ",\n".join(map(str, GIDS)))),
        '<?xml version="1.0"?><!DOCTYPE map SYSTEM "map.dtd">'
        + tmx(f'<layer name="walls"><data>{elements}</data></layer>'),
        tmj({**walls, "data": GIDS}),
    ]
    for name, compress in COMPRESSORS.items():
        data = compress(struct.pack("<6I", *GIDS))
        text = base64.b64encode(data).decode()
        texts += [
            tmx(packed(data, name)),
            tmj({**walls, "encoding": "base64", "compression": name, "data": text}),
        ]
    return texts


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize(
    "text",
    [
        '<?xml version="1.0" encoding="UTF-8"?>\n' + tmx(layer("Wände", "1,0,1,\n0,0,1")),
        '<?xml version="1.0" encoding="UTF-16"?>\n' + tmx(layer("Wände", "1,0,1,\n0,0,1")),
        tmj({"type": "tilelayer", "name": "Wände", "data": GIDS}),
    ],
    ids=["XML", "XML that declares UTF-16", "JSON"],
)
def test_a_map_may_be_saved_as_windows_tools_do(tmp_path: Path, text: str, encoding: str) -> None:
    path = tmp_path / "realm.tmx"
    path.write_text(text, encoding, newline="\r\n")
    assert picture(TileMap.load(path, collision="Wände")) == "#.# ..#"


def test_a_map_in_a_code_page_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "realm.tmx"
    path.write_text(tmx(layer("Wände", "1,0,1,0,0,1")), "cp1252")
    with pytest.raises(MapError, match=r"realm.tmx: .*'utf-8' codec can't decode.*save it again"):
        TileMap.load(path)


def test_every_format_gives_the_same_map(tmp_path: Path) -> None:
    for text in every_format():
        tiles = load(tmp_path, text)
        assert (picture(tiles), tiles.tile_size) == ("#.# ..#", (16, 8)), text
        assert tiles.chunk(0, 0)["layers"] == [[1, 1, 0, 1, 2 | FLIPPED, 1, 0, 31, 1, 1, 0, 989]], text


@pytest.mark.parametrize(
    ("name", "setting", "collision", "expected"),
    [
        ("ground", None, None, ".#~ .%."),
        ("Collision", None, None, "##~ .#."),
        ("cliffs", ("solid", "true"), None, "##~ .#."),
        ("walls", ("solid", "false"), None, "... ..."),
        ("walls", ("opaque", "false"), None, "~~~ .#."),
        ("cliffs", None, "Cliffs", "##~ ##."),
        ("walls", None, [], "... ..."),
    ],
)
def test_what_is_solid(
    tmp_path: Path, name: str, setting: tuple[str, str] | None, collision: str | None, expected: str
) -> None:
    properties = '<properties><property name="{}" type="bool" value="{}"/></properties>'
    body = layer(name, f"1,{2 | FLIPPED},3,4,5,0", properties=properties.format(*setting) if setting else "")
    assert picture(load(tmp_path, tmx(EMBEDDED + body), collision)) == expected


def test_groups_pass_on_offset_visibility_and_collision(tmp_path: Path) -> None:
    inner = layer("rocks", "1,0,1,0,0,0") + '<objectgroup offsety="4"><object x="16" y="8"/></objectgroup>'
    body = f'<group name="walls" visible="0" offsetx="16"><group>{inner}</group></group>'
    tiles = load(tmp_path, tmx(layer("ground", "1,1,1,1,1,1") + body + "<imagelayer/>"))
    assert picture(tiles) == ".#. ..."
    assert tiles.describe()["layers"] == ["ground"]
    assert tiles.objects[0].center == (2, 1.5)


def test_an_infinite_map_is_shifted_and_ignores_its_declared_size(tmp_path: Path) -> None:
    chunks = "".join(
        f'<chunk x="{x}" y="{y}" width="2" height="1">{csv}</chunk>'
        for x, y, csv in ((-2, -1, "1,0"), (2, 1, "0,1"))
    )
    body = f'<layer name="walls"><data encoding="csv">{chunks}</data></layer>' + layer("unpainted", "")
    tiles = load(tmp_path, tmx(body + '<objectgroup><object x="-16" y="0"/></objectgroup>', 1, 1, infinite=1))
    assert picture(tiles) == "#..... ...... .....#"
    assert (tiles.origin, tiles.objects[0].center) == ((-2, -1), (1, 1))


@pytest.mark.parametrize(
    ("element", "shape", "box", "inside", "outside"),
    [
        ('width="32" height="8">', "rectangle", (2, 4, 2, 1), (2, 4), (4, 4)),
        ('width="32" height="16" rotation="90">', "rectangle", (1, 4, 1, 4), (1.5, 7), (2.5, 4.5)),
        ('width="32" height="16"><ellipse/>', "ellipse", (2, 4, 2, 2), (3, 5), (2.1, 4.1)),
        ('width="32" height="16"><capsule/>', "polygon", (2, 4, 2, 2), (2.6, 4.1), (2.05, 4.1)),
        ('width="16" height="16" rotation="45">', "polygon", (1.29, 4, 1.41, 2.83), (2, 5), (1.4, 4.1)),
        ('><polygon points="0,0 -16,8 16,8"/>', "polygon", (1, 4, 2, 1), (2, 4.5), (1.1, 4.1)),
        ('><polyline points="0,0 -16,8 16,8"/>', "polyline", (1, 4, 2, 1), None, (2, 4.5)),
        ("><point/>", "point", (2, 4, 0, 0), None, (2, 4)),
        (f'gid="{2 | FLIPPED}">', "rectangle", (2, 3, 1, 1), (2.5, 3.5), (2.5, 4.5)),
        ('gid="2" width="16" height="16" rotation="180">', "rectangle", (1, 4, 1, 2), (1.5, 5), (2.5, 3.5)),
    ],
)
def test_shapes(
    tmp_path: Path, element: str, shape: str, box: tuple, inside: tuple | None, outside: tuple
) -> None:
    tiles = load(
        tmp_path, tmx(f'{EMBEDDED}<objectgroup><object x="32" y="32" {element}</object></objectgroup>', 9, 9)
    )
    [item] = tiles.objects
    assert item.shape == shape
    assert (item.x, item.y, item.width, item.height) == pytest.approx(box, abs=0.01)
    assert inside is None or tiles.objects_at(*inside) == [item]
    assert not tiles.objects_at(*outside)


@pytest.mark.parametrize(
    ("element", "expected"),
    [
        ('x="14" y="1" width="36" height="8">', ".##. .... ...."),
        ('x="-99" y="9" width="131" height="1">', ".... ##.. ...."),
        ('x="-99" y="-99" width="20" height="20">', ".... .... ...."),
        ('x="0" y="0"><polygon points="0,0 48,0 0,24"/>', "###. ##.. #..."),
        ('x="16" y="0" width="48" height="24"><ellipse/>', ".### .### .###"),
        ('x="8" y="4"><polyline points="0,0 32,0 32,16"/>', "###. ..#. ..#."),
        ('x="16" y="0"><polyline points="0,0 0,24"/>', ".#.. .#.. .#.."),
        ('x="0" y="0"><polyline points="0,0 64,0 64,24 0,24 0,0"/>', ".... .... ...."),
        ('x="0" y="0"><polyline points="0,0 0,8 32,8"/>', ".... ##.. ...."),
        ('x="16" y="0"><polyline points="0,16 0,0"/>', ".#.. .#.. ...."),
        ('x="0" y="0"><polyline points="0,16 32,16 32,0"/>', "..#. ..#. ###."),
    ],
)
def test_solid_objects(tmp_path: Path, element: str, expected: str) -> None:
    body = f'<objectgroup name="Collisions"><object {element}</object></objectgroup>'
    assert picture(load(tmp_path, tmx(body, 4, 3))) == expected


def test_templates_and_external_tilesets(tmp_path: Path) -> None:
    (tmp_path / "sets").mkdir()
    (tmp_path / "sets" / "land.tsx").write_text(TILESET.format('objectalignment="center"'))
    (tmp_path / "sets" / "oak.tx").write_text(
        '<template><tileset firstgid="1" source="land.tsx"/>'
        '<object name="oak" gid="2" width="32" height="16">'
        '<properties><property name="age" type="int" value="1"/>'
        '<property name="sick" type="bool" value="false"/>'
        "</properties></object></template>"
    )
    oak = {"id": 7, "template": "sets/oak.tx", "x": 16, "y": 8, "properties": [{"name": "age", "value": 90}]}
    text = tmj(
        {"type": "objectgroup", "name": "plants", "objects": [oak]},
        tilesets=[{"firstgid": 100, "source": "sets\\land.tsx"}],
    )
    tiles = load(tmp_path, text)
    [item] = tiles.objects
    assert (item.id, item.name, item.type, item.layer, item.center) == (7, "oak", "tree", "plants", (1, 1))
    assert item.properties == {"wood": 3, "age": 90, "sick": False}
    sizes = {"columns": 4, "tile_size": [16, 8], "margin": 1, "spacing": 1}
    assert tiles.describe()["tilesets"] == [
        {"name": "land", "first_id": 100, "image": "sets/land.png", **sizes}
    ]


def test_properties_keep_their_types(tmp_path: Path) -> None:
    body = """<properties>
      <property name="code" value="007"/><property name="speed" type="float" value="1.5"/>
      <property name="sign">Café\nclosed</property>
      <property name="loot" type="class"><properties><property name="gold" type="int" value="5"/></properties>
      </property>
      <property name="waves" type="list"><item type="int" value="2"/></property>
    </properties>"""
    expected = {"code": "007", "speed": 1.5, "sign": "Café\nclosed", "loot.gold": 5, "waves.0": 2}
    assert load(tmp_path, tmx(body)).properties == expected


INVALID = {
    "only orthogonal maps": tmx("", orientation="isometric"),
    "each side must have 1 to 4096": tmx("", 10**9, 10**9),
    "tiles in all layers": tmx(layer("a", "") * 5, 4096, 4096),
    "257 layers": tmx("<group/>" * 257),
    "3 × 2 tiles are declared, but 2 are stored": tmx(layer("a", "1,2")),
    "other than tile IDs": tmx(layer("a", "1,1,1,1,1,-1")),
    "more than 32 bits": tmx(layer("a", "1,1,1,1,1,4294967296")),
    "layer 'a' are invalid": tmx(layer("a", "1,1,1,,1,1")),
    "unknown compression 'lzma'": tmx(packed(b"data", "lzma")),
    "truncated": tmx(packed(zlib.compress(bytes(24))[:-2], "zlib")),
    "layer 'walls' are invalid": tmx(packed(b"not compressed", "zstd")),
    "tileset gone.tsx: there is no such file": tmx('<tileset firstgid="1" source="gone.tsx"/>'),
    "a 'map' instead of a template": tmx('<objectgroup><object template="realm.tmx"/></objectgroup>'),
    "a 'tileset' instead of a map": TILESET.format(""),
    "declares XML entities": '<!DOCTYPE map [<!ENTITY a "aaaa">]>' + tmx("&a;"),
    "no element found: line 1": tmx("")[:-6],
    "recursion": tmx("<group>" * 5000 + "</group>" * 5000),
    "tilewidth": tmx("", tilewidth=0),
    r"objects\[0\].x": tmx('<objectgroup><object x="nan"/></objectgroup>'),
    "not a valid Tiled map": "",
}


@pytest.mark.parametrize("problem", INVALID)
def test_errors_name_the_file_the_problem_and_a_remedy(tmp_path: Path, problem: str) -> None:
    with pytest.raises(MapError, match=f"realm.tmx: .*{problem}.*; [a-z]"):
        load(tmp_path, INVALID[problem])


def test_a_misspelled_collision_layer_is_refused(tmp_path: Path) -> None:
    with pytest.raises(MapError, match=r"'rock', which does not exist; choose from \['rocks'\]"):
        load(tmp_path, tmx(layer("rocks", "0,0,0,0,0,0")), "rock")


@pytest.mark.parametrize("compression", ["zlib", "zstd"])
def test_decompression_stops_at_the_size_of_the_layer(tmp_path: Path, compression: str) -> None:
    text = tmx(packed(COMPRESSORS[compression](bytes(8 << 20)), compression))
    load(tmp_path, tmx(""))  # so that imports are not measured
    tracemalloc.start()
    try:
        with pytest.raises(MapError, match="larger than the layer"):
            load(tmp_path, text)
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


TRUNK = '<tile id="0"><objectgroup><object x="32" y="8" width="16" height="8"/></objectgroup></tile>'
TREE = f'tilewidth="48" tileheight="16">{TRUNK}'
ROCK = 'tilewidth="16" tileheight="8"><tileoffset x="16" y="-8"/>'


def painted(name: str, flags: int = 0, attributes: str = "") -> str:
    return layer(name, f"0,0,0,0, 0,0,0,0, {1 | flags << 29},0,0,0", attributes)


def placed(name: str, attributes: str = "") -> str:
    return f'<objectgroup name="{name}"><object gid="1" x="0" y="24" {attributes}/></objectgroup>'


@pytest.mark.parametrize(
    ("tileset", "body", "expected"),
    [
        (TREE, painted("trees"), ".... .... ..#."),
        (TREE, painted("trees", 0b100), ".... .... #..."),
        (TREE, painted("trees", 0b010), ".... ..#. ...."),
        (TREE, painted("trees", 0b001), ".... #... #..."),
        (f'tilerendersize="grid" {TREE}', painted("trees"), ".... .... #..."),
        (
            ">" + TRUNK.replace("<obj", '<image width="48" height="24"/><obj', 1),
            painted("a"),
            ".... ..#. ....",
        ),
        ('tilewidth="32" tileheight="80">', painted("walls"), "##.. ##.. ##.."),
        (ROCK, painted("walls"), ".... .#.. ...."),
        (ROCK.replace('x="16"', 'x="-16"'), painted("walls"), ".... .... ...."),
        (ROCK.replace('x="16"', 'x="6"'), painted("walls", 0, 'offsetx="6"'), ".... .#.. ...."),
        (f'{ROCK}</tileset><tileset firstgid="2">', layer("walls", "0," * 8 + "1,2,0,0"), ".... .#.. .#.."),
        (ROCK, placed("walls"), ".... .#.. ...."),
        (ROCK, placed("walls", 'width="32" height="8"'), ".... ..## ...."),
        (TREE, placed("trees"), ".... .... ..#."),
        (TREE, placed("trees", 'class="ent"'), ".... .... ...."),
    ],
)
def test_tiles_are_solid_where_they_are_drawn(tmp_path: Path, tileset: str, body: str, expected: str) -> None:
    assert picture(load(tmp_path, tmx(f"<tileset {tileset}</tileset>{body}", 4, 3))) == expected


def test_a_drawing_offset_does_not_move_a_spawn_point(tmp_path: Path) -> None:
    assert load(tmp_path, tmx(f"<tileset {ROCK}</tileset>{placed('a')}")).objects[0].center == (0.5, 2.5)


def test_json_before_tiled_1_2(tmp_path: Path) -> None:
    tileset = {
        "tileproperties": {"0": {"collides": True}, "1": {"opaque": False}},
        "tiles": {"1": {"objectgroup": {"objects": [{"width": 4, "height": 4, "properties": {}}]}}},
    }
    tiles = load(tmp_path, tmj({"type": "tilelayer", "data": GIDS}, tilesets=[tileset], properties={"a": 1}))
    assert (picture(tiles), tiles.properties) == ("#.~ ..#", {"a": 1})
    for malformed in (5, [1], "a"):
        with pytest.raises(MapError, match="by tile ID"):
            load(tmp_path, tmj(tilesets=[{"tileproperties": malformed}]))


def test_all_problems_are_reported_together(tmp_path: Path) -> None:
    body = '<tileset source="a.tsx"/><tileset source="b.tsx"/>' + layer("c", "1") + layer("d", "x")
    body += '<objectgroup><object template="e.tx"/><object template="e.tx"/></objectgroup>'
    with pytest.raises(MapError, match=r"7 problems.*isometric.*'rock'.*a.tsx.*b.tsx.*'c'.*'d'.*e.tx"):
        load(tmp_path, tmx(body, orientation="isometric"), "rock")


def changed(tiles: TileMap, **rows: list[int]) -> str:
    """Draw the first row like `picture`, after handlers have set its tiles in these layers."""
    changes = {name: [*row, *[None] * (CHUNK_AREA - len(row))] for name, row in rows.items()}
    chunk = tiles.contents.cut((0, 0)).with_changes(changes, tiles.layers, tiles.contents.tile_flags)
    return "".join(".~%#"[flags] for flags in chunk.flags[: tiles.width])


@pytest.mark.parametrize(
    ("name", "collision"), [("ground", None), ("walls", None), ("cliffs", "cliffs"), ("walls", [])]
)
def test_a_set_tile_blocks_like_a_painted_one(tmp_path: Path, name: str, collision: str | None) -> None:
    def painted(row: list[int]) -> TileMap:
        hidden = layer("collision", "0,0,0,0,0,0,0", 'visible="0"')
        return load(tmp_path, tmx(EMBEDDED + hidden + layer(name, str(row)[1:-1]), 7, 1), collision)

    row = [0, 1, 2, 3, 4, 5, 3 | FLIPPED]
    for former in (0, 2):
        assert changed(painted([former] * 7), **{name: row}) == picture(painted(row))


@pytest.mark.parametrize(
    "unseen",
    [
        layer("collision", "1,1,1,1,1", 'visible="0"'),
        '<objectgroup name="walls"><object x="0" y="0" width="80" height="8"/></objectgroup>',
    ],
    ids=["hidden layer", "object"],
)
def test_an_unseen_wall_ends_with_the_tile_that_the_file_shows_there(tmp_path: Path, unseen: str) -> None:
    tiles = load(tmp_path, tmx(EMBEDDED + layer("trees", "1,1,1,0,1") + unseen, 5, 1))
    assert changed(tiles, trees=[0, 6, 3, 6, 1]) == "..~##"
