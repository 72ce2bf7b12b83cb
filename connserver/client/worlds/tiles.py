"""The map of a world, and the chunks of it that are loaded; see docs/reference/netcode.md, "Chunks"."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from itertools import product
from math import dist, inf
from typing import Any

from connserver.client.shares import local_time
from connserver.client.worlds.link import Link
from connserver.client_constants import (
    CHUNK_REACH_TILES,
    CHUNK_RETRY_S,
    CHUNK_TILES,
    CHUNKS_IN_FLIGHT,
    MAX_CHUNK_REACH_TILES,
    MAX_CHUNKS,
)
from connserver.protocol.model import Message
from connserver.protocol.world_tiles import Chunk, ChunkKey


class WorldMap:
    """The map that the avatar is on, from `World.map`. The chunks around the avatar load automatically.

    * `name`, `instance`: the names of the map and of its instance, which is "" for the shared copy.
    * `width`, `height`: the size in tiles, or on a 3D map in the scene's units.
    * `resolution`, `origin`: a 3D map's tiles per unit, and the scene position of its corner.
    * `floors`: how many [floors](../3d.md#floors-and-bridges) it has above each other, or 0 if none overlap.
    * `editable`: whether tiles can change. Only those near the avatar are then known.
    * `tile_size`, `layers`, `tilesets`, `digest`: as in [Map data](protocol.md#map-data).

    Example:

        realm = await me.world("realm")
        print(realm.map.name, realm.map.is_free(realm.me.x + 1, realm.me.y))
    """

    def __init__(self, description: Mapping[str, Any], chunks: Mapping[ChunkKey, Chunk]) -> None:
        self.name: str = description["name"]
        self.instance: str = description["instance"]
        self.digest: str = description["digest"]
        self.resolution: int = description.get("scene", {}).get("resolution", 1)
        self.origin: list[int] = description.get("scene", {}).get("origin", [0, 0, 0])
        self.floors: int = description.get("scene", {}).get("floors", 0)
        self.width: int = description["width"] // self.resolution
        self.height: int = description["height"] // self.resolution
        self.tile_size: list[int] = description["tile_size"]
        self.layers: list[str] = description["layers"]
        self.tilesets: list[Message] = description["tilesets"]
        self.editable: bool = description.get("editable", False)
        self._chunks = chunks

    def is_free(self, x: float, y: float, elevation: float | None = None) -> bool | None:
        """Return whether a point is walkable, or None until its chunk has loaded.

        On a map with floors, that is the lowest ground, or the nearest to `elevation`.
        """
        level = 0 if elevation is None else (elevation - self.origin[1]) * 100
        return self._ground(x * self.resolution, y * self.resolution, level)[1]

    def _ground(self, column: float, row: float, level: float) -> tuple[float, bool | None]:
        """Return the level of a tile's floor that is nearest to `level`, and what `is_free` says there.

        A *level* is a height above the map's origin, in hundredths of a unit.
        """
        x, y = column / self.resolution, row / self.resolution
        if not self._contains(x, y):
            return 0, False
        chunk, bit, line = self._locate(x, y)
        if chunk is None:
            return level, None
        if self.floors:
            # Each floor has two layers: its levels and its walls. Level 0 means that it has no ground here.
            levels = [ids[line * CHUNK_TILES + bit] for ids in chunk.layers[::2]]
            distances = [abs(each - level) if each else inf for each in levels]
            number = distances.index(min(distances))
            level = levels[number]
            line += number * CHUNK_TILES  # `solid` has a bit mask for each row, floor after floor
        return level, line >= len(chunk.solid) or not chunk.solid[line] >> bit & 1

    def tile(self, layer: str | int, x: float, y: float) -> int | None:
        """Return the tile ID at a point: 0 for no tile, and None until its chunk has loaded.

        `layer` is a name or an index into `layers`. The ID includes Tiled's flip flags.
        """
        choices = self.layers if isinstance(layer, str) else range(len(self.layers))
        if layer not in choices:
            raise ValueError(
                f"the map {self.name} has no layer {layer}; its layers are {', '.join(self.layers)}"
            )
        if not self._contains(x, y):
            return 0
        chunk, column, row = self._locate(x, y)
        index = self.layers.index(layer) if isinstance(layer, str) else layer
        return None if chunk is None else chunk.layers[index][row * CHUNK_TILES + column]

    def _contains(self, x: float, y: float) -> bool:
        return 0 <= x < self.width and 0 <= y < self.height

    def _locate(self, x: float, y: float) -> tuple[Chunk | None, int, int]:
        """Return the chunk of a point, or None if it is not loaded, and the point's column and row in it."""
        x, y = x * self.resolution, y * self.resolution
        cx, column = divmod(int(x), CHUNK_TILES)
        cy, row = divmod(int(y), CHUNK_TILES)
        return self._chunks.get(("" if self.editable else self.digest, cx, cy)), column, row


class ChunkLoader:
    """Loads the chunks around the avatar, and keeps the most recently needed ones."""

    def __init__(self, world: str, link: Link) -> None:
        self.chunks: OrderedDict[ChunkKey, Chunk] = OrderedDict()
        self.loading: dict[str, ChunkKey] = {}
        """By the id of the request."""
        self._world = world
        self._link = link
        self._requests = 0
        self._retry_at = 0.0
        """After a failed request, no chunk is requested before this local time."""

    def load_around(self, tiles: WorldMap, x: float, y: float, sight: float) -> None:
        """Request the missing chunks around a point, nearest first. The arguments are in the map's units."""
        x = x * tiles.resolution
        y = y * tiles.resolution
        sight = sight * tiles.resolution
        columns, rows = tiles.width * tiles.resolution, tiles.height * tiles.resolution
        reach = min(max(CHUNK_REACH_TILES, 2 * sight), MAX_CHUNK_REACH_TILES)
        missing = []
        for cx, cy in product(_span(x, reach, columns), _span(y, reach, rows)):
            if (key := (tiles.digest, cx, cy)) in self.chunks:
                self.chunks.move_to_end(key)
            elif key not in self.loading.values():
                missing.append(key)
        if local_time() < self._retry_at:
            return
        missing.sort(key=lambda key: dist(key[1:], (x / CHUNK_TILES - 0.5, y / CHUNK_TILES - 0.5)))
        for key in missing[: CHUNKS_IN_FLIGHT - len(self.loading)]:
            self._requests += 1
            request_id = f"chunk {self._requests}"  # the server keeps no reply for an id that is a string
            request: Message = {"map": tiles.name, "x": key[1], "y": key[2], "id": request_id}
            if self._link.send({"msg": f"{self._world}.chunk", **request}):
                self.loading[request_id] = key

    def answered(self, reply: Mapping[str, Any]) -> ChunkKey | None:
        """Handle the reply to a request, and return the chunk that has loaded."""
        key = self.loading.pop(reply["id"], None)
        # During a reload, the group that answers can have another version of the map than the avatar's zone.
        if key is None or reply.get("digest") != key[0]:
            self._retry_at = local_time() + CHUNK_RETRY_S
            return None
        self.chunks[key] = Chunk.decode(reply["solid"], reply["layers"])
        if len(self.chunks) > MAX_CHUNKS:
            self.chunks.popitem(last=False)
        return key


def _span(center: float, reach: float, size: int) -> range:
    """Return the chunks within `reach` of `center` on an axis of length `size`. All three are in tiles."""
    return range(
        int(max(0, center - reach)) // CHUNK_TILES, int(min(size - 1, center + reach)) // CHUNK_TILES + 1
    )
