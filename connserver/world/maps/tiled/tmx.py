"""Translates Tiled's XML files (TMX, TSX and TX) into the structure of its JSON files."""

from __future__ import annotations

from typing import Final, NoReturn
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat

from connserver.world.maps.contents import MapError

MAX_ELEMENTS: Final = 1_200_000
LAYER_TYPES: Final = {"layer": "tilelayer", "objectgroup": "objectgroup", "group": "group"}


def parse_xml(text: str) -> Element:
    """Parse a document. Entity declarations are refused, because they can expand without bound."""
    builder = TreeBuilder()
    parser = expat.ParserCreate()
    count = 0

    def start(tag: str, attributes: dict[str, str]) -> None:
        nonlocal count
        count += 1
        if count > MAX_ELEMENTS:
            raise MapError(
                f"it has more than {MAX_ELEMENTS} XML elements; in Tiled's map properties, "
                "choose a compressed tile layer format"
            )
        builder.start(tag, attributes)

    def refuse_declaration(*_: object) -> NoReturn:
        raise MapError("it declares XML entities or attributes, which Tiled never does; remove its DOCTYPE")

    parser.buffer_text = True
    parser.StartElementHandler = start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.data
    parser.EntityDeclHandler = parser.AttlistDeclHandler = refuse_declaration
    parser.Parse(text, True)
    return builder.close()


def translate(element: Element) -> dict[str, object]:
    """Return a map, tileset, template or one of their parts as in JSON, but with numbers as strings."""
    record: dict[str, object] = {**element.attrib}
    lists: dict[str, list[dict[str, object]]] = {}
    for child in element:
        tag = child.tag
        if element.tag == "template" or tag == "tileoffset" or (element.tag, tag) == ("tile", "objectgroup"):
            record[tag] = translate(child)
        elif tag in LAYER_TYPES:
            lists.setdefault("layers", []).append({**translate(child), "type": LAYER_TYPES[tag]})
        elif tag in ("tileset", "tile", "object"):
            lists.setdefault(f"{tag}s", []).append(translate(child))
        elif tag == "properties":
            lists[tag] = [{"name": entry.get("name"), "value": _value(entry)} for entry in child]
        elif tag == "data":
            record |= child.attrib
            if chunks := child.findall("chunk"):
                lists["chunks"] = [{**chunk.attrib, "data": _tiles(chunk)} for chunk in chunks]
            else:
                record["data"] = _tiles(child)
        elif tag == "image":
            record["image"] = child.get("source", "")
            record["imagewidth"] = child.get("width", 0)
            record["imageheight"] = child.get("height", 0)
        elif tag in ("polygon", "polyline"):
            pairs = child.get("points", "").split()
            lists[tag] = [dict(zip("xy", pair.split(","), strict=True)) for pair in pairs]
        elif tag in ("point", "ellipse", "capsule"):
            record[tag] = True
    return {**record, **lists}


def _tiles(data: Element) -> str | list[str]:
    return [tile.get("gid", "0") for tile in data] or (data.text or "").strip()


def _value(entry: Element) -> object:
    text = entry.get("value", entry.text or "")  # a string with line breaks is the element's text
    match entry.get("type"):
        case "int" | "object":
            return int(text or 0)
        case "float":
            return float(text or 0)
        case "bool":
            return text == "true"
        case "class":
            return {member.get("name"): _value(member) for member in entry.iterfind("properties/property")}
        case "list":
            return [{"value": _value(item)} for item in entry]
    return text
