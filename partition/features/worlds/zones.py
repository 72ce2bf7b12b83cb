"""The zones of a group that are in memory, and the work that keeps them in step with their entities.

A `Zone` is an index of the entities' stored *bodies*, and is loaded from them when it is first needed. A new
primary therefore loads only the zones with players or pending arrivals, however large the world is.

    NOT LOADED ──────get──────▶ LOADED ─────────────────────wake─────────────────────▶ AWAKE (it ticks)
         ▲                       │  ▲                                                    │
         └─unused, nothing moves─┘  └─no players or projectiles, and past `awake_until`──┘

`ticks` makes the two transitions to the left. A change of plugins unloads all zones (`clear`).

A changed entity passes through `index_within_cell`, which is the fast path, or else through `index`. Both
also plan its *crossings*: the moments at which its route enters or leaves an area, or reaches its goal.

Invariants:

* What must survive a handover or a failover is stored with the body, in transient fields: the route, the
  number of the last input, and the time of the first crossing that has not been handled.
* A handler's query never loads or advances a zone, because the time limit could interrupt that halfway.
  `prepare` does both before the handler starts.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import dist, inf
from typing import Any, Final

from connserver.cluster.messages.clocks import STEP_S
from connserver.errors import PluginLoadError
from connserver.protocol.ids import partition_of
from connserver.protocol.routes import ElevatedRoute, Route, read_route
from connserver.world import Avatar, Entity
from connserver.world.floors import nearest_in_space
from connserver.world.intents import WALK
from connserver.world.places import split_place
from connserver.world.world import avatar_id
from partition.declared.world_table import Classes, EntityKind, WorldKind
from partition.features.core import Core
from partition.features.worlds.arrivals import ZonesWithArrivals
from partition.features.worlds.crossings import Crossing, find_crossings
from partition.features.worlds.entries import NOWHERE, Entry, Player
from partition.features.worlds.instance_exports import export_contents
from partition.features.worlds.layout import region_named, world_of, zone_address
from partition.features.worlds.records import StoredPlayer, locator_id, ownerships, player_id
from partition.features.worlds.terrain.obstacles import Obstacles
from partition.features.worlds.terrain.terrains import Terrains
from partition.features.worlds.views.zone_states import ZoneStates
from partition.features.worlds.zone import ROUNDING_TILES, Zone
from partition.kernel.scans import Scan
from partition.kernel.signals import Signal
from partition.messages.callers import Caller
from partition.objects.stored_form import DamagedObject

FIRST_THINK_S: Final = 1.0
"""The AI updates of a zone that is loaded are spread over this time."""

AWAKE_S: Final = 3.0
"""How long a zone keeps ticking after the last avatar has gone."""


class ZoneRegistry:
    """Loads zones, and keeps their indexes in step with the entities. Implements `Zones` for callbacks."""

    def __init__(self, core: Core) -> None:
        self.loaded: dict[str, Zone] = {}
        self.awake: dict[str, Zone] = {}
        self.with_arrivals = ZonesWithArrivals(core.objects)
        self.terrains = Terrains(core)
        self.tracker_changed: Signal[[Zone, Player]] = Signal()
        """A player who tracks entities has arrived or connected, or tracks other entities now."""
        self.states = ZoneStates(core, self.loaded)
        self.obstacles = Obstacles(core, self)
        self._core = core
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._objects = core.objects
        self._router = core.router
        self._turn = core.turn
        self._entity_kinds: set[str] = set()
        self._scans = core.scans
        self._discarded: list[object] = []
        """The zones and terrains of former plugins. Even freeing thousands at once would be noticed."""

    def clear(self) -> None:
        """Forget all zones, because their entries belong to other plugins."""
        self._discarded += [*self.loaded.values(), *self.terrains.loaded.values()]
        self.loaded.clear()
        self.awake.clear()
        self.terrains.clear()
        self.obstacles.clear()
        self._entity_kinds = {kind.kind.name for kind in self._dispatcher.plugins.entities.values()}
        self._scans.start("discarded zones", self._free_discarded())

    def _free_discarded(self) -> Scan:
        while self._discarded:
            self._discarded.pop()
            yield 1

    def get(self, name: str) -> Zone | None:
        """Return a zone of this group, loading it if needed. None if no attached world has such a zone."""
        zone = self.loaded.get(name)
        if zone is None:
            world = self._dispatcher.plugins.worlds.get(world_of(name))
            region = region_named(world.declared, name) if world is not None else None
            if world is None or region is None:
                return None
            zone = self.loaded[name] = Zone(world, region, self._turn.world_time)
            self.states.show_in(zone)
            self._load(zone)
        zone.used_at = self._turn.world_time
        return zone

    def get_if_local(self, name: str) -> Zone | None:
        """Like `get`, for a volatile message, which is not rerouted if a split has moved its zone away."""
        return self.get(name) if name in self.loaded or self._router.is_local(zone_address(name)) else None

    def _load(self, zone: Zone) -> None:
        random = self._dispatcher.random
        for entity in self.bodies(zone.world, partition_of(zone.region.address)):
            # Several zones can share a partition.
            if entity.zone != zone.name:
                continue
            if self.belongs(entity, zone):
                self.index(entity, zone, FIRST_THINK_S * random.random())
            else:
                # For example, its route has led out of the zone while that was not loaded. Marking it as
                # changed makes `homes` hand it over.
                self._store.changed_entities[entity._oid] = entity

    def bodies(self, world: WorldKind, partition: int) -> Iterator[Entity]:
        """Yield the readable entities of a world that are stored in a partition."""
        for kind in world.kinds:
            for body in sorted(self._store.of_kind(kind.kind, partition)):
                if (entity := self.read(body)) is not None:
                    yield entity

    def read(self, body: int) -> Entity | None:
        """Return an entity, or None if there is none that the attached plugins can read.

        During a reload, one can arrive from a group that already has a newer schema. It is indexed when this
        group switches plugins too.
        """
        try:
            entity = self._store.live(body)
        except PluginLoadError, DamagedObject:
            return None
        return entity if isinstance(entity, Entity) and entity.route else None

    def belongs(self, entity: Entity, zone: Zone) -> bool:
        """Whether an entity's position is still in this zone."""
        x, y = read_route(entity.route).position(self._turn.world_time)
        return entity.place == zone.region.place and zone.region.holds(x, y)

    def index(self, entity: Entity, zone: Zone, think_in_s: float = 0.0) -> None:
        """Add an entity to its zone's index, or note its changes."""
        known = zone.entries.get(entity.entity_id)
        is_new = known is None or not known.body  # also a ghost whose entity has now arrived
        kind: EntityKind = self._dispatcher.plugins.entities[type(entity)]
        if is_new:
            self._forget_future(entity)
            self._fit_to_floors(entity)
        entry = zone.update(entity, kind, self._turn.world_time)
        if is_new and "think" in kind.hooks:
            zone.schedule_think(entry, self._turn.world_time + think_in_s)
        if entity._has_intent:
            self._watch_tiles(entity, zone, entry, is_new)
        if "areas" in kind.hooks or entity._has_on_arrive:
            self._watch_areas(entity, zone, entry)
        if is_new and kind.is_avatar:
            self.attach(zone, zone.players[entry.id])

    def index_within_cell(self, body: int, entity: Entity) -> bool:
        """Note the changes of an entity that has stayed in its cell, as most do, or else return False."""
        zone = self.loaded.get(entity.zone)
        store = self._store
        if zone is None or not store.is_live(body, entity):
            return False
        now = zone.used_at = self._turn.world_time
        entry = zone.update_within_cell(entity, store.changed_visible.get(body), now)
        if entry is None:
            return False
        if entity._has_intent:
            self._watch_tiles(entity, zone, entry, False)
        if entry.planned is not None:
            self._watch_areas(entity, zone, entry)
        return True

    def _watch_tiles(self, entity: Entity, zone: Zone, entry: Entry, is_new: bool) -> None:
        """Report the tiles that a building covers, or watch a walker's route for new obstacles."""
        if entry.kind.declared.size:
            self.terrains.blockers.report(entity)
        elif zone.world.declared.editable:
            self.obstacles.watch(entity, zone, entry, is_new)

    def reroute(self, entity: Entity, zone: Zone, entry: Entry, route: Route, since: float) -> None:
        """Give an entity a route that differs from its current one only after a time, if at all."""
        if route.data != entry.route.data:
            self._store.set_transient(entry.body, "route", route.data)
            zone.update(entity, entry.kind, self._turn.world_time)
            # The new route has put it beyond the margin, so the next tick must hand it over.
            if entry.id in zone.leaving:
                self.wake(zone)
        if entry.planned is not None:
            self.plan_crossings(entity, zone, entry, since)
            self._watch_areas(entity, zone, entry)

    def _watch_areas(self, entity: Entity, zone: Zone, entry: Entry) -> None:
        """Plan the crossings of a route, and keep the zone ticking until its end, even without players."""
        self.plan_crossings(entity, zone, entry)
        if entity._has_on_arrive and entity.cs_intent == WALK:
            self._plan_arrival(zone, entry)
        if self._turn.world_time < entry.route.end:
            self.wake(zone, entry.route.end)

    def _plan_arrival(self, zone: Zone, entry: Entry) -> None:
        """Append the crossing for `on_arrive`, once the route is known to be free of obstacles."""
        self.with_arrivals.add(zone.name)
        is_planned = entry.crossings and entry.crossings[-1].is_arrival
        if not is_planned and self.obstacles.is_verified(entry):
            route = entry.route
            arrival = Crossing(route.end, route.end, route.destination, "", is_arrival=True)
            self.set_crossings(zone, entry, (*entry.crossings, arrival))

    def _forget_future(self, entity: Entity) -> None:
        """Restart a route that was stored while the system clock was ahead."""
        now = self._turn.world_time
        route = read_route(entity.route)
        if route.start > now + STEP_S:
            self._store.set_transient(entity._oid, "route", route.restarted(now))
        if entity.__dict__.get("cs_route_final_at", 0.0) > now:
            self._store.set_transient(entity._oid, "cs_route_final_at", now)

    def _fit_to_floors(self, entity: Entity) -> None:
        """Add or remove a route's elevations, if its map has gained or lost floors since it was stored."""
        tiles = entity.DECLARATION.world.map_of(entity.place)
        route = read_route(entity.route)
        if isinstance(route, ElevatedRoute) != bool(tiles.contents.floors):
            points = [*route.origin, *(coordinate for _, point in route.corners() for coordinate in point)]
            fitted = tiles.floor_at(entity.spawn_position)._pack_route(route.start, route.speed, points)
            self._store.set_transient(entity._oid, "route", fitted)

    def plan_crossings(self, entity: Entity, zone: Zone, entry: Entry, since: float = 0.0) -> None:
        """Update an entity's crossings if it has a new route, from its start or a later time."""
        now = self._turn.world_time
        route = read_route(entity.route)
        former = entry.planned
        if former is not None and former.data == route.data:
            return
        entry.planned = route
        if "areas" not in entry.kind.hooks:
            self.set_crossings(zone, entry, ())
            return
        since = max(since, route.start)
        passed = []
        if former is None:
            # The entry is new, but the entity may have walked through an area during its handover or a
            # failover. Continue from the first crossing that was not handled.
            since = max(since, min(entity.cs_areas_due_at or now, now))
        elif dist(former.position(since), route.position(since)) <= ROUNDING_TILES:
            # The new route continues the former one. For example, a player steps into a trap and turns before
            # the next tick: that crossing has happened, and its handler must still run.
            passed = [each for each in entry.crossings if each.begin < since and not each.is_arrival]
        current = passed[-1].area_ids if passed else entity.area_ids
        ahead = find_crossings(zone.world.declared.named_maps[entity.map], route, since, current)
        if passed:
            # Its `end` and `time` were computed for the part of the former route that is not walked.
            passed[-1].end = ahead[0].begin if ahead else inf
            passed[-1].time = min(passed[-1].time, since)
        self.set_crossings(zone, entry, (*passed, *ahead))

    def set_crossings(self, zone: Zone, entry: Entry, crossings: tuple[Crossing, ...]) -> None:
        """Set the crossings that have not been handled. The time of the first is stored with the entity."""
        entry.crossings = crossings
        self._store.set_transient(entry.body, "cs_areas_due_at", crossings[0].begin if crossings else 0.0)
        if crossings:
            zone.crossing[entry.id] = entry
            self.wake(zone)
        else:
            zone.crossing.pop(entry.id, None)

    def attach(self, zone: Zone, player: Player) -> None:
        """Connect an avatar to the session in its `StoredPlayer`, if any. The client gets a new snapshot."""
        body = player.entry.body
        stored = self._objects.get(player_id(body), StoredPlayer)
        zone.unbind(player)
        self.wake(zone)
        if stored is None:
            return
        controller = player.controller = stored.controller
        player.alone_since = min(stored.alone_since, self._turn.world_time)
        player.needs_snapshot = True
        if controller is not None:
            zone.by_binding[controller.binding] = player
            if controller.tracked or player.tracked:
                self.tracker_changed.emit(zone, player)
            player.caller = Caller(
                user=stored.user, session=controller.session, name=controller.name, roles=controller.roles
            )
            # After a handover or a failover the source is the same, so the acknowledged number stays.
            source = f"{controller.session:x}.{controller.join}"
            entity = self._store.live(body)
            if entity is not None and entity.__dict__["input_source"] != source:
                self._store.set_transient(body, "input_source", source)
                self.acknowledge(player, 0)  # a new join numbers its inputs from 1 again
                player.waiting_move = player.lost = None

    def acknowledge(self, player: Player, number: int) -> None:
        """Record the number of a player's last input. It is saved and handed over with the input's
        effects.
        """
        player.ack = number
        self._store.set_transient(player.entry.body, "input_ack", number)

    def wake(self, zone: Zone, until: float = 0.0) -> None:
        """Keep a zone ticking until AWAKE_S from now, or after `until`."""
        zone.awake_until = max(zone.awake_until, max(self._turn.world_time, until) + AWAKE_S)
        self.awake[zone.name] = zone

    def own_entry(self, zone_name: str, key: str) -> tuple[Zone, Entry] | None:
        """Return a loaded zone with its entry for an entity that it owns."""
        zone = self.loaded.get(zone_name)
        if zone is None:
            return None
        entry = zone.entries.get(key)
        if entry is None or not entry.body:  # a ghost has no body
            return None
        return zone, entry

    # --- for callbacks ---

    def _read_if_entity(self, body: int) -> Entity | None:
        image = self._store.image(body)
        return self.read(body) if image is not None and image.kind in self._entity_kinds else None

    def missing_map(self, body: int) -> str:
        """Describe the undeclared map that hides an entity, or return "". Avatars go to the start instead."""
        entity = self._read_if_entity(body)
        if entity is None or isinstance(entity, Avatar):
            return ""
        world = entity.DECLARATION.world
        stored = split_place(entity.place)[0]
        return "" if stored in world.maps else world.describe_missing_map(stored)

    def prepare(self, body: int) -> None:
        """Bring the zone of a callback's target up to date. Queries, which can be interrupted, do not."""
        entity = self._read_if_entity(body)
        if entity is not None and entity.zone and entity.zone not in self.awake:
            zone = self.get(entity.zone)
            if zone is not None:
                zone.advance(self._turn.world_time)

    def neighbors(
        self, entity: Entity, cls: Classes, radius: float, limit: int | None, now: float
    ) -> list[Entity]:
        """See `Entity.neighbors`. An offline avatar, or an entity that has just left its map, has none."""
        zone = self.loaded.get(entity.zone)
        if zone is None or entity.place != zone.region.place:
            return []
        point = read_route(entity.route).position(now)
        # The grid ignores height. With floors, the nearest entity in it may be far overhead, so the limit
        # applies only after `nearest_in_space` has measured again.
        count = None if entity._cs_has_floors else limit
        present = self._turn.world_time
        if zone.world.overhang and (entity.DECLARATION.size or zone.finds_large(cls)):
            found = zone.neighbors_by_footprint(entity, point, cls, radius, count, now, present)
        else:
            found = zone.neighbors(entity.entity_id, point, cls, radius, count, now, present)
        return nearest_in_space(entity, found, radius, limit) if entity._cs_has_floors else found

    def find(self, entity: Entity, key: str, now: float) -> Entity | None:
        """Return a read-only copy of an entity that this one's zone knows."""
        zone = self.loaded.get(entity.zone)
        if zone is None or entity.place != zone.region.place:
            return None
        entry = zone.entries.get(key)
        if entry is None or entry.cell == NOWHERE:
            return None
        if key == entity.entity_id or entry.kind.flight:  # itself, or a projectile
            return None
        return entry.read_only_copy(entity.place, now)

    def instances_of(self, world: str, user: int) -> dict[str, bool]:
        """Return the zones that are deleted with a user of this group, and whether it is their owner."""
        return {each.zone: each.is_owner for _, each in ownerships(self._objects, avatar_id(world, user))}

    def export_contents(self, world: str, zone: str) -> dict[str, Any]:
        """Return the entities and changed tiles of an instance of this group."""
        return export_contents(self._core, self, self._dispatcher.plugins.worlds[world], zone)

    def avatar_of(self, world: str, user: int) -> int:
        """Return the ID of the avatar of a user of this group, or 0 if it has none."""
        avatar = avatar_id(world, user)
        return avatar if avatar in self._store or locator_id(avatar) in self._store else 0
