"""What a map consists of, whichever source it came from, and the records that clients get."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal, NotRequired, TypedDict

from connserver.errors import PluginWarning
from connserver.world.maps.chunks import (
    CHUNK_AREA,
    MAX_TILE_ID,
    OPAQUE,
    SOLID,
    ChunkKey,
    ChunkTiles,
    Ground,
    TileFlags,
    compact,
)
from connserver.world.maps.chunks import CHUNK_TILES as CHUNK_TILES
from connserver.world.maps.objects import MapObject, Properties
from connserver.world.maps.scene import Scene

if TYPE_CHECKING:
    from connserver.world.maps.floors import Floors
    from connserver.world.maps.layers import Layer

MAX_MAP_TILES: Final = 4096
"""The largest width and height of a map."""
MAX_OBJECTS: Final = 100_000
MAX_FILE_BYTES: Final = 32 << 20

Solidity = Mapping[str, bool | Literal["shapes"]]


class MapError(ValueError):
    """A map cannot be created. The message names the file, the problem and the remedy."""


class MapWarning(PluginWarning):
    """A map loads, but probably not as its author meant. The message names the remedy."""


class Chunk(TypedDict):
    """A square of tiles: a bitmask of solid tiles per row, and the run-length encoded IDs per layer."""

    solid: list[int]
    layers: list[list[int]]


class TilesetDescription(TypedDict):
    """Where a client finds the pictures of tiles. `image` is relative to the map's file."""

    name: str
    first_id: int
    image: str
    columns: int
    tile_size: list[int]
    margin: int
    spacing: int


class SceneDescription(TypedDict):
    """The scene position of a 3D map's corner, its tiles per unit, and its floors if they overlap."""

    origin: list[int]
    resolution: int
    floors: NotRequired[int]


class MapDescription(TypedDict):
    """What a client needs besides chunks to draw a map. `digest` changes whenever a chunk does."""

    width: int
    height: int
    tile_size: list[int]
    layers: list[str]
    tilesets: list[TilesetDescription]
    digest: str
    scene: NotRequired[SceneDescription]


@dataclass(frozen=True, slots=True)
class Survey:
    """How a Tiled map was read. Only its world can tell what got lost, because it knows the kinds."""

    solid: Solidity | None = None
    """The option of `TileMap.load`."""
    is_stated: bool = False
    """Whether the author has passed `solid` or `collision`."""
    solid_by_layer: Mapping[str, int] = field(default_factory=dict)
    solid_objects: Collection[MapObject] = ()
    buried: Sequence[MapObject] = ()
    """The areas without a free tile."""
    lost_walls: Solidity = field(default_factory=dict)
    """What `solid` would need to make everything solid that looks like a wall."""
    pictures: Sequence[str] = ()
    """The layers of walls of which only the author knows whether they block."""
    tile_classes: Collection[str] = ()
    properties: Collection[str] = ()
    """Those of layers and tiles."""
    problems: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Contents:
    """The data of a map. `solid` and `opaque` have one byte per tile, 0 or 1, row by row."""

    width: int
    height: int
    solid: bytes
    opaque: bytes
    layers: Sequence[Layer] = ()
    objects: Sequence[MapObject] = ()
    tile_size: tuple[int, int] = (32, 32)
    tilesets: Sequence[TilesetDescription] = ()
    properties: Properties = field(default_factory=dict)
    origin: tuple[int, int] = (0, 0)
    tile_flags: TileFlags = lambda layer, tile: 0
    """The rule for the tiles that handlers set or `generate` makes."""
    special_ids: Collection[int] = ()
    """The IDs that `tile_flags` can tell apart. It treats all others but 0 alike."""
    id_mask: int = MAX_TILE_ID
    """The bits of an ID that select the tile. The others flip it."""
    generate: Callable[[str, ChunkKey], Ground] | None = None
    """Makes a chunk of an instance, if the map is generated."""
    scene: Scene | None = None
    """Set for a 3D map, whose objects are in scene units rather than tiles."""
    floors: Floors | None = None
    """Set if it has floors above each other. `solid` and `opaque` then describe the lowest."""
    survey: Survey | None = None

    def cut(self, key: ChunkKey) -> ChunkTiles:
        """Return a chunk of a map that is not generated."""
        left, top, width = key[0] * CHUNK_TILES, key[1] * CHUNK_TILES, self.width
        columns = min(CHUNK_TILES, width - left)
        flags = 0
        starts = range(top * width + left, (top + CHUNK_TILES) * width, width)
        for cells, flag in ((self.solid, SOLID), (self.opaque, OPAQUE)):
            rows = [cells[start : start + columns].ljust(CHUNK_TILES, b"\1") for start in starts]
            flags |= int.from_bytes(b"".join(rows)) * flag
        layers = tuple(compact(layer.square(left, top).tolist()) for layer in self.layers)
        return ChunkTiles(layers, flags.to_bytes(CHUNK_AREA))


def check_size(width: int, height: int) -> None:
    """Raise `MapError` unless a map can have this size."""
    if not (1 <= width <= MAX_MAP_TILES and 1 <= height <= MAX_MAP_TILES):
        raise MapError(
            f"the map has {width} × {height} tiles, but each side must have 1 to {MAX_MAP_TILES}; resize it, "
            "or split it into several maps"
        )
