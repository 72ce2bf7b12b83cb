"""Stores the generated chunks of lasting instances, so that a new generator leaves players' homes alone.

A generated map normally stores only the changes to a chunk. Its *ground*, the tiles below those changes, is
generated again when needed, so a new version of the game's function could put a lake under a player's house.
An instance is *lasting* if it has an owner, or is kept for longer than the default. Its ground is stored too.

* An instance of up to MAX_WHOLE_CHUNKS is stored *whole*, including the chunks that nobody has seen.
* A larger one stores each chunk after it is first loaded.

Invariants:

* The keeper never replaces stored ground, and preserves a chunk's changes and blockers.
* Tasks exist only in memory. After a failover, `keep` repeats that of a small instance unless
  `StoredInstance.is_whole` is set, and loading a chunk without ground calls `note_generated` again.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice, product
from math import ceil, inf
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import asdict

from connserver.cluster.messages import Image
from connserver.protocol.model import pack
from connserver.protocol.records import replace
from connserver.world import World
from connserver.world.maps.chunks import CHUNK_AREA, CHUNK_TILES, ChunkKey
from connserver.world.places import split_place
from connserver.world.stored_chunk import chunk_kind
from partition.declared.world_table import WorldKind
from partition.features.core import Core
from partition.features.worlds.layout import place_of, world_of
from partition.features.worlds.records import StoredInstance, instance_id
from partition.features.worlds.terrain.terrain import Terrain
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.reruns import ChunkName
from partition.objects.memory import Demand, MemoryLimitReached

if TYPE_CHECKING:
    from partition.features.worlds.terrain.terrains import Terrains

MAX_WHOLE_CHUNKS: Final = 64
"""A larger instance stores each chunk when it is first loaded."""

BATCH: Final = 4
"""How many instances are worked on at a time, which bounds the generator's queue after an upgrade."""

CHUNKS_PER_STEP: Final = 4
STEP_S: Final = 0.02
"""Packing a chunk takes about a millisecond, so a worker stores only a few between its requests."""

TURN_S: Final = 10.0
"""After this time in the batch, an instance whose generator fails makes room for others."""


class _Task(Struct):
    """The chunks that one instance still has to store. `began_at`: when it entered the batch, or 0."""

    keys: set[ChunkKey]
    is_whole: bool = False
    began_at: float = 0.0


class ChunkKeeper:
    """The chunks that have yet to be stored, by zone. A new primary finds them again."""

    def __init__(self, core: Core, terrains: Terrains) -> None:
        self.tasks: OrderedDict[str, _Task] = OrderedDict()
        self.has_news = False
        """Whether an instance has been created since `store_ready`."""
        self.due_at = inf
        """When `store_ready` can make progress, in Unix time. Otherwise once a second is enough."""
        self._core = core
        self._terrains = terrains

    def clear(self) -> None:
        """Forget the work for former plugins."""
        self.tasks.clear()
        self.due_at = inf

    def _lasting_world(self, stored: StoredInstance | None) -> WorldKind | None:
        """Return an instance's world if its map is generated, and it is owned or kept unusually long."""
        if stored is None:
            return None
        world = self._core.dispatcher.plugins.worlds.get(world_of(stored.zone))
        if world is None:
            return None
        place = place_of(stored.zone)
        tiles = world.declared.maps.get(split_place(place)[0])
        is_generated = tiles is not None and tiles.contents.generate is not None
        is_lasting = stored.owner or world.declared.kept_s(place) > World.DEFAULT_KEPT_S
        return world if is_generated and is_lasting else None

    def keep(self, stored: StoredInstance, *, is_urgent: bool) -> None:
        """Begin to store an instance, if it is lasting.

        `is_urgent` puts it first, so that a new home does not wait behind all those found while loading.
        """
        if stored.is_whole or (world := self._lasting_world(stored)) is None:
            return
        tiles = world.declared.map_of(place_of(stored.zone))
        place = place_of(stored.zone)
        columns, rows = ceil(tiles.width / CHUNK_TILES), ceil(tiles.height / CHUNK_TILES)
        if columns * rows <= MAX_WHOLE_CHUNKS:
            self.tasks[stored.zone] = _Task(set(product(range(columns), range(rows))), is_whole=True)
            self.tasks.move_to_end(stored.zone, last=not is_urgent)
            self.has_news |= is_urgent
            self.due_at = 0.0
        elif (terrain := self._terrains.loaded.get((world.name, place))) is not None:
            # These may have been loaded before the instance became lasting, for example by getting an owner.
            for key in terrain.loaded:
                self.note_generated(terrain, key)

    def note_generated(self, terrain: Terrain, key: ChunkKey) -> None:
        """Note that a chunk has been loaded from the generator. This can happen within a handler."""
        if split_place(terrain.place)[1]:  # only the place of an instance has a second part
            zone = f"{terrain.world.name}:{terrain.place}"
            if zone in self.tasks or self._lasting_world(self._read(zone)) is not None:
                self.tasks.setdefault(zone, _Task(set())).keys.add(key)
                self.tasks.move_to_end(zone, last=False)

    def store_ready(self) -> None:
        """Store the chunks that have been generated, and ask for more."""
        self.has_news = False
        now = self._core.turn.world_time
        generation = self._terrains.generation
        # Without a thread, as in a `TestWorld`, chunks are generated at once, and one step stores the batch.
        allowance = budget = CHUNKS_PER_STEP if generation.uses_thread else BATCH * MAX_WHOLE_CHUNKS
        for zone, task in list(islice(self.tasks.items(), BATCH)):
            stored = self._read(zone)
            if stored is None or (world := self._lasting_world(stored)) is None:
                del self.tasks[zone]  # the instance was deleted, or is no longer lasting
                continue
            terrain = self._terrains.get(world, place_of(zone))
            for key in sorted(task.keys):
                if budget and self._store(terrain, key):
                    task.keys.remove(key)
                    budget -= 1
            task.began_at = task.began_at or now
            if not task.keys:
                del self.tasks[zone]
                if task.is_whole:
                    self._core.objects.put(instance_id(zone), replace(stored, is_whole=True))
            elif now - task.began_at > TURN_S:
                task.began_at = 0.0
                self.tasks.move_to_end(zone)
        # If nothing was stored and the generator is idle, the tasks are stuck on a loan, on memory or on a
        # failing function. Polling them every STEP_S would only waste time.
        is_advancing = self.tasks and (budget < allowance or generation.is_busy)
        self.due_at = self._core.turn.now + STEP_S if is_advancing else inf

    def _read(self, zone: str) -> StoredInstance | None:
        return self._core.objects.get(instance_id(zone), StoredInstance)

    def _store(self, terrain: Terrain, key: ChunkKey) -> bool:
        """Store a chunk's ground if that is needed. Returns False if it must be tried again later."""
        dispatcher = self._core.dispatcher
        oid = self._terrains.id_of(terrain, key)
        data = self._terrains.replicas.read(oid)
        # Nothing to do: the chunk is in another group, has its ground, or is damaged and must not be
        # overwritten.
        if data is None or data.ground or dispatcher.store.is_damaged(oid):
            return True
        # A transaction has borrowed the chunk, or it is not generated yet; `chunk_at` asks for that.
        if oid in dispatcher.store.lent or terrain.chunk_at(key) is None:
            return False
        if dispatcher.memory is not None:
            try:
                dispatcher.memory.check(Demand(CHUNK_AREA, CHUNK_AREA, 1), dispatcher.store.size)
            except MemoryLimitReached:
                return False
        ground = terrain.loaded[key].base.pack_as_ground(terrain.layers, terrain.ids)
        name = ChunkName(terrain.world.name, terrain.place, *key)
        image = Image(oid, chunk_kind(name.world), 1, pack(name.fields | asdict(data) | {"ground": ground}))
        dispatcher.store.put(image)
        outcome = dispatcher.record_cause(Outcome(images=[image]), SYSTEM_CALLER, "world.chunk")
        self._core.outcomes.apply_images(outcome)
        return True
