"""Keeps the routes in editable worlds clear of walls.

Routes are indexed by chunk. Those near a changed tile are cut at once, which is cheap, and ticks find their
detours. Only transient fields change and no handler runs, so this also works on lent entities.

*Scenery* is the kinds that stay inside a wall that is built on them; see `is_scenery`. A *backdated key* is a
steering input that takes effect in the past. Rectangles are (left, top, right, bottom), all inclusive.

Invariant: a watched route touches no wall, not even on the part that has been walked. A backdated key
therefore never starts in a wall. And if a zone takes over a route that does touch one, the wall was built
during the handover or failover, and the entity is put back before it. `trails` does the same for
walls of which this group hears late.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Container, Iterator
from math import ceil, dist, inf
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from connserver.protocol.routes import Route, read_route
from connserver.world import Entity
from connserver.world.declarations import HANDOVER_MARGIN
from connserver.world.intents import DETOUR, INTENT, LAND
from connserver.world.maps.chunks import ANY_SOLID, CHUNK_AREA, CHUNK_TILES, ChunkKey
from connserver.world.maps.grid import MAX_SEARCH_TILES, POCKET_TILES, Tile
from connserver.world.places import Point, split_place
from partition.features.core import Core
from partition.features.worlds.entries import Entry
from partition.features.worlds.terrain import trails
from partition.features.worlds.terrain.repairs import Repair, is_scenery
from partition.features.worlds.terrain.routes import standing_at, tile_at
from partition.features.worlds.terrain.terrain import Terrain, tile_of
from partition.features.worlds.zone import Zone
from partition.messages.world_operations import Stretch

if TYPE_CHECKING:
    from partition.features.worlds.zones import ZoneRegistry

SEARCHED_CHUNKS_PER_S: Final = 50
"""A chunk takes milliseconds to load, but a search must end before unused chunks are unloaded again."""

_SOLID_BITS: Final = int.from_bytes(bytes([ANY_SOLID]) * CHUNK_AREA)
"""Selects the solid bits of every tile from a chunk's flags, read as one integer."""


class Watch(Struct, eq=False):
    """An entity's place in the index. `bounds` has the tiles of its `route`, and those next to them."""

    zone: Zone
    entry: Entry
    terrain: Terrain
    route: Route | None = None
    bounds: tuple[int, int, int, int] = (0, 0, 0, 0)
    span: tuple[int, ...] = ()
    """The same rectangle in chunks, which are the `keys`."""
    keys: tuple[ChunkKey, ...] = ()
    is_verified: bool = True
    """False until a route that this zone has taken over has been compared with all its chunks."""
    version: int = 0
    """`Terrain.version` when the route was last compared with the tiles."""
    searched_tiles: int = 0
    """For an avatar that waits at a solid start: the radius that was searched without finding open ground."""
    trail: trails.Trail | None = None
    """Kept from the time at which it first comes near a zone of another group."""


class Obstacles:
    """The routes of a group's entities, except those of scenery."""

    def __init__(self, core: Core, zones: ZoneRegistry) -> None:
        self.by_chunk: dict[tuple[Terrain, ChunkKey], dict[Watch, None]] = {}
        """The routes near each chunk. Here and below, a `dict[Watch, None]` is an ordered set."""
        self.waiting: dict[Watch, None] = {}
        """The entities that wait for a detour, a landing or chunks."""
        self._watches: dict[Entry, Watch] = {}
        self._with_trails: dict[Watch, None] = {}
        self._router = core.router
        self._zones = zones
        self._store = core.dispatcher.store
        self._outcomes = core.outcomes
        self._turn = core.turn
        self._dispatcher = core.dispatcher
        self._reported_maps: set[tuple[str, str]] = set()

    def clear(self) -> None:
        """Forget the zones and maps of former plugins."""
        self.by_chunk.clear()
        self.waiting.clear()
        self._watches.clear()
        self._with_trails.clear()
        self._reported_maps.clear()

    def is_verified(self, entry: Entry) -> bool:
        """Whether an entity's route is known to be clear."""
        return entry not in self._watches or self._watches[entry].is_verified

    # --- the index ---

    def watch(self, entity: Entity, zone: Zone, entry: Entry, is_new: bool) -> None:
        """Note the route of an entity that has changed, or that `is_new` in its zone."""
        if (watch := self._watches.get(entry)) is None:
            if not (entity.cs_intent or entry.route.speed) and is_scenery(entry.kind):
                return
            terrain = self._zones.terrains.get(zone.world, zone.region.place)
            watch = self._watches[entry] = Watch(zone, entry, terrain)
        if is_new or watch.route is not entry.route:
            watch.is_verified = not is_new
            if is_new:
                watch.route = None  # it has been elsewhere since
                if watch.trail:
                    watch.trail.clear()
            self._index(watch)
            if is_new or entity.cs_intent == LAND:
                self._repair(watch, self._turn.world_time)

    def _index(self, watch: Watch) -> None:
        """List an entity under the chunks of its current route, and add the former route to its trail."""
        former = watch.route
        route = watch.entry.route
        if watch.trail is not None and former is not None:
            horizon = min(self._turn.world_time - trails.RECENT_S, self._zones.terrains.replicas.horizon)
            trails.extend(watch.trail, former, route, horizon)
        watch.route = route
        bounds = route.bounds()
        left, top = tile_at(watch.terrain, bounds[:2])
        right, bottom = tile_at(watch.terrain, bounds[2:])
        left, top, right, bottom = watch.bounds = left - 1, top - 1, right + 1, bottom + 1
        span = left // CHUNK_TILES, top // CHUNK_TILES, right // CHUNK_TILES, bottom // CHUNK_TILES
        if span != watch.span:
            self._unindex(watch)
            watch.span = span
            watch.keys = tuple(watch.terrain.keys_within(*watch.bounds))
            for key in watch.keys:
                self.by_chunk.setdefault((watch.terrain, key), {})[watch] = None
            if watch.trail is None and self._is_near_other_group(watch):
                watch.trail = deque()
                self._with_trails[watch] = None

    def _is_near_other_group(self, watch: Watch) -> bool:
        """Whether another group can own a chunk of an entity's route, or an entity that covers its tiles."""
        zone = watch.zone
        side = CHUNK_TILES / watch.terrain.resolution  # of a chunk, in world units
        left, top, right, bottom = (index * side for index in watch.span)
        return any(
            not self._router.is_local(region.address)
            and region.is_near((left, top, right + side, bottom + side), zone.world.overhang)
            for region in zone.adjacent
        )

    def _unindex(self, watch: Watch) -> None:
        for key in watch.keys:
            watches = self.by_chunk[watch.terrain, key]
            del watches[watch]
            if not watches:
                del self.by_chunk[watch.terrain, key]

    def sweep(self) -> None:
        """Forget the entities that have left their zones, and those of zones that were just unloaded."""
        for watch in [watch for watch in self._watches.values() if not self._is_current(watch)]:
            entry = watch.entry
            self._unindex(self._watches.pop(entry))
            self.waiting.pop(watch, None)
            self._with_trails.pop(watch, None)
            if entry.body and entry.route.speed and entry.route.end <= self._turn.world_time:
                # Otherwise a later wall on its old path would put it back when the zone is loaded again.
                arrived = standing_at(entry.route.destination, entry.route.end, 0)
                self._store.set_transient(entry.body, "route", arrived.data)

    def _is_current(self, watch: Watch) -> bool:
        """Whether the entity is still in the watch's zone, and that zone is still loaded."""
        return bool(watch.entry.body) and self._zones.loaded.get(watch.zone.name) is watch.zone

    # --- trails ---

    def _walked(self, watch: Watch, since: float) -> list[Stretch]:
        """Return what an entity has walked since a world time, on its trail and its current route."""
        route = watch.entry.route
        now = self._turn.world_time
        current = [Stretch(route.data, route.start, min(now, route.end))] if route.start < route.end else []
        return list(trails.since([*(watch.trail or ()), *current], since))

    def unconfirmed_trail(self, entry: Entry, route: Route) -> list[Stretch]:
        """Return where an entity that leaves on a route has walked since its replicas were confirmed."""
        watch = self._watches.get(entry)
        terrains = self._zones.terrains
        if watch is None or watch.trail is None:
            return []
        now = self._turn.world_time
        confirmed_at = terrains.replicas.confirmed_at
        if dist(entry.route.position(now), route.position(now)) > HANDOVER_MARGIN:
            return []  # it has teleported
        trail: list[Stretch] = []
        for stretch in self._walked(watch, terrains.replicas.horizon):
            left, top, right, bottom = (
                edge * watch.terrain.resolution for edge in read_route(stretch.route).bounds()
            )
            keys = watch.terrain.keys_within(left, top, right, bottom)
            since = min(confirmed_at.get(terrains.id_of(watch.terrain, key), inf) for key in keys)
            unconfirmed = list(trails.since([stretch], since))
            # A wall that is known here was built behind the entity, and the next zone cannot tell.
            if trails.before_wall(unconfirmed, watch.terrain.in_units) is None:
                trail += unconfirmed
        return trail

    def adopt_trail(self, entry: Entry, trail: list[Stretch]) -> None:
        """Check the trail of an entity that has arrived against the walls that this group knows."""
        if (watch := self._watches.get(entry)) is not None:
            watch.trail = deque(trail)
            self._with_trails[watch] = None
            self._put_back(watch, trails.before_wall(trail, watch.terrain.in_units))

    def _put_back(self, watch: Watch, point: Point | None, closed: Container[Tile] = ()) -> None:
        """Return an entity to the point before a wall through which it has walked, if there is one."""
        if point is None or not self._is_current(watch):
            return
        zone = watch.zone
        entry = watch.entry
        now = self._turn.world_time
        entity = self._zones.read(entry.body)
        if entity is None:
            return
        if entity.route != entry.route.data:
            return  # a handler has just moved it
        repair = Repair(watch.terrain.in_units, entry.kind, entry.route, entity.cs_intent, entity.speed, now)
        repair.restart_at(point)
        if watch.trail:
            watch.trail.clear()
        watch.route = None
        self._store.set_transient(entry.body, INTENT, repair.intent)
        self._zones.reroute(entity, zone, entry, repair.route, now)
        self._index(watch)
        self._repair(watch, now, closed or [tile_at(watch.terrain, point)])
        self._outcomes.save_transients(entry.body)

    # --- repairs ---

    def apply_changes(self) -> None:
        """Repair the routes near the tiles that have changed, and in the chunks that have become known."""
        terrains = self._zones.terrains
        changes, terrains.changes = terrains.changes, {}
        late_since, terrains.late = terrains.late, {}
        affected: dict[Watch, float] = {}  # with the world time of the change
        closed: dict[Terrain, set[Tile]] = {terrain: set() for terrain, _ in changes}  # the new walls
        for (terrain, key), (changed_at, old_flags, new_flags, version) in changes.items():
            left, top, right, bottom = -inf, -inf, inf, inf  # all of a chunk that has just become known
            if old_flags is not None:
                if not (tiles := _changed_tiles(key, old_flags, new_flags)):
                    continue
                walls = [tile for tile, is_solid in tiles.items() if is_solid]
                closed[terrain].update(walls)
                if walls and (terrain, key) in late_since:
                    self._undo_passages(terrain, walls, late_since[terrain, key])
                columns, rows = zip(*tiles, strict=True)
                left, top, right, bottom = min(columns), min(rows), max(columns), max(rows)
            for watch in self.by_chunk.get((terrain, key), ()):
                if old_flags is None and watch.version >= version:
                    continue  # its comparison has already seen this chunk
                x0, y0, x1, y1 = watch.bounds
                if x0 <= right and y0 <= bottom and left <= x1 and top <= y1:
                    affected.setdefault(watch, changed_at)
        for watch, changed_at in affected.items():
            self._repair(watch, changed_at, closed[watch.terrain])

    def _undo_passages(self, terrain: Terrain, walls: list[Tile], since: float) -> None:
        """Put back the entities that have crossed these walls since another group built them."""
        for watch in [watch for watch in self._with_trails if watch.terrain is terrain]:
            if watch.entry.route.end > since or (watch.trail and watch.trail[-1].until > since):
                trail = self._walked(watch, since)
                self._put_back(watch, trails.before_tiles(trail, walls, terrain.in_units), walls)

    def run_waiting(self, until: float) -> Iterator[Zone]:
        """Give each waiting entity a turn until a Unix time, and yield its zone."""
        for watch in list(self.waiting):
            self.apply_changes()
            del self.waiting[watch]  # `_repair` adds it again, at the end, if it must keep waiting
            self._repair(watch, self._turn.world_time, may_search=True)
            yield watch.zone
            if self._turn.now >= until:
                return

    def _repair(
        self, watch: Watch, changed_at: float, closed: Container[Tile] = (), *, may_search: bool = False
    ) -> None:
        """Fit a route to the tiles, of which the `closed` ones have become solid at the time `changed_at`.

        Without `may_search`, an entity that needs a detour only joins `waiting`.
        """
        zone = watch.zone
        entry = watch.entry
        terrain = watch.terrain
        now = self._turn.world_time
        if not self._is_current(watch):
            return
        entity = self._zones.read(entry.body)
        if entity is None:
            return
        if entity.route != entry.route.data:
            return  # `on_leave` has moved it, and it is going offline
        route = entry.route
        intent = entity.cs_intent
        own_time = entity._own_time(changed_at)
        repair = Repair(terrain.in_units, entry.kind, route, intent, entity.speed, now)
        if repair.keep_if_clear():
            watch.is_verified = True
        else:
            since = max(own_time, route.start)
            if intent and not watch.is_verified:
                since = route.start  # the wall may have been built at any time during its handover
            chunks = [terrain.chunk_at(key) for key in watch.keys]  # this also asks for the missing ones
            if None not in chunks:
                watch.is_verified = True
            repair.avoid_walls(since, closed)

        # The first ring around a solid start is searched at once, and further rings by `run_waiting`.
        if repair.is_at_solid_start and (may_search or not watch.searched_tiles):
            self._widen_search(watch, repair)
        if repair.intent != LAND:
            watch.searched_tiles = 0
        watch.version = terrain.version
        if may_search and repair.intent.startswith(DETOUR):
            repair.find_detour()
            has_given_up = not repair.intent
            if has_given_up and "think" in entry.kind.hooks and entry.think_at > now:
                zone.schedule_think(entry, now)  # no path is left, so let the game choose another goal

        if repair.needs_chunks or repair.intent.startswith((DETOUR, LAND)) or not watch.is_verified:
            self.waiting[watch] = None
            self._zones.wake(zone)
        self._store.set_transient(entry.body, INTENT, repair.intent)
        self._zones.reroute(entity, zone, entry, repair.route, own_time)
        if entry.route is not route:
            self._index(watch)
            if closed:  # save the route together with the wall, so that the invariant survives a failover
                self._outcomes.save_transients(entry.body)

    def _widen_search(self, watch: Watch, repair: Repair) -> None:
        """Look for ground around a solid start, in one more ring of chunks, which can take several ticks."""
        terrain = watch.terrain
        reach_tiles = watch.searched_tiles + CHUNK_TILES
        if reach_tiles >= max(terrain.width, terrain.height):
            reach_tiles = MAX_SEARCH_TILES  # this ring covers the whole map, so make it the last
        keys = terrain.keys_near(*repair.route.origin, (reach_tiles + 2 * POCKET_TILES) / terrain.resolution)
        # After the first ring, load a few chunks per tick, and search only when all are there.
        if watch.searched_tiles and (missing := [key for key in keys if key not in terrain.loaded]):
            for key in missing[: ceil(SEARCHED_CHUNKS_PER_S / terrain.world.declared.hz)]:
                terrain.chunk_at(key)
            return
        repair.leave_start(terrain, reach_tiles)
        if repair.is_at_solid_start and not repair.needs_chunks:
            watch.searched_tiles = reach_tiles
        if watch.searched_tiles < MAX_SEARCH_TILES:
            return
        # There is no ground within reach: stop waiting, and report it once per map.
        repair.intent = ""
        world = watch.zone.world.name
        place = terrain.place
        x, y = repair.route.origin
        world_and_map = world, split_place(place)[0]
        if world_and_map not in self._reported_maps:
            self._reported_maps.add(world_and_map)
            self._dispatcher.report(
                f"world {world}: {place!r} has no free tile within {MAX_SEARCH_TILES} tiles of its start at "
                f"({x:g}, {y:g}), so avatars there cannot move; move the start, give the map ground near it, "
                "or remove what players have built with `cs-cluster undo`"
            )


def _changed_tiles(key: ChunkKey, before: bytes, after: bytes) -> dict[Tile, bool]:
    """Compare the flags of a chunk, and return the tiles that have become solid (True) or free."""
    # Flags have one byte per tile. Big integers and a regex compare them without a Python loop over tiles.
    differences = ((int.from_bytes(before) ^ int.from_bytes(after)) & _SOLID_BITS).to_bytes(CHUNK_AREA)
    indexes = [match.start() for match in re.finditer(rb"[^\0]", differences)]
    return {tile_of(key, index): bool(after[index] & differences[index]) for index in indexes}
