"""Spawns the entities of a map's spawn points.

A spawn point is in its zone's partition, which is therefore the home of its entity. It is *occupied* while
that entity has a body or a locator there, and *vacant* while it has a `Vacancy`. Any other point has never
spawned, so a map can gain points in a reload. The entity of a point that the map no longer has is removed, or
moving a point would duplicate it.

The points of a generated map become known chunk by chunk, as avatars come near. Until then, the entities and
vacancies of a chunk are left alone.

A point's stored name is `ZONE#KIND@X,Y`, followed by `+N` for further points of that kind on one tile.

Invariant: a spawn point has at most one entity, because a vacancy ends in the entry that spawns the next.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import islice
from math import dist
from typing import Final

from connserver.protocol.elevations import elevated
from connserver.protocol.ids import partition_of
from connserver.world.blocking import ONE_SQUARE
from connserver.world.declarations import VIEW_CELLS
from connserver.world.entity import create_entity
from connserver.world.maps.chunks import ChunkKey, Spawn
from connserver.world.places import split_place
from partition.context.context import RunContext
from partition.declared.world_table import EntityKind, SpawnPoint
from partition.features.core import Core
from partition.features.worlds.layout import is_instance, zone_address
from partition.features.worlds.records import Locator, Vacancy, instance_id
from partition.features.worlds.server_runs import world_method
from partition.features.worlds.spawn_points import chunk_of_point, generated_points
from partition.features.worlds.terrain.terrain import Terrain
from partition.features.worlds.zone import COLUMN, Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers import policies
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.system_objects import StoredRecord
from partition.kernel.waiting.postponed import PROBE_S
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import CallMode, CallObject
from partition.objects.record_ids import record_id

SPAWNS_PER_TICK: Final = 64
"""Per zone, so that a player who enters a new zone does not stall the others."""

MAX_RANKED_CELLS: Final = 256
"""How many cells that no player sees are compared per tick. A zone of the default size has no more."""

RETRY_S: Final = 5.0
"""The pause after a spawn has failed, for example for lack of memory, or has found its tile built over."""

LOAD_RETRY_S: Final = 0.5
"""The pause of a point whose chunk is being fetched or generated."""

SURVEY_CELLS: Final = VIEW_CELLS + 1
"""Generated chunks are populated this far from the middle of an avatar's cell, a little beyond its view."""


class _Body(StoredRecord):
    """The only field of a stored entity that a census decodes."""

    spawn_point: str = ""


class Population:
    """A zone's spawn points by name, and a heap of (due time, name) of those without an entity."""

    def __init__(self, *, is_generated: bool) -> None:
        self.is_generated = is_generated
        self.points: dict[str, SpawnPoint] = {}
        self.surveyed: dict[ChunkKey, Sequence[Spawn]] = {}
        """The generated chunks whose points are known."""
        self.awaited: set[ChunkKey] = set()
        """The chunks near avatars that have yet to be generated or fetched."""
        self.visited_cells: set[int] = set()
        """The cells around which all chunks are surveyed or awaited."""
        self.unmatched: dict[ChunkKey | None, dict[str, int | Vacancy]] = {}
        """The entity or vacancy of each point that is not known yet, by its chunk if the map is generated."""
        self.due: list[tuple[float, str]] = []
        self._waiting: dict[int, set[str]] = {}
        """The points that are due and have not had their turn, by cell."""

    def add_unmatched(self, name: str, record: int | Vacancy) -> None:
        """Remember the entity or vacancy of a point until that is known."""
        self.unmatched.setdefault(chunk_of_point(name) if self.is_generated else None, {})[name] = record

    def is_unsurveyed(self, name: str) -> bool:
        """Whether it is still unknown if the map has a point."""
        return self.is_generated and chunk_of_point(name) not in self.surveyed

    def matches(self, terrain: Terrain) -> bool:
        """Whether the surveyed chunks still have their points. Storing or resetting one can change them."""
        for key, spawns in self.surveyed.items():
            if (chunk := terrain.loaded.get(key)) is not None and chunk.base.spawns is not spawns:
                if chunk.base.spawns != spawns:
                    return False
                self.surveyed[key] = chunk.base.spawns
        return True

    def schedule(self, vacancy: Vacancy, now: float) -> None:
        """Schedule the respawn of a vacant point, if its kind respawns."""
        point = self.points.get(vacancy.spawn_point)
        if point is not None and point.kind.declared.respawn_s is not None:
            since = min(vacancy.since, now)  # it may have been stored with a wrong clock
            heappush(self.due, (since + point.kind.declared.respawn_s, vacancy.spawn_point))

    def take_due(self, zone: Zone, now: float) -> list[str]:
        """Remove and return the points to fill in this tick: those due that are nearest to an avatar."""
        points = self.points
        waiting = self._waiting
        names = []
        while self.due and self.due[0][0] <= now:
            _, name = heappop(self.due)
            if not points[name].is_buried:
                names.append(name)
        if not waiting and len(names) <= SPAWNS_PER_TICK:
            return list(dict.fromkeys(names))  # a point that was scheduled twice gets one entity
        for name in names:
            waiting.setdefault(zone.cell_at(points[name].x, points[name].y), set()).add(name)
        avatars = zone.avatar_positions(now) or [(0.0, 0.0)]
        # Rank the cells by a lower bound of their distance, so that the points of far ones are skipped.
        cells = []
        for cell in {*zone.watched(waiting), *islice(waiting, MAX_RANKED_CELLS)}:
            center = [(index + 0.5) * zone.cell_size for index in divmod(cell, COLUMN)]
            avatar = min(avatars, key=partial(dist, center))
            cells.append((dist(center, avatar) - zone.cell_size, cell, avatar))
        nearest: list[tuple[float, str, int]] = []  # (distance, name, cell)
        for min_distance, cell, avatar in sorted(cells):
            if len(nearest) == SPAWNS_PER_TICK and nearest[-1][0] < min_distance:
                break
            ranked = [(dist(avatar, (points[name].x, points[name].y)), name, cell) for name in waiting[cell]]
            nearest = sorted(nearest + ranked)[:SPAWNS_PER_TICK]
        for _, name, cell in nearest:
            waiting[cell].remove(name)
            if not waiting[cell]:
                del waiting[cell]
        return [name for _, name, _ in nearest]

    def postpone_blocked(self, names: Iterable[str], terrain: Terrain, now: float) -> list[str]:
        """Return the points that have room for their entities, and schedule the others again."""
        free = []
        for name in names:
            point = self.points[name]
            width, height = point.kind.declared.size or ONE_SQUARE
            squares = [(point.x + dx, point.y + dy) for dx in range(width) for dy in range(height)]
            squares = [square for square in squares if terrain.in_units._contains(*square)]
            if not all(terrain.in_units.is_known(*square) for square in squares):
                heappush(self.due, (now + LOAD_RETRY_S, name))
            elif all(_has_room(terrain, elevated(*square, point.elevation)) for square in squares):
                free.append(name)
            else:
                heappush(self.due, (now + RETRY_S, name))
        return free


class Spawner:
    """Fills the spawn points of awake zones."""

    def __init__(self, core: Core, zones: ZoneRegistry) -> None:
        self._zones = zones
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._objects = core.objects
        self._outcomes = core.outcomes
        self._router = core.router
        self._turn = core.turn

    def spawn_due(self, zone: Zone) -> None:
        """Spawn the entities of an awake zone that are due."""
        population = zone.population = zone.population or self._take_census(zone)
        now = self._turn.world_time
        if zone.world.declared.editable:
            terrain = self._zones.terrains.get(zone.world, zone.region.place)
            if not population.matches(terrain):
                population = zone.population = self._take_census(zone)
            if population.is_generated:
                self._survey(zone, population, terrain)
            names = population.postpone_blocked(population.take_due(zone, now), terrain, now)
        else:
            names = population.take_due(zone, now)
        if not names:
            return
        spawn = partial(_spawn, zone, [(name, population.points[name]) for name in names])
        partition = partition_of(zone.region.address)
        method = world_method(self._dispatcher.plugins, zone.world, "spawn", spawn)
        outcome = self._outcomes.executor.execute_now(
            Invocation(policies.SETUP, method, None, SYSTEM_CALLER, partition=partition)
        )
        for name in names:
            if outcome.error is not None:
                heappush(population.due, (now + (PROBE_S if outcome.is_skipped else RETRY_S), name))
            elif (vacancy := _vacancy_id(name)) in self._store:
                self._objects.delete(vacancy, Vacancy.KIND)
        self._outcomes.apply(outcome, SYSTEM_CALLER)

    def _take_census(self, zone: Zone) -> Population:
        """Build a zone's population from its map, and from its stored entities and vacancies."""
        region = zone.region
        map_name = split_place(zone.region.place)[0]
        population = Population(is_generated=zone.world.declared.maps[map_name].contents.generate is not None)
        for name, entity in self._occupants(zone).items():
            population.add_unmatched(name, entity)
        for _, vacancy in self._vacancies(zone.name):
            population.add_unmatched(vacancy.spawn_point, vacancy)
        points = zone.world.spawn_points[map_name]
        first, end = (bisect_left(points, x, key=lambda point: point.x) for x in (region.left, region.right))
        self._add_points(zone, population, points[first:end], None)
        return population

    def _survey(self, zone: Zone, population: Population, terrain: Terrain) -> None:
        """Add the points of the generated chunks that avatars have come near."""
        region = zone.region
        reach = SURVEY_CELLS * zone.cell_size
        for cell in zone.avatar_cells() - population.visited_cells:
            x, y = ((index + 0.5) * zone.cell_size for index in divmod(cell, COLUMN))
            left, right = max(x - reach, region.left), min(x + reach, region.right - 1)
            top, bottom = max(y - reach, region.top), min(y + reach, region.bottom - 1)
            keys = terrain.keys_within(left, top, right, bottom)
            population.awaited.update(key for key in keys if key not in population.surveyed)
            population.visited_cells.add(cell)
        for key in sorted(population.awaited):
            if (chunk := terrain.chunk_at(key)) is not None:
                population.awaited.remove(key)
                population.surveyed[key] = chunk.spawns
                self._add_points(zone, population, generated_points(zone.world, chunk.spawns), key)

    def _add_points(
        self, zone: Zone, population: Population, points: Iterable[SpawnPoint], key: ChunkKey | None
    ) -> None:
        """Add a zone's share of the points of a map or generated chunk, and clean up after former ones."""
        region = zone.region
        records = population.unmatched.pop(key, {})
        for point in points:
            if region.left <= point.x < region.right and region.top <= point.y < region.bottom:
                name = f"{zone.name}#{point.name}"
                population.points[name] = point
                if (record := records.pop(name, None)) is None:
                    heappush(population.due, (0.0, name))
                elif isinstance(record, Vacancy):
                    population.schedule(record, self._turn.world_time)
        kinds = {kind.kind.name: kind for kind in zone.world.kinds}
        # The remaining records belong to points that the map no longer has.
        for name, record in sorted(records.items()):
            if isinstance(record, Vacancy):
                self._objects.delete(_vacancy_id(name), Vacancy.KIND)
            # An entity whose kind is no longer declared stays stored, like any other object.
            elif (kind := kinds.get(name.rpartition("#")[2].partition("@")[0])) is not None:
                self.remove(record, kind, SYSTEM_CALLER)

    def remove(self, entity: int, kind: EntityKind, caller: Caller) -> None:
        """Remove an entity, wherever it is."""
        method = f"{kind.kind.plugin}.{kind.kind.name}._remove"
        call = CallObject(target=entity, method=method, arguments={}, caller=caller, continuation=0)
        self._router.send(entity, call.in_mode(CallMode.SERVER))

    def _occupants(self, zone: Zone) -> dict[str, int]:
        """Return the entities that a zone's spawn points have, wherever they are, by the point's name."""
        partition = partition_of(zone.region.address)
        occupants = {
            each.spawn_point: each.entity for _, each in self._objects.in_partition(Locator, partition)
        }
        for kind in zone.world.kinds:
            if kind.is_avatar:
                continue
            # Read from the images, so that an entity that cannot be loaded still occupies its point.
            for body in self._store.of_kind(kind.kind, partition):
                if (stored := self._objects.get(body, _Body, kind.kind.name)) is not None:
                    occupants[stored.spawn_point] = body
        return {name: entity for name, entity in occupants.items() if _zone_of(name) == zone.name}

    def _vacancies(self, zone: str) -> list[tuple[int, Vacancy]]:
        records = self._objects.in_partition(Vacancy, partition_of(zone_address(zone)))
        return [(oid, vacancy) for oid, vacancy in records if _zone_of(vacancy.spawn_point) == zone]

    def vacate(self, spawn_point: str) -> None:
        """Note that the entity of a spawn point has been removed."""
        name = _zone_of(spawn_point)
        population = self._zones.loaded[name].population if name in self._zones.loaded else None
        if is_instance(name) and instance_id(name) not in self._store:
            return
        vacancy = Vacancy(spawn_point, self._turn.world_time)
        if population is not None:
            if population.is_unsurveyed(spawn_point):
                population.add_unmatched(spawn_point, vacancy)
            elif spawn_point in population.points:
                population.schedule(vacancy, self._turn.world_time)
            else:
                return
        self._objects.put(_vacancy_id(spawn_point), vacancy)

    def reset(self, zone: Zone) -> None:
        """Forget the vacancies of an instance that is being cleared."""
        for oid, _ in self._vacancies(zone.name):
            self._objects.delete(oid, Vacancy.KIND)
        zone.population = None


def _spawn(zone: Zone, points: list[tuple[str, SpawnPoint]], ctx: RunContext) -> None:
    for name, point in points:
        place = zone.region.place
        position = point.position
        create_entity(point.kind.cls, place, position, dict(point.fields), zone=zone.name, spawn_point=name)


def _has_room(terrain: Terrain, point: tuple[float, float]) -> bool:
    """Whether a point is free, or the map's author has put it into a wall, beside which it then spawns."""
    if (tiles := terrain.in_units.floor_at(point)).is_free(*point):
        return True
    declared = terrain.world.declared.map_of(terrain.place).floor_at(point)
    is_in_wall = terrain.contents.generate is None and not declared.is_free(*point)
    return is_in_wall and tiles.nearest_free(*point) is not None


def _zone_of(spawn_point: str) -> str:
    return spawn_point.rpartition("#")[0]


def _vacancy_id(spawn_point: str) -> int:
    return record_id(Vacancy.KIND, spawn_point, zone_address(_zone_of(spawn_point)))
