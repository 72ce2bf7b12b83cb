"""Translates the JSON of Tiled before 1.2, which has maps by name or tile ID where later files have lists."""

from __future__ import annotations

from typing import Any, Final

NESTED: Final = ("layers", "objects", "object", "objectgroup", "tilesets", "tileset", "tiles")


def modernize(element: Any) -> None:
    """Convert a document in place. What is malformed is left for the schema to reject."""
    if isinstance(element, list):
        for member in element:
            modernize(member)
    if not isinstance(element, dict):
        return
    if isinstance(properties := element.get("properties"), dict):
        element["properties"] = [{"name": name, "value": value} for name, value in properties.items()]
    if isinstance(element.get("tiles"), dict) or "tileproperties" in element:
        element["tiles"] = _tiles(element.get("tiles", {}), element.get("tileproperties") or {})
    for name in NESTED:
        if name in element:
            modernize(element[name])


def _tiles(tiles: Any, properties: Any) -> list[dict[str, Any]]:
    try:
        by_id = tiles if isinstance(tiles, dict) else {str(tile["id"]): tile for tile in tiles}
        return [
            {"properties": properties.get(number, []), **by_id.get(number, {}), "id": number}
            for number in by_id | properties
        ]
    except TypeError:
        raise ValueError("`tiles` and `tileproperties` must be objects by tile ID") from None
