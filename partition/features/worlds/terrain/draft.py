"""The tiles that the running handler has read and changed.

Its changes are painted into the terrain's grids, so that its own paths respect them, and are removed when it
ends. If it commits, they return like any other change of a stored chunk.
"""

from __future__ import annotations

from collections.abc import Mapping
from operator import index as as_integer
from typing import TYPE_CHECKING, NoReturn, cast

from msgspec import Struct, field

from connserver.errors import AdvisesCall
from connserver.limits import HANDLER_CHUNKS
from connserver.world import Entity
from connserver.world.avatar import MOVES
from connserver.world.maps.chunks import (
    CHUNK_AREA,
    MAX_TILE_ID,
    Blocker,
    Changes,
    ChunkKey,
    ChunkTiles,
    pack_blockers,
    pack_changes,
    read_blockers,
    read_changes,
)
from connserver.world.stored_chunk import StoredChunk, chunk_kind
from partition.context.context import RunContext
from partition.features.core import Core
from partition.features.worlds.terrain.blockers import footprint
from partition.features.worlds.terrain.terrain import Terrain, cached_blockers, locate, tile_of
from partition.kernel.handlers.blocked import DataMissing, MustBorrow
from partition.messages.reruns import ChunkName
from partition.objects.transaction import Blocked

if TYPE_CHECKING:
    from partition.features.worlds.terrain.terrains import Terrains


class TileDraft(Struct, eq=False):
    """Implements `TileUse`."""

    _terrains: Terrains
    _core: Core
    _context: RunContext
    needed: Blocked | None = None
    """What has blocked the handler. `write` raises it again, in case the handler has caught it."""
    opened: list[Terrain] = field(default_factory=list)
    """The terrains whose `draft` is this one."""
    used: dict[tuple[Terrain, ChunkKey], None] = field(default_factory=dict)
    """The chunks of the single tiles that the handler has read or set."""
    paths: list[tuple[Terrain, tuple[float, ...]]] = field(default_factory=list)
    """The paths that it has found. They count as read, or two players could close the last two at once."""
    _changes: dict[tuple[Terrain, ChunkKey], Changes] = field(default_factory=dict)
    """All changes of the chunks that it has edited, including the earlier ones."""
    _blockers: dict[tuple[Terrain, ChunkKey], dict[int, Blocker]] = field(default_factory=dict)
    """All listed entities of the same chunks."""
    _painted: list[tuple[Terrain, int, int]] = field(default_factory=list)
    """The columns and rows of the tiles that `close` must restore."""

    def require(self, terrain: Terrain, key: ChunkKey) -> ChunkTiles:
        """Return a chunk on which the handler's result depends, or make the handler wait for it."""
        if (chunk := terrain.chunk_at(key)) is not None:
            return chunk
        context = self._context
        method = self._context.method
        if (method.attribute == "think" or method.name in MOVES) and not context.transaction.borrowed:
            self._block(DataMissing())  # the next tick repeats these, which is cheaper than a transaction
        if (chunk := terrain.chunk_at(key, wait=True)) is not None:
            return chunk
        oid, name = self._name(terrain, key)
        if context.can_restart:
            self._block(MustBorrow({oid: name}))
        return self._block(DataMissing(oid, is_overdue=self._terrains.replicas.is_overdue(oid)))

    def tile(self, terrain: Terrain, key: ChunkKey, layer: int, index: int) -> int:
        """Return the ID of a tile."""
        self.used[terrain, key] = None
        changed = self._changes.get((terrain, key), {}).get(terrain.layers[layer])
        if changed is None:
            return self.require(terrain, key).layers[layer][index]
        return terrain.loaded[key].base.layers[layer][index] if (tile := changed[index]) is None else tile

    def set_tile(self, terrain: Terrain, column: int, row: int, layer: int, tile: int) -> None:
        """Set the ID of a tile."""
        if not self._context.can_restart:
            raise TypeError(
                AdvisesCall(
                    f"{self._context.method.name} cannot change tiles; use ctx.call to run a method that does"
                )
            )
        if not (hasattr(tile, "__index__") and 0 <= (tile := as_integer(tile)) <= MAX_TILE_ID):
            raise ValueError(
                f"set_tile: the tile must be an integer ID from 0 to {MAX_TILE_ID}, not {tile!r:.40}; the ID "
                'of a character is ord("#")'
            )
        key, index = locate(column, row)
        changes = self._edit(terrain, key)
        base = terrain.loaded[key].base
        if (name := terrain.layers[layer]) not in changes:
            changes[name] = [None] * CHUNK_AREA
        changes[name][index] = None if tile == base.layers[layer][index] else tile
        self._paint(terrain, key, index)

    def set_footprint(self, entity: Entity, is_present: bool) -> None:
        """See `TileUse`."""
        terrain = self._terrains.open(self._context, entity.DECLARATION.world.name, entity.place)
        for key, blocker in footprint(entity).items():
            self._edit(terrain, key)
            if is_present:
                self._blockers[terrain, key][entity.oid] = blocker
            else:
                self._blockers[terrain, key].pop(entity.oid, None)
            if entity.DECLARATION.blocks:
                self._paint(terrain, key, *(index % CHUNK_AREA for index in blocker[1]))

    def blockers(self, terrain: Terrain, key: ChunkKey) -> Mapping[int, Blocker]:
        """Return the entities that cover a chunk's tiles."""
        self.used[terrain, key] = None
        if (terrain, key) in self._blockers:
            return self._blockers[terrain, key]
        self.require(terrain, key)
        return cached_blockers(terrain.loaded[key].data.blockers)

    def _edit(self, terrain: Terrain, key: ChunkKey) -> Changes:
        """Return a chunk's changes for editing: by layer, each tile's ID, or None if it is unchanged."""
        self.used[terrain, key] = None
        self._check_size()
        if (terrain, key) not in self._changes:
            self.require(terrain, key)
            data = terrain.loaded[key].data
            self._blockers[terrain, key] = read_blockers(data.blockers)
            self._changes[terrain, key] = terrain.ids.read(read_changes(data.changes))
        return self._changes[terrain, key]

    def _paint(self, terrain: Terrain, key: ChunkKey, *indexes: int) -> None:
        blocked = terrain.blocked_tiles(self._blockers[terrain, key])
        for index in indexes:
            ids = [self.tile(terrain, key, number, index) for number in range(len(terrain.layers))]
            flags = terrain.loaded[key].base.flags_with(index, ids, terrain.contents.tile_flags)
            column, row = tile_of(key, index)
            self._painted.append((terrain, column, row))
            terrain.paint_tile(column, row, flags | blocked.get(index, 0))

    def write(self) -> None:
        """See `TileUse`."""
        if self.needed is not None:
            raise self.needed
        if not self._changes:
            return
        self.used |= {
            (terrain, key): None for terrain, path in self.paths for key in terrain.keys_along(path)
        }
        self._check_size()
        names = {used: self._name(*used) for used in self.used}
        if not all(self._is_current(oid) for oid, _ in names.values()):
            self._block(MustBorrow(dict(names.values())))
        for (terrain, key), changes in self._changes.items():
            loaded = terrain.loaded[key]
            packed = pack_changes(terrain.ids.to_stored(changes))
            blockers = pack_blockers(self._blockers[terrain, key])
            if packed == loaded.data.changes and blockers == loaded.data.blockers:
                continue
            stored = self._open(*names[terrain, key])
            stored.changes = packed
            stored.blockers = blockers
            if terrain.contents.generate is not None and (not stored.ground or loaded.base.is_extended):
                stored.ground = loaded.base.pack_as_ground(terrain.layers, terrain.ids)

    def close(self) -> None:
        """See `TileUse`."""
        self._context.participant = None
        for terrain in self.opened:
            terrain.draft = None
        for terrain, column, row in self._painted:
            terrain.paint_tile(column, row, None)
        self._terrains.replicas.request_missing()

    def _check_size(self) -> None:
        if len(self.used) > HANDLER_CHUNKS:
            raise ValueError(
                f"a handler that changes tiles can use at most {HANDLER_CHUNKS} chunks of 32 × 32 "
                "tiles; spread the work over several handlers with ctx.call"
            )

    def _name(self, terrain: Terrain, key: ChunkKey) -> tuple[int, ChunkName]:
        return self._terrains.id_of(terrain, key), ChunkName(terrain.world.name, terrain.place, *key)

    def _is_current(self, oid: int) -> bool:
        """Whether nobody else can have changed a chunk since the handler has read it."""
        core = self._core
        is_here = core.router.is_local(oid) and oid not in core.dispatcher.store.lent
        return is_here or oid in self._context.transaction.borrowed

    def _open(self, oid: int, name: ChunkName) -> StoredChunk:
        kind = self._context.plugins.kinds.by_name[chunk_kind(name.world)]
        return cast(StoredChunk, self._context.transaction.include(oid, kind, name.fields))

    def _block(self, obstacle: Blocked) -> NoReturn:
        self.needed = obstacle
        raise obstacle
