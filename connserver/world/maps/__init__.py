"""The geometry of a world: tiles, collision, pathfinding and areas. Start with `tile_map.py`.

Coordinates are in tiles: tile (i, j) covers [i, i+1) × [j, j+1), and y points down. This package can be
imported without the `world` extra. Only `pathfinding`, `layers`, `generated`, `tiled`, `navmesh` and the
`floor` modules import its libraries, and `TileMap` imports those when a map is created. `scene_queries`
scales 3D maps, and `floor_queries` answers for those with `floors` above each other.

Invariant: these maps are immutable, and a route never enters a solid tile. Workers lay the changes of
editable worlds over them.
"""

from connserver.world.maps.contents import (
    CHUNK_TILES,
    MAX_MAP_TILES,
    Chunk,
    MapDescription,
    MapError,
    MapWarning,
)
from connserver.world.maps.new_chunk import NewChunk
from connserver.world.maps.objects import MapObject
from connserver.world.maps.scene import Marker
from connserver.world.maps.tile_map import TileMap

__all__ = [
    "CHUNK_TILES",
    "MAX_MAP_TILES",
    "Chunk",
    "MapDescription",
    "MapError",
    "MapObject",
    "MapWarning",
    "Marker",
    "NewChunk",
    "TileMap",
]
