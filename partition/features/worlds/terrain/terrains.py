"""The terrains of a group. Their chunks follow the stored ones, and are unloaded when no player is near."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from itertools import compress, count
from typing import Final

from msgspec import DecodeError

from connserver.protocol.ids import format_oid, partition_of
from connserver.world.maps.chunks import CHUNK_TILES, ChunkKey, ChunkTiles, read_changes, read_ground
from connserver.world.stored_chunk import StoredChunk, chunk_kind
from partition.context.context import RunContext
from partition.declared.world_table import WorldKind
from partition.features.administration.objects import delete_object
from partition.features.core import Core
from partition.features.worlds.layout import region_at
from partition.features.worlds.terrain.blockers import BlockerReports
from partition.features.worlds.terrain.draft import TileDraft
from partition.features.worlds.terrain.floors import FloorTerrain
from partition.features.worlds.terrain.generation import Generation
from partition.features.worlds.terrain.keeping import ChunkKeeper
from partition.features.worlds.terrain.replicas import Replicas
from partition.features.worlds.terrain.stand_ins import StandIns
from partition.features.worlds.terrain.terrain import LoadedChunk, Terrain, tile_of
from partition.features.worlds.zone import Zone
from partition.kernel.waiting.work import Repeat
from partition.messages.callers import Caller
from partition.messages.reruns import ChunkName
from partition.objects.record_ids import record_id

UNLOAD_INTERVAL_S: Final = 30.0
KEPT_TILES: Final = 48
"""Chunks stay loaded this far beyond what a player can see, because paths lead there."""


class Terrains:
    """Loads chunks for the terrains."""

    def __init__(self, core: Core) -> None:
        self.loaded: dict[tuple[str, str], Terrain] = {}
        """By world and place."""
        self.generation = Generation(core, StandIns(core, self.id_of))
        self.replicas = Replicas(core, self._reload)
        self.blockers = BlockerReports(core, self)
        self.keeper = ChunkKeeper(core, self)
        self.late: dict[tuple[Terrain, ChunkKey], float] = {}
        """For the `changes` that have come from other groups, since when they have applied there."""
        self.changes: dict[tuple[Terrain, ChunkKey], tuple[float, bytes | None, bytes, int]] = {}
        """Until routes are repaired: when a chunk changed, its former and new flags, and the version.

        The former flags are None if the chunk has just become known. The version is `Terrain.version`.
        """
        self._core = core
        self._dispatcher = core.dispatcher
        self._chunks: dict[int, tuple[Terrain, ChunkKey]] = {}
        """The chunks that terrains have asked for, by ID."""
        self._unload_at = 0.0

    def clear(self) -> None:
        """Forget the maps of former plugins. The replicas do not depend on them."""
        self.generation.restart()
        self.loaded.clear()
        self._chunks.clear()
        self.changes.clear()
        self.late.clear()
        self.keeper.clear()
        self.blockers.clear()
        self._unload_at = self._core.turn.world_time + UNLOAD_INTERVAL_S
        worlds = self._dispatcher.plugins.worlds.values()
        kinds = [chunk_kind(world.name) for world in worlds if world.declared.editable]
        self._core.outcomes.image_listeners |= dict.fromkeys(
            kinds, lambda image, _: self.replicas.on_stored(image)
        )

    @property
    def has_work(self) -> bool:
        """Whether `sweep` or the keeper has anything to do."""
        return bool(self.loaded or self.replicas or self.keeper.tasks)

    def get(self, world: WorldKind, place: str) -> Terrain:
        """Return the terrain of a place in an editable world."""
        key = world.name, place
        return self.loaded.get(key) or self.loaded.setdefault(key, self._create(world, place))

    def _create(self, world: WorldKind, place: str) -> Terrain:
        if world.declared.map_of(place).contents.floors:
            return FloorTerrain(self, world, place)
        return Terrain(self, world, place)

    def open(self, context: RunContext, world: str, place: str) -> Terrain:
        """Return a terrain for a handler, which can then change it."""
        terrain = self.loaded.get((world, place)) or self.get(self._dispatcher.plugins.worlds[world], place)
        if terrain.draft is None and not context.closed:
            if not isinstance(draft := context.participant, TileDraft):
                draft = context.participant = TileDraft(self, self._core, context)
            draft.opened.append(terrain)
            terrain.draft = draft
        return terrain

    def id_of(self, terrain: Terrain, key: ChunkKey) -> int:
        """Return the ID of a chunk's object."""
        if key in terrain.loaded:
            return terrain.loaded[key].oid
        world = terrain.world
        x, y = key
        side = CHUNK_TILES // terrain.resolution
        region = region_at(world.declared, terrain.place, x * side, y * side)
        assert region is not None
        return record_id("cs.chunk", f"{world.name}:{terrain.place}:{x},{y}", region.address)

    def load(self, terrain: Terrain, key: ChunkKey, *, wait: bool = False) -> LoadedChunk | None:
        """Return a chunk as it is stored now, or None until it has been fetched or generated."""
        oid = self.id_of(terrain, key)
        self._chunks[oid] = terrain, key
        data = self.replicas.read(oid)
        former = terrain.loaded.get(key)
        if data is None:
            return None
        if former is not None and former.data == data:
            return former
        if not data.blockers:
            self.blockers.restore(oid, ChunkName(terrain.world.name, terrain.place, *key))
        rule = terrain.contents.tile_flags
        changes = {}
        # The base is the chunk without its changes. It comes from the loaded chunk if that still fits, or
        # else from the stored ground, or else from the map's file or generator.
        base = former.base if former is not None and former.data.ground == data.ground else None
        try:
            if base is None and data.ground:
                base = ChunkTiles.of_ground(
                    terrain.ids.read_ground(read_ground(data.ground)), terrain.layers, rule
                )
            changes = terrain.ids.read(read_changes(data.changes))
        except zlib.error, DecodeError:
            self._dispatcher.report(
                f"the tiles in object {format_oid(oid)} are damaged, so its chunk appears unchanged; undo "
                "its last change, or delete it"
            )
        if base is None and (base := self.unchanged(terrain, key, wait=wait)) is None:
            return None
        if not data.ground and terrain.contents.generate is not None:
            self.keeper.note_generated(terrain, key)
        # If the map has grown since the ground was stored, fill in the tiles that were beyond its edge.
        missing = () if former is not None and base is former.base else compress(count(), base.outside)
        if any(terrain._contains(*tile_of(key, index)) for index in missing):
            if (grown := self.unchanged(terrain, key, wait=wait)) is None:
                return None
            base = base.extended(grown)
        if changes and former is not None and base is former.base:
            # A chunk whose changes were damaged has shown none.
            shown = {} if former.tiles is base else terrain.ids.read(read_changes(former.data.changes))
            return LoadedChunk(
                oid, data, base, former.tiles.updated(base, shown, changes, terrain.layers, rule)
            )
        return LoadedChunk(oid, data, base, base.with_changes(changes, terrain.layers, rule))

    def unchanged(self, terrain: Terrain, key: ChunkKey, *, wait: bool) -> ChunkTiles | None:
        """Return a chunk as the map's file or generator has it."""
        if terrain.contents.generate is None:
            return terrain.contents.cut(key)
        return self.generation.tiles(terrain, key, wait=wait)

    def _reload(self, oid: int, since: float) -> None:
        """Follow the change of a stored chunk. `since` is when it took effect, or 0 if just now."""
        if oid in self._chunks:
            terrain, key = self._chunks[oid]
            if (chunk := self.load(terrain, key)) is not terrain.loaded.get(key):
                terrain.install(key, chunk)
                if 0 < since < self._core.turn.world_time and (terrain, key) in self.changes:
                    self.late[terrain, key] = min(since, self.late.get((terrain, key), since))

    def note_change(self, terrain: Terrain, key: ChunkKey, old: ChunkTiles | None, new: ChunkTiles) -> None:
        """Add a new snapshot of a chunk to `changes`."""
        first = self._core.turn.world_time, None if old is None else old.flags
        time, before = self.changes.get((terrain, key), first)[:2]
        self.changes[terrain, key] = time, before, new.flags, terrain.version

    def sweep(self, zones: Iterable[Zone], with_routes: Iterable[tuple[Terrain, ChunkKey]]) -> None:
        """Renew the replicas, and now and then unload the chunks that no player or route is near."""
        self.replicas.renew()
        if (now := self._core.turn.world_time) < self._unload_at:
            return
        self._unload_at = now + UNLOAD_INTERVAL_S
        needed: dict[Terrain, set[ChunkKey]] = {}
        for route_terrain, key in with_routes:
            needed.setdefault(route_terrain, set()).add(key)
        for zone in zones:
            if (terrain := self.loaded.get((zone.world.name, zone.region.place))) is not None:
                keys = needed.setdefault(terrain, set())
                reach = zone.world.declared.ghost_range + KEPT_TILES
                for x, y in zone.avatar_positions(now):
                    keys.update(terrain.keys_near(x, y, reach))
        self.loaded = {key: terrain for key, terrain in self.loaded.items() if terrain in needed}
        for terrain, keys in needed.items():
            terrain.keep_only(keys)
        # Replicas last one interval longer, so that a room which keeps reading a chunk never waits again.
        self.replicas.keep_only(self._chunks)
        self._chunks = {oid: at for oid, at in self._chunks.items() if at[1] in needed.get(at[0], ())}
        self.generation.keep_only(needed)

    def reset(self, instance: Zone, caller: Caller, cause: str) -> None:
        """Delete the stored chunks of an instance."""
        store = self._dispatcher.store
        for oid in store.ids_in(chunk_kind(instance.world.name), partition_of(instance.region.address)):
            chunk = None if store.is_damaged(oid) else store.live(oid)
            if isinstance(chunk, StoredChunk) and chunk.place == instance.region.place:
                self._delete(oid, caller, cause)

    def _delete(self, oid: int, caller: Caller, cause: str) -> None:
        if not self._core.executor.wait_if_lent(oid, Repeat("reset", self._delete, (oid, caller, cause))):
            self._core.outcomes.apply(delete_object(self._dispatcher, oid, caller, cause), caller)
