"""Stores the generated chunks that a group has in memory, which stand in while it generates them again.

Without them, a failover or a reload would freeze players until the game's function had run for all of their
surroundings.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import ClassVar

from connserver.protocol.ids import object_id
from connserver.world.maps.chunks import ChunkKey, ChunkTiles, read_ground
from partition.features.core import Core
from partition.features.worlds.terrain.terrain import Terrain
from partition.kernel.system_objects import StoredRecord
from partition.objects.record_ids import record_id


class StandIn(StoredRecord):
    """A chunk as it was last generated."""

    KIND: ClassVar[str] = "cs.chunk.generated"

    ground: bytes


class StandIns:
    """The stand-ins of one group. `id_of` returns the ID of a chunk's `StoredChunk`."""

    def __init__(self, core: Core, id_of: Callable[[Terrain, ChunkKey], int]) -> None:
        self.unsaved: list[tuple[Terrain, ChunkKey, ChunkTiles]] = []
        self._core = core
        self._chunk_id = id_of

    def get(self, terrain: Terrain, key: ChunkKey) -> ChunkTiles | None:
        """Return a chunk as it was last generated, unless the map's size or layers have changed."""
        stored = self._core.objects.get(self._id_of(terrain, key), StandIn)
        if stored is None:
            return None
        ground = terrain.ids.read_ground(read_ground(stored.ground))
        return ChunkTiles.of_ground(ground, terrain.layers, terrain.contents.tile_flags)

    def save(self) -> None:
        """Store the chunks in `unsaved`. This must not happen within a handler."""
        unsaved, self.unsaved = self.unsaved, []
        for terrain, key, tiles in unsaved:
            oid = self._id_of(terrain, key)
            record = StandIn(tiles.pack_as_ground(terrain.layers, terrain.ids))
            if self._core.objects.get(oid, StandIn) != record:
                self._core.objects.put(oid, record)

    def keep_only(self, needed: Mapping[Terrain, Iterable[ChunkKey]]) -> None:
        """Delete those of all other chunks."""
        if stored := {image.oid for image in self._core.dispatcher.store.images(StandIn.KIND)}:
            kept = {self._id_of(terrain, key) for terrain, keys in needed.items() for key in keys}
            for oid in sorted(stored - kept):
                self._core.objects.delete(oid, StandIn.KIND)

    def _id_of(self, terrain: Terrain, key: ChunkKey) -> int:
        """If possible in the chunk's partition, so that a split leaves it with the players who are on it."""
        chunk = self._chunk_id(terrain, key)
        near = chunk if self._core.router.is_local(chunk) else object_id(self._core.first_partition, 0)
        return record_id(StandIn.KIND, f"{chunk} {terrain.width} {terrain.height} {terrain.layers}", near)
