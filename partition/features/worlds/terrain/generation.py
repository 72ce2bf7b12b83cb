"""Generates the chunks that a group's terrains ask for: in a worker on a thread, and otherwise at once.

A *job* is one call of the game's function, for one chunk. In a worker it has these states:

    (none) ──tiles──▶ WANTED ──advance──▶ ON THE THREAD ──returns──▶ CACHED ──evicted──▶ (none)
                        ▲                       │ fails
                        └──────keep_only───── PAUSED

A job is in `_wanted` until it is cached, or until `keep_only` finds that nobody needs it. Meanwhile its
terrain gets a *stand-in* if there is one: the chunk as it was generated before a failover or a reload.
Without a stand-in, a handler that needs the tiles now (`wait`) runs the function itself, within its own time
limit.

Invariants:

* A failure yields no substitute ground. Without a stand-in the chunk stays unknown, so nothing is built on
  it, and its spawn points keep their entities.
* A handler does not repeat a job in `_failed`. It gets the incident of the earlier failure. The thread
  retries it with each `keep_only`, which is every `terrains.UNLOAD_INTERVAL_S`.
* The thread only runs jobs. The cache and the terrains change on the event loop.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from connserver.errors import ClientError
from connserver.plugin.source_lines import source_of
from connserver.world.maps.chunks import CHUNK_TILES, ChunkKey, ChunkTiles
from connserver.world.maps.contents import Contents
from connserver.world.places import split_place
from partition.declared.world_table import WorldKind
from partition.features.core import Core
from partition.features.worlds.spawn_points import check_generated
from partition.features.worlds.terrain.generator_thread import GeneratorThread
from partition.features.worlds.terrain.stand_ins import StandIns
from partition.features.worlds.terrain.terrain import Terrain
from partition.features.worlds.zone import Zone

CACHED_CHUNKS: Final = 1024
"""Terrains hold the chunks near players themselves. These serve players who return, and distant queries."""

UNRANKED_JOBS: Final = 8
RANKING_INTERVAL_S: Final = 0.25
"""Ranking visits every avatar. It is therefore skipped for a few jobs, and done only this often for more."""


class _Job(NamedTuple):
    world: WorldKind
    place: str
    key: ChunkKey

    @property
    def contents(self) -> Contents:
        return self.world.declared.maps[split_place(self.place)[0]].contents

    def run(self) -> ChunkTiles:
        contents = self.contents
        assert contents.generate is not None
        ground = contents.generate(split_place(self.place)[1], self.key)
        ground.spawns = check_generated(self.world, ground.spawns)
        return ChunkTiles.of_ground(ground, list(ground.layers), contents.tile_flags)


class Generation:
    """The generated chunks of a group. Only `tiles` is called within handlers, and it takes no lock."""

    def __init__(self, core: Core, stand_ins: StandIns) -> None:
        self.uses_thread = False
        """Set by a worker."""
        self.thread = GeneratorThread(_Job.run)
        self._core = core
        self._cache: OrderedDict[_Job, ChunkTiles] = OrderedDict()
        self._wanted: dict[_Job, Terrain] = {}
        self._is_assigned = True
        """Whether the thread knows the wanted jobs."""
        self._ranked_at = -inf
        self._stand_ins = stand_ins
        self._failed: dict[_Job, str] = {}
        """The incidents of the jobs that have failed. Only the thread tries them again."""
        self._paused: set[_Job] = set()
        """The jobs that have failed since the last `keep_only`."""
        self._incidents: dict[tuple[str, type[BaseException]], str] = {}
        """By map and type of exception, so that a faulty function is reported once and not for each chunk."""

    @property
    def is_busy(self) -> bool:
        """Whether the thread has jobs or results, or is about to get some."""
        return self.thread.is_busy or bool(self._wanted and not self._is_assigned)

    def tiles(self, terrain: Terrain, key: ChunkKey, *, wait: bool) -> ChunkTiles | None:
        """Return a chunk, or None until it is ready. With `wait`, generate it now or raise ClientError."""
        job = _Job(terrain.world, terrain.place, key)
        if job in self._cache:
            self._cache.move_to_end(job)
            if self.uses_thread:
                self._stand_ins.unsaved.append((terrain, key, self._cache[job]))
            return self._cache[job]
        if self.uses_thread:
            # Also with `wait`: if the handler's time limit interrupts the function, the thread takes over.
            if job not in self._wanted:
                self._is_assigned = False
                self._wanted[job] = terrain
            if (former := self._stand_ins.get(terrain, key)) is not None:
                return former
            if not wait:
                terrain.generating.add(key)
                return None
        if job not in self._failed:
            try:
                self._finish(job, job.run())
            except (Exception, SystemExit) as error:  # `sys.exit()` in a game must not end the worker
                self._finish(job, error)
            self._is_assigned = False  # the thread may still have this job in its queue
        if wait and job in self._failed:
            reason = f"this part of the map could not be generated; incident {self._failed[job]}"
            raise ClientError("plugin_error", reason, incident=self._failed[job])
        # Going through the cache also saves the new chunk as a stand-in.
        return self.tiles(terrain, key, wait=False) if job in self._cache else None

    def advance(self, zones: Iterable[Zone]) -> None:
        """Give the thread its new jobs, and take the finished ones."""
        self._stand_ins.save()
        if not (self._wanted or self.thread.is_busy):
            return
        now = self._core.turn.world_time
        is_short = len(self._wanted) <= UNRANKED_JOBS
        if not self._is_assigned and (is_short or now >= self._ranked_at + RANKING_INTERVAL_S):
            self.thread.assign(self._by_urgency(() if is_short else zones))
            self._is_assigned = True
            if not is_short:
                self._ranked_at = now
        for job, result in self.thread.poll().items():
            terrain = self._wanted.get(job)
            self._finish(job, result)
            if terrain is not None and isinstance(result, ChunkTiles):
                shown = terrain.loaded.get(job.key)
                # Players see a stand-in, and a reloaded function has produced something else. Unload it, so
                # that `chunk_at` builds the chunk on the new ground.
                if shown and (shown.base.layers, shown.base.spawns) != (result.layers, result.spawns):
                    terrain.install(job.key, None)
                terrain.chunk_at(job.key)

    def _by_urgency(self, zones: Iterable[Zone]) -> list[_Job]:
        """Order the jobs: missing chunks, outdated ones, failed ones, each by the distance to an avatar."""
        terrains = {(job.world, job.place): terrain for job, terrain in self._wanted.items()}
        distances: dict[tuple[WorldKind, str, ChunkKey], float] = dict.fromkeys(self._wanted, inf)
        for zone in zones:
            world = zone.world
            place = zone.region.place
            reach = zone.world.declared.sight
            if (terrain := terrains.get((world, place))) is None:
                continue
            for x, y in zone.avatar_positions(self._core.turn.world_time):
                for key in terrain.keys_near(x, y, reach):
                    if (known := distances.get((world, place, key))) is not None:
                        dx, dy = x - (key[0] + 0.5) * CHUNK_TILES, y - (key[1] + 0.5) * CHUNK_TILES
                        distances[world, place, key] = min(known, max(abs(dx), abs(dy)))
        return sorted(
            (job for job in self._wanted if job not in self._paused),
            key=lambda job: (job in self._failed, job.key in self._wanted[job].loaded, distances[job]),
        )

    def _finish(self, job: _Job, result: ChunkTiles | BaseException) -> None:
        if isinstance(result, BaseException):
            self._failed[job] = self._report(job, result)
            self._paused.add(job)
            return
        self._cache[job] = result
        self._failed.pop(job, None)
        if job in self._wanted:
            self._wanted[job].generating.discard(job.key)
            del self._wanted[job]
        if len(self._cache) > CACHED_CHUNKS:
            self._cache.popitem(last=False)

    def _report(self, job: _Job, error: BaseException) -> str:
        """Return the ID of the incident for a failed job."""
        fault = f"{job.world.name}:{split_place(job.place)[0]}", type(error)
        if fault not in self._incidents:
            assert job.contents.generate is not None
            dispatcher = self._core.dispatcher
            avatar = job.world.avatar
            x, y = job.key
            # Incidents belong to a `Method`, which a generator is not. Any of the world's methods can serve
            # as the template.
            method = replace(
                dispatcher.plugins.internal_of(avatar.cls._remove),
                name=f"{job.world.name}.generate",
                plugin=avatar.kind.plugin,
                source=source_of(job.contents.generate),
            )
            error.add_note(f"in the chunk at ({x * CHUNK_TILES}, {y * CHUNK_TILES}) of {job.place!r}")
            self._incidents[fault] = dispatcher.report_failure(method, error)
        return self._incidents[fault]

    def keep_only(self, needed: Mapping[Terrain, Collection[ChunkKey]]) -> None:
        """Forget the jobs of all other chunks, and try the failed ones again."""
        for terrain in needed:
            terrain.generating.clear()
        self._stand_ins.keep_only(needed)
        self._wanted = {
            job: terrain for job, terrain in self._wanted.items() if job.key in needed.get(terrain, ())
        }
        self._failed = {job: incident for job, incident in self._failed.items() if job in self._wanted}
        self._paused.clear()
        self._is_assigned = False

    def restart(self) -> None:
        """Forget the work of former plugins."""
        for collection in (self._cache, self._wanted, self._failed, self._paused, self._incidents):
            collection.clear()
        if self.uses_thread:
            self.thread.cancel()
