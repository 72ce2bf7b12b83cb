"""Lists the entities that cover tiles in their stored chunks, where every group and every path finds them.

A handler's `spawn` and `remove` change that list in its own transaction. Every other change, such as a door's
field or an operator's command, is reported by the entity's zone in an exactly-once message. A blocker never
moves, so its messages come from one partition and stay in order. A new primary repeats them as it loads
zones, and so does a reload, which may have changed what blocks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final

from msgspec.structs import asdict, replace

from connserver.cluster.messages import Image
from connserver.protocol.ids import object_id
from connserver.protocol.model import pack
from connserver.protocol.routes import read_route
from connserver.world import Entity
from connserver.world.blocking import ONE_SQUARE
from connserver.world.floors import floors_of
from connserver.world.maps.chunks import CHUNK_AREA, Blocker, ChunkKey, pack_blockers, read_blockers
from connserver.world.places import split_place
from connserver.world.stored_chunk import chunk_kind
from partition.declared.world_table import WorldKind
from partition.features.core import Core
from partition.features.worlds.terrain.terrain import locate
from partition.kernel.handlers.effects import Outcome
from partition.kernel.scans import Scan
from partition.kernel.system_objects import StoredRecord
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.reruns import ChunkName
from partition.messages.world_operations import SetBlockers

if TYPE_CHECKING:
    from partition.features.worlds.terrain.terrains import Terrains

STALE_BLOCKERS_LOCAL: Final = 0xD_0001
"""Local ID of the `StaleBlockers`, in the group's first partition."""


def footprint(entity: Entity) -> dict[ChunkKey, Blocker]:
    """Return the tiles that an entity covers, by chunk. Those beyond the map's edge are left out."""
    declared = entity.DECLARATION
    x, y = read_route(entity.route).destination
    tiles = declared.world.map_of(entity.place)
    width, height = declared.size or ONE_SQUARE
    n = tiles.resolution
    name = declared.listed_as(entity._cs_is_blocking())
    rows = range(int(y) * n, min(int(y) + height, tiles.height) * n)
    columns = range(int(x) * n, min(int(x) + width, tiles.width) * n)
    view = floors_of(tiles.floor_at(read_route(entity.route).destination))
    floors = None if view is None else view.floors_under(columns, rows)
    by_chunk: dict[ChunkKey, Blocker] = {}
    for row in rows:
        for column in columns:
            key, index = locate(column, row)
            floor = 0 if floors is None else floors.get(row * tiles.width * n + column)
            if floor is None:  # it overhangs the edge of its floor here
                continue
            _, covered = by_chunk.setdefault(key, (name, []))
            covered.append(floor * CHUNK_AREA + index)
    return by_chunk


class _Listing(StoredRecord):
    """Reads a `StoredChunk`, whose kind is not declared while its world is not editable."""

    place: str = ""
    x: int = 0
    y: int = 0
    blockers: bytes = b""


class StaleBlockers(StoredRecord):
    """The worlds whose chunks may still list entities that a reload has made passable."""

    KIND: ClassVar[str] = "cs.chunk.stale"

    worlds: list[str]


class BlockerReports:
    """Both sides of the messages: that of the entities, and that of the chunks."""

    def __init__(self, core: Core, terrains: Terrains) -> None:
        self.unsent: dict[int, SetBlockers] = {}
        self._reported: dict[int, dict[int, Blocker | None]] = {}
        """By chunk and entity, what this group has last reported."""
        self._terrains = terrains
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._objects = core.objects
        self._outcomes = core.outcomes
        self._router = core.router
        self._scans = core.scans
        self._turn = core.turn
        self._stale_id = object_id(core.first_partition, STALE_BLOCKERS_LOCAL)
        core.router.handle(SetBlockers, self._store_blockers)

    def clear(self) -> None:
        """Forget the reports, so that all are repeated."""
        self._reported.clear()

    def report(self, entity: Entity, *, is_removed: bool = False) -> None:
        """Queue a message if an entity with a size is new or removed, or has begun or ceased to block."""
        world = self._dispatcher.plugins.worlds[entity.DECLARATION.world.name]
        if split_place(entity.place)[0] not in world.declared.maps:
            return
        terrain = self._terrains.get(world, entity.place)
        for key, tiles in footprint(entity).items():
            chunk = self._terrains.id_of(terrain, key)
            reported = self._reported.setdefault(chunk, {})
            blocker = None if is_removed else tiles
            if entity.oid not in reported or reported[entity.oid] != blocker:
                reported[entity.oid] = blocker
                self._queue(chunk, ChunkName(world.name, entity.place, *key), {entity.oid: blocker})
            if is_removed:
                del reported[entity.oid]
                if not reported:
                    del self._reported[chunk]

    def restore(self, chunk: int, name: ChunkName) -> None:
        """Repeat the reports to a chunk that lists no blockers, in case an operator has deleted it."""
        if any(self._reported.get(chunk, {}).values()):
            self._queue(chunk, name, self._reported[chunk])

    def drop_unreported(self, former: WorldKind) -> None:
        """Unlist the entities whose removal is no longer reported after a reload, by their kind or map."""
        kinds, maps = self._reported_in(former.name)
        if kinds.issuperset(former.listed_kinds) and maps.issuperset(former.declared.maps):
            return
        if self._store.count(chunk_kind(former.name)):
            stale = self._objects.get(self._stale_id, StaleBlockers) or StaleBlockers([])
            self._objects.put(self._stale_id, StaleBlockers(sorted({*stale.worlds, former.name})))
            self.load()

    def load(self) -> None:
        """Continue `drop_unreported`, if it is unfinished."""
        if stale := self._objects.get(self._stale_id, StaleBlockers):
            self._scans.start("blockers", self._drop_stale(stale))

    def _drop_stale(self, stale: StaleBlockers) -> Scan:
        for world in stale.worlds:
            for partition in self._store.partitions(chunk_kind(world)):
                yield self._drop_in(world, partition)
        self._objects.delete(self._stale_id, StaleBlockers.KIND)

    def _reported_in(self, name: str) -> tuple[set[str], set[str]]:
        """Return the listed kinds and the maps of a world."""
        world = self._dispatcher.plugins.worlds.get(name)
        return (set(world.listed_kinds), set(world.declared.maps)) if world else (set(), set())

    def _drop_in(self, world: str, partition: int) -> int:
        """Clean up the chunks of one partition, and return their number."""
        kinds, maps = self._reported_in(world)
        oids = self._store.ids_in(chunk_kind(world), partition)
        for oid in oids:
            if chunk := self._objects.get(oid, _Listing, chunk_kind(world)):
                kept = kinds if split_place(chunk.place)[0] in maps else ()
                listed = read_blockers(chunk.blockers)
                dropped: dict[int, Blocker | None] = {
                    entity: (kind, []) for entity, (kind, _) in listed.items() if kind not in kept
                }
                self._queue(oid, ChunkName(world, chunk.place, chunk.x, chunk.y), dropped)
        self.send()
        return len(oids)

    def _queue(self, chunk: int, name: ChunkName, blockers: dict[int, Blocker | None]) -> None:
        if blockers:
            message = SetBlockers(chunk, name, [], self._turn.world_time)
            self.unsent.setdefault(chunk, message).blockers.extend(blockers.items())

    def send(self) -> None:
        """Send one message to each chunk with news."""
        while self.unsent:
            self._router.send(*self.unsent.popitem())

    def _store_blockers(self, message: SetBlockers) -> None:
        """Write the image directly, because neither a memory limit nor a reload may refuse the change."""
        if self._outcomes.executor.wait_if_lent(message.chunk, message):
            return
        data = self._terrains.replicas.read(message.chunk)
        if data is None or self._store.is_damaged(message.chunk):
            return
        before = read_blockers(data.blockers)
        after = dict(before)
        for oid, blocker in message.blockers:
            if blocker is None:
                after.pop(oid, None)
                continue
            name, covered = blocker
            if covered:
                after[oid] = blocker
            elif oid in after and after[oid][0] == name:  # see `SetBlockers`
                del after[oid]
        if after != before:
            fields = message.name.fields | asdict(replace(data, blockers=pack_blockers(after)))
            image = Image(message.chunk, chunk_kind(message.name.world), 1, pack(fields))
            self._store.put(image)
            outcome = self._dispatcher.record_cause(Outcome(images=[image]), SYSTEM_CALLER, "world.blockers")
            self._terrains.replicas.applies_since[message.chunk] = message.at
            self._outcomes.apply(outcome, SYSTEM_CALLER)
