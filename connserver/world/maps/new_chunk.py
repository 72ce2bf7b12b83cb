"""`NewChunk`, which the function of a generated map fills."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import sha256
from math import floor, inf
from operator import index as as_integer
from random import Random
from typing import Any, Final

from connserver.plugin.values import outgoing_fields
from connserver.protocol.records import pack_record
from connserver.world.maps.chunks import CHUNK_AREA, CHUNK_TILES, MAX_TILE_ID, ChunkKey, Ground, tiles_outside
from connserver.world.maps.noise import noise_at, noise_of_chunk

MAX_SPAWN_BYTES: Final = 64 * 1024
"""Of all spawn points of a chunk, which are stored in one object with its tiles."""

MAX_NOISE_TABLES: Final = 32
"""Further noises are computed point by point, because a `scale` may differ for each tile."""


class NewChunk:
    """Up to 32 × 32 tiles for the function of `TileMap.generated` to fill. All begin with the ID 0.

    Iterating yields the `(x, y)` of each tile. All coordinates are those of the map.

    * `left`, `top`, `width`, `height`: its rectangle, which is smaller at the map's right and bottom edges.
    * `instance`: the name of the instance, or "" for the shared map.
    * `seed`: an integer that all chunks of the instance share. It follows from the map's `seed` and the
      instance's name. If the name contains `#`, only what follows the first one counts.
    * `random`: a `random.Random` that is seeded for this chunk.

    Example:

        from connserver.world import NewChunk, TileMap

        GRASS, ROCK = 1, 2

        def make(chunk: NewChunk) -> None:
            for x, y in chunk:
                is_rock = chunk.noise(x, y, 12) > 0.7
                chunk.set_tile("ground", x, y, ROCK if is_rock else GRASS)
                if not is_rock and chunk.random.random() < 0.002:
                    chunk.spawn("wolf", x, y, health=20)

        hills = TileMap.generated(make, 64, 64, solid={ROCK}, seed=7)
        assert hills.preview().tile("ground", 3, 4) in (GRASS, ROCK)
    """

    def __init__(
        self, map_seed: int | str, size: tuple[int, int], layers: Sequence[str], instance: str, key: ChunkKey
    ) -> None:
        self.left: Final = key[0] * CHUNK_TILES
        self.top: Final = key[1] * CHUNK_TILES
        self.width: Final = min(CHUNK_TILES, size[0] - self.left)
        self.height: Final = min(CHUNK_TILES, size[1] - self.top)
        self.instance: Final = instance
        self.seed: Final = _derive_seed(map_seed, instance.split("#", 1)[-1])
        self.random: Final = Random(_derive_seed(self.seed, *key))
        self._ground = Ground({name: [0] * CHUNK_AREA for name in layers}, [], tiles_outside(key, *size))
        self._noises: dict[tuple[float, str], list[float]] = {}
        self._spawn_bytes = 0
        self._indexes: dict[tuple[float, float], int] = {
            (self.left + column, self.top + row): row * CHUNK_TILES + column
            for row in range(self.height)
            for column in range(self.width)
        }

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return iter(self._indexes)  # type: ignore[arg-type]

    def __contains__(self, point: tuple[float, float]) -> bool:
        return 0 <= point[0] - self.left < self.width and 0 <= point[1] - self.top < self.height

    def noise(self, x: float, y: float, scale: float, name: str = "") -> float:
        """Return smooth noise from 0 to 1, whose hills and valleys are about `scale` tiles wide.

        It is seamless, and the point may be outside the chunk. Each `scale` and `name` has its own pattern.
        About a quarter of all values are above 0.6, and a tenth above 0.7.
        """
        index = self._indexes.get((x, y))
        table = self._noises.get((scale, name))
        if index is None or table is None:
            if not 0.01 <= scale < inf:
                raise ValueError(f"noise: `scale` is a width in tiles, such as 20, and cannot be {scale!r}")
            seed = _derive_seed(self.seed, float(scale), name)
            if index is None or len(self._noises) == MAX_NOISE_TABLES:
                return noise_at(seed, scale, x, y)
            table = self._noises[scale, name] = noise_of_chunk(seed, scale, self.left, self.top)
        return table[index]

    def tile(self, layer: str, x: float, y: float) -> int:
        """Return the ID that a tile of this chunk has so far."""
        return self._layer(layer)[self._index(x, y)]

    def set_tile(self, layer: str, x: float, y: float, tile: int) -> None:
        """Set a tile of this chunk. To clip a larger structure, test `(x, y) in chunk` first."""
        if not (hasattr(tile, "__index__") and 0 <= tile <= MAX_TILE_ID):
            raise ValueError(
                f"set_tile: the tile must be an integer ID from 0 to {MAX_TILE_ID}, not {tile!r:.40}"
            )
        self._layer(layer)[self._indexes.get((x, y)) or self._index(x, y)] = as_integer(tile)

    def spawn(self, kind: str, x: float, y: float, /, **fields: Any) -> None:
        """Add a spawn point for the kind of entity with this name, in the middle of a tile of this chunk."""
        if not isinstance(kind, str):
            raise TypeError(f'spawn: name the kind as @world.entity does, such as "wolf", not {kind!r:.80}')
        self._index(x, y)
        point = str(kind), floor(x) + 0.5, floor(y) + 0.5, outgoing_fields(fields, "spawn")
        self._spawn_bytes += len(pack_record({0: point}))
        if self._spawn_bytes > MAX_SPAWN_BYTES:
            raise ValueError(
                f"spawn: the spawn points of one chunk can take {MAX_SPAWN_BYTES // 1024} KiB; use fewer, or "
                "set large fields in on_spawn"
            )
        self._ground.spawns.append(point)

    def _layer(self, name: str) -> list[int]:
        if (ids := self._ground.layers.get(name)) is None:
            raise ValueError(
                f"the map has no layer {name!r:.80}; its layers are {', '.join(self._ground.layers)}"
            )
        return ids

    def _index(self, x: float, y: float) -> int:
        if (x, y) not in self:
            raise ValueError(
                f"({x}, {y}) is outside this chunk, which has {self.width} × {self.height} tiles from "
                f"({self.left}, {self.top}); use the map's coordinates, and test `(x, y) in chunk`"
            )
        return self._indexes[floor(x), floor(y)]


def _derive_seed(*parts: float | str) -> int:
    """Return 63 bits that are equal in every process and release, unlike those of `hash`."""
    return int.from_bytes(sha256("\0".join(map(str, parts)).encode()).digest()[:8]) >> 1
