"""Reads the maps of the Tiled editor (https://doc.mapeditor.org/en/stable/reference/json-map-format/).

`files` reads JSON, by way of `legacy_json`, or XML, by way of `tmx`, into the records of `schema`. `reader`
builds the map from them.
"""

from connserver.world.maps.tiled.reader import read_tiled

__all__ = ["read_tiled"]
