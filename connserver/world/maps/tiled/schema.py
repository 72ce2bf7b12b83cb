"""The parts of Tiled's JSON format that a server needs, with Tiled's field names. Lengths are in pixels."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct, field

from connserver.world.maps.objects import Property

Number = Annotated[float, Meta(ge=-1e9, le=1e9)]
Count = Annotated[int, Meta(ge=0, lt=1 << 32)]
Pixels = Annotated[int, Meta(ge=1, le=1 << 16)]


class CustomProperty(Struct):
    name: str
    value: object = ""


class Element(Struct, kw_only=True):
    """Anything that can have custom properties."""

    properties: list[CustomProperty] = []

    def values(self) -> dict[str, Property]:
        """Return the properties by name. Members of classes and lists get dotted names, like `loot.gold`."""
        return dict(pair for entry in self.properties for pair in _flatten(entry.name, entry.value))


def _flatten(name: str, value: object) -> Iterator[tuple[str, Property]]:
    if isinstance(value, dict):
        for key, member in value.items():
            yield from _flatten(f"{name}.{key}", member)
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _flatten(f"{name}.{index}", item.get("value") if isinstance(item, dict) else item)
    elif isinstance(value, str | int | float):
        yield name, value


class Vertex(Struct):
    x: Number
    y: Number


class Object(Element):
    """An object. A field that is None is inherited from the template, if there is one."""

    id: Count = 0
    x: Number = 0
    y: Number = 0
    template: str = ""
    name: str | None = None
    type: str | None = None
    class_name: str | None = field(default=None, name="class")  # Tiled 1.9 wrote this instead of `type`
    width: Number | None = None
    height: Number | None = None
    rotation: Number | None = None
    gid: Count | None = None
    point: bool | None = None
    ellipse: bool | None = None
    capsule: bool | None = None
    polygon: list[Vertex] | None = None
    polyline: list[Vertex] | None = None


class Block(Struct):
    """A rectangle of tiles, in tiles. Tiled calls it a chunk."""

    x: int
    y: int
    width: Count
    height: Count
    data: str | list[Count]


class Layer(Element):
    type: str = "objectgroup"
    name: str = ""
    visible: bool = True
    offsetx: Number = 0
    offsety: Number = 0
    width: Count = 0
    height: Count = 0
    encoding: str = "csv"
    compression: str = ""
    data: str | list[Count] | None = None
    chunks: list[Block] = []
    objects: list[Object] = []
    layers: list[Layer] = []


class Tile(Element):
    id: Count
    type: str = ""
    class_name: str = field(default="", name="class")
    image: str = ""
    imagewidth: Count = 0
    imageheight: Count = 0
    width: Count = 0
    height: Count = 0
    objectgroup: Layer | None = None


class Offset(Struct, frozen=True):
    x: Number = 0
    y: Number = 0


class Tileset(Element):
    """A tileset, or a reference to the file `source` that has it."""

    firstgid: Count = 1
    source: str = ""
    name: str = ""
    image: str = ""
    imagewidth: Count = 0
    columns: Count = 0
    tilewidth: Count = 0
    tileheight: Count = 0
    margin: Count = 0
    spacing: Count = 0
    objectalignment: str = "unspecified"
    tileoffset: Offset = Offset()
    tilerendersize: str = "tile"
    fillmode: str = "stretch"
    tiles: list[Tile] = []


class Template(Struct):
    object: Object
    tileset: Tileset | None = None


class Map(Element):
    orientation: str
    tilewidth: Pixels
    tileheight: Pixels
    width: int = 0
    height: int = 0
    infinite: bool = False
    layers: list[Layer] = []
    tilesets: list[Tileset] = []
