"""Hands entities from zone to zone, exactly once.

An entity's *home* is the partition in its ID, and its *body* is the stored object with its fields. The body
is in the partition of the entity's zone, so it must move when the entity crosses a border:

1. The old zone deletes the body, and sends it home with its transient fields and timers (`_depart`).
2. Home raises the *epoch*, which counts handovers, stores a `Locator` that says where the body is going, and
   passes it on (`_at_home`).
3. The new zone stores the body as it is (`_arrive`). No plugin runs, so nothing can refuse it.

Each step commits with the outbox message of the next, so there are no acknowledgements, timeouts or retries.

Two kinds of `Handover` end at home. One without a `zone` is an avatar that goes *offline*: home keeps its
body, with an empty `zone` field, until the player returns. One without `data` reports a removed entity.

Invariant: every entity is in exactly one place: a zone, a stored `Handover`, or offline at home.
"""

from __future__ import annotations

from math import dist
from typing import Any

import msgpack

from connserver.cluster.feature_levels import FeatureLevel
from connserver.cluster.messages import Image
from connserver.protocol.ids import object_id, partition_of
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import replace
from connserver.protocol.routes import pack_position, read_route
from connserver.world import Avatar, Entity
from connserver.world.declarations import HANDOVER_MARGIN, WorldDeclaration
from connserver.world.intents import INTENT, LAND
from connserver.world.places import area_ids, first_start, split_place
from partition.features.core import Core
from partition.features.worlds.controllers import Controllers
from partition.features.worlds.entries import Entry
from partition.features.worlds.ghosts import GhostExchange
from partition.features.worlds.instances import Instances
from partition.features.worlds.layout import is_instance, region_at, region_named, zone_address
from partition.features.worlds.population import Spawner
from partition.features.worlds.records import HANDOVER, Locator, StoredPlayer, body_id, locator_id, player_id
from partition.features.worlds.terrain.trails import RECENT_S
from partition.features.worlds.views.frames import Publication
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.effects import SetTimer
from partition.kernel.signals import Signal
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import ObjectDeleted
from partition.messages.world_operations import Handover, Stretch, TimerInTransit
from partition.objects.schema.conversion import TransientValues

_pack = reusable_packer()


class Homes:
    """Follows the changes of entities, and moves those that no longer belong where they are."""

    def __init__(
        self,
        core: Core,
        zones: ZoneRegistry,
        spawner: Spawner,
        instances: Instances,
        controllers: Controllers,
        ghosts: GhostExchange,
    ) -> None:
        self.avatar_returned: Signal[[str, int, bool]] = Signal()
        """An avatar has gone offline or was removed: its world, its user, and whether it was removed."""
        self._controllers = controllers
        self._ghosts = ghosts
        self._zones = zones
        self._spawner = spawner
        self._instances = instances
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._loans = core.loans
        self._executor = core.executor
        self._objects = core.objects
        self._payment_stamps = core.payment_stamps
        self._router = core.router
        self._timers = core.timers
        self._transients = core.transients
        self._turn = core.turn
        core.router.handle(Handover, self._on_handover)
        core.outcomes.settling.connect(self.settle)
        instances.evicted.connect(self._send_to_start)

    def settle(self) -> None:
        """Index the entities that have changed, hand over those that have left, and repair routes."""
        changed: dict[int, Entity] = self._store.changed_entities  # type: ignore[assignment]
        while changed:  # a handover can change further entities, for example by loading a zone
            body = next(iter(changed))
            entity = changed.pop(body)
            if self._zones.index_within_cell(body, entity):
                continue
            if body not in self._store:
                self._on_removed(entity)
            elif (current := self._zones.read(body)) is not None:
                self._settle(current)
        self._store.changed_visible.clear()
        terrains = self._zones.terrains
        if terrains.keeper.has_news:
            terrains.keeper.store_ready()
        if terrains.loaded:
            if terrains.changes:
                self._zones.obstacles.apply_changes()
            terrains.blockers.send()

    def _settle(self, entity: Entity) -> None:
        """Update a changed entity in the index of its zone, or hand it over if it has left that zone."""
        if not entity.zone:
            # A newly spawned entity has yet to go to its first zone. An offline avatar waits for its player.
            if not isinstance(entity, Avatar):
                self.send_to_position(entity)
            return
        zone = self._zones.get(entity.zone)
        if zone is None:  # a reload has removed the zone
            self.send_to_position(entity)
        elif self._zones.belongs(entity, zone):
            self._zones.index(entity, zone)
        elif self._has_passed_areas(entity, zone):
            self._zones.index(entity, zone)
            zone.leaving[entity.entity_id] = zone.entries[entity.entity_id]  # the next tick hands it over
        else:
            self.send_to_position(entity)

    def _has_passed_areas(self, entity: Entity, zone: Zone) -> bool:
        """Whether area handlers are still due for an entity's previous route.

        For example, a player steps on a trap and turns across the border before the next tick. The next zone
        gets only the new route, so the trap's handler must run here.
        """
        entry = zone.entries.get(entity.entity_id)
        if entry is None or entry.planned is None:
            return False
        if entity.place != zone.region.place:  # it has teleported to another map or instance
            return False
        self._zones.plan_crossings(entity, zone, entry)
        if not entry.crossings:
            return False
        return entry.crossings[0].begin < read_route(entity.route).start

    # --- leaving a zone ---

    def send_to_position(self, entity: Entity) -> None:
        """Hand an entity over to the zone that contains its position."""
        x, y = read_route(entity.route).position(self._turn.world_time)
        region = region_at(entity.DECLARATION.world, entity.place, x, y)
        if region is not None:
            self._depart(entity, region.name, {})
        elif isinstance(entity, Avatar):
            # A reload has removed its map. Other entities wait there, in case the map returns.
            self._send_to_start(entity)

    def _send_to_start(self, avatar: Entity) -> None:
        """Hand an avatar over to the start of its world's first map."""
        world = avatar.DECLARATION.world
        changes: dict[str, Any] = {}
        if avatar._has_intent:
            changes[INTENT] = ""
        first_map = next(iter(world.maps))
        changes |= self._at_start(world, first_map)
        region = region_at(world, changes["place"], *read_route(changes["route"]).origin)
        assert region is not None
        self._depart(avatar, region.name, changes)

    def take_offline(self, avatar: Entity) -> None:
        """Take an avatar out of the world, and store it at its home."""
        self._depart(avatar, "", {})

    def _depart(self, entity: Entity, destination: str, changes: dict[str, Any]) -> None:
        """Delete an entity's body here, and send it to the zone `destination`, or offline if that is "".

        `changes` are new values of its transient fields, which put it somewhere else than it stands.
        """
        body = entity._oid
        indexed = self._zones.own_entry(entity.zone, entity.entity_id)
        trail: list[Stretch] = []
        if indexed is not None:
            zone, entry = indexed
            has_walked = entity.place == zone.region.place and not changes
            if has_walked:
                trail = self._zones.obstacles.unconfirmed_trail(entry, read_route(entity.route))
        if not destination:
            changes = self._offline_fields(entity, trail)
            trail = []
        handover = self._take_contents(entity, destination, changes, trail)
        if indexed is not None:
            zone, entry = indexed
            player = zone.players.get(entity.entity_id)
            if player is not None and player.tracked:
                handover = replace(handover, tracked=player.tracked)
            own_events = zone.own_events.pop(entry.id, [])
            events = zone.take_events_ahead(entry.id, changes.get("place", entity.place))
            if self._dispatcher.level >= FeatureLevel.SAFE_RULES:  # an older node would ignore them
                handover = replace(handover, events=events, own_events=own_events)
            self._leave_index(entity, zone, entry, destination)
        self._store.changed_entities.pop(body, None)
        self._objects.place(Image(body, handover.kind, handover.schema, None))
        self._transients.forget(body)
        # If a transaction has borrowed the entity, the loan travels with it.
        self._loans.hand_over(body, lambda loan: self._send_home(body, replace(handover, loan=loan)))
        self._executor.object_moved(entity.oid)

    def _offline_fields(self, avatar: Entity, trail: list[Stretch]) -> dict[str, Any]:
        """Return the transient fields that stop an avatar which goes offline.

        `trail` is its recent walk over tiles that their group has yet to confirm; see `terrain.trails`.
        """
        now = self._turn.world_time
        if trail and trail[0].since < now - RECENT_S:
            # Suppose that another group closes a door, and its message is delayed. A player walks through
            # and logs out. The message would put an online avatar back, but nothing checks an offline one.
            # It is therefore stored where its unconfirmed walk began.
            point = read_route(trail[0].route).position(trail[0].since)
        else:
            point = read_route(avatar.route).position(now)
        fields: dict[str, Any] = {"route": pack_position(now, point)}
        # A walk ends here. LAND remains, because the avatar has yet to be moved to a free tile.
        if avatar.cs_intent not in ("", LAND):
            fields[INTENT] = ""
        return fields

    def _take_contents(
        self, entity: Entity, destination: str, changes: dict[str, Any], trail: list[Stretch]
    ) -> Handover:
        """Return a handover with an entity's fields, and move its timers and payment stamp into it."""
        body = entity._oid
        image = self._store.image(body)
        live_state = self._store.transients_of(body)
        assert image is not None and live_state is not None
        _, transients = live_state
        handover = replace(
            self._empty_handover(entity),
            zone=destination,
            kind=image.kind,
            schema=image.schema,
            data=image.data,
            transients=_pack(transients | changes),
            transient_schema=self._store.schema_of(entity),
            timers=[
                TimerInTransit(
                    name=timer.name,
                    method=timer.method,
                    due=timer.due,
                    arguments=timer.arguments,
                    every_s=timer.every_s,
                    ancestry=timer.identity,
                    is_paid=timer.is_paid,
                )
                for timer in self._timers.take(body)
            ],
            trail=trail,
            payment_stamp=self._payment_stamps.of(body),
        )
        self._payment_stamps.remove(body)
        return handover

    def _leave_index(self, entity: Entity, zone: Zone, entry: Entry, destination: str) -> None:
        """Keep an entity that has walked out as a ghost. One that has teleported or gone offline vanishes."""
        now = self._turn.world_time
        jump = dist(entry.route.position(now), read_route(entity.route).position(now))
        has_walked = entity.place == zone.region.place and jump <= HANDOVER_MARGIN
        if destination and has_walked:
            zone.hand_over(zone.update(entity, entry.kind, now), destination, now)
        else:
            zone.remove(entry)

    def _on_removed(self, entity: Entity) -> None:
        """Clean up after an entity whose body was deleted, and tell its home."""
        if (indexed := self._zones.own_entry(entity.zone, entity.entity_id)) is not None:
            zone, entry = indexed
            if (player := zone.players.get(entry.id)) is not None:
                Publication(zone, self._turn).send_last_events(player)
            zone.remove(entry)
        if entity.DECLARATION.size:
            self._zones.terrains.blockers.report(entity, is_removed=True)
        self._timers.take(entity._oid)
        self._send_home(entity._oid, self._empty_handover(entity))

    def _empty_handover(self, entity: Entity) -> Handover:
        """Return a handover without `data`, which by itself reports the entity's removal."""
        return Handover(
            entity=entity.oid,
            world=entity.DECLARATION.world.name,
            epoch=entity.epoch,
            user=entity.user.oid if isinstance(entity, Avatar) else 0,
            spawn_point=entity.spawn_point,
        )

    def _send_home(self, body: int, handover: Handover) -> None:
        if handover.user and player_id(body) in self._store:
            self._objects.delete(player_id(body), StoredPlayer.KIND)
        # For example, it has just wounded a monster, whose health is transient. The handover stores the
        # entity's side of that fight, so a failover must not roll back the monster's.
        self._transients.save(partition_of(body))
        self._record_cause()
        is_at_home = body == handover.entity
        is_removed = handover.data is None
        if is_removed and not is_at_home:
            # Its failed work is listed under the entity's ID, so deleting the body has not ended that.
            self._executor.object_deleted(handover.entity)
        if is_at_home:
            self._at_home(handover)  # at once, or a queued call would find neither a body nor a locator
        else:
            self._router.send(handover.entity, handover)

    # --- at home ---

    def _on_handover(self, handover: Handover) -> None:
        if handover.body:  # only home sets it
            self._arrive(handover)
        else:
            self._at_home(handover)
        self.settle()

    def _at_home(self, handover: Handover) -> None:
        """Pass an entity on to its next zone, store it here, or record its removal."""
        entity = handover.entity
        body = body_id(entity, zone_address(handover.zone)) if handover.zone else entity
        controller = self._controllers.of(handover.world, handover.user) if handover.user else None
        onward = replace(handover, body=body, epoch=handover.epoch + 1, controller=controller)
        if body != entity:  # the next zone is in another partition
            locator = Locator(
                entity=entity, zone=onward.zone, body=body, epoch=onward.epoch, spawn_point=onward.spawn_point
            )
            self._objects.put(locator_id(entity), locator)
            self._router.send(body, onward)
            return
        if handover.epoch and locator_id(entity) in self._store:  # in epoch 0, it has never left home
            self._objects.delete(locator_id(entity), Locator.KIND)
        is_removed = handover.data is None
        if is_removed:
            self._on_removed_at_home(handover)
        else:
            self._arrive(onward)
        if handover.user and not handover.zone:
            self.avatar_returned.emit(handover.world, handover.user, is_removed)

    def _on_removed_at_home(self, handover: Handover) -> None:
        if handover.spawn_point:
            self._spawner.vacate(handover.spawn_point)
        if handover.user:
            # The user's next avatar has the same ID, and must not inherit the work left in former zones.
            for first_partition in self._router.groups.firsts:
                group_address = object_id(first_partition, 0)
                self._router.send(group_address, ObjectDeleted(group_address, handover.entity))

    # --- arriving ---

    def _arrive(self, handover: Handover) -> None:
        """Store an entity in its new zone or, if it goes offline, at its home."""
        assert handover.data is not None
        fields = msgpack.unpackb(handover.data)
        transients = msgpack.unpackb(handover.transients)
        is_turned_away = False
        if handover.user and is_instance(handover.zone):
            was_offline = not fields["zone"]
            left_at = read_route(transients["route"]).start
            is_turned_away = self._instances.turns_away(handover.zone, left_at, was_offline=was_offline)
            if was_offline and self._instances.was_reset(handover.zone, left_at):
                # A player who has logged out beside a dungeon's treasure must not find it refilled.
                transients |= self._at_start_of_instance(handover)
        if handover.zone and not is_turned_away:
            self._instances.note_arrival(handover.zone)
        self._store_contents(handover, fields, transients)
        if handover.zone:
            self._enter_zone(handover, is_turned_away=is_turned_away)
        self._record_cause()

    def _store_contents(self, handover: Handover, fields: dict[str, Any], transients: dict[str, Any]) -> None:
        """Store an entity's new body, with its loan and all that `_take_contents` has packed."""
        body = handover.body
        fields |= {"zone": handover.zone, "epoch": handover.epoch}
        self._objects.place(Image(body, handover.kind, handover.schema, _pack(fields)))
        self._payment_stamps.put(body, handover.payment_stamp)
        if handover.loan is not None:
            self._loans.begin(body, handover.loan)
        self._transients.adopt(body, TransientValues(transients, handover.transient_schema))
        for timer in handover.timers:
            self._timers.apply(
                SetTimer(
                    oid=body,
                    name=timer.name,
                    method=timer.method,
                    due=timer.due,
                    arguments=timer.arguments,
                    every_s=timer.every_s,
                    is_paid=timer.is_paid,
                ),
                timer.ancestry,
            )

    def _enter_zone(self, handover: Handover, *, is_turned_away: bool) -> None:
        """Index an entity that has just been stored, or send it on if its instance no longer exists."""
        if handover.user:
            player = StoredPlayer(
                body=handover.body,
                user=handover.user,
                zone=handover.zone,
                controller=handover.controller,
                alone_since=self._turn.world_time,
            )
            self._objects.put(player_id(handover.body), player)
        entity = self._zones.read(handover.body)
        if entity is None:
            return  # it has a newer schema, and is indexed when the reload reaches this group
        if is_turned_away:
            self._send_to_start(entity)
        else:
            self._index_arrival(entity, handover)

    def _at_start_of_instance(self, handover: Handover) -> dict[str, Any]:
        """Return `_at_start` for a handover's zone, or no changes if a reload has removed that."""
        world = self._dispatcher.plugins.worlds.get(handover.world)
        if world is None:
            return {}
        region = region_named(world.declared, handover.zone)
        if region is None:
            return {}
        return self._at_start(world.declared, region.place)

    def _at_start(self, world: WorldDeclaration, place: str) -> dict[str, Any]:
        """Return the transient fields that put an entity at the start of a place."""
        map_name = split_place(place)[0]
        start = first_start(world.maps[map_name])
        floor = world.maps[map_name].floor_at(start)
        x, y = start
        fields: dict[str, Any] = {
            "place": place,
            "route": floor._pack_route(self._turn.world_time, 0, (x, y)),
            "area_ids": area_ids(floor, x, y),
        }
        if world.editable:
            fields[INTENT] = LAND  # a player may have built a wall on the start
        return fields

    def _index_arrival(self, entity: Entity, handover: Handover) -> None:
        zone = self._zones.get(entity.zone)
        if zone is None:
            return
        # If it has walked on meanwhile, the next tick hands it over. Doing that now could loop forever
        # while two groups run different maps.
        self._zones.index(entity, zone)
        if handover.user and self._dispatcher.level < FeatureLevel.SAFE_RULES:
            zone.players[entity.entity_id].needs_shared_events = True
        if handover.own_events:
            zone.own_events[entity.entity_id] = list(handover.own_events)
        for event in handover.events:
            if zone.name in self._zones.awake and zone.region.holds(event.x, event.y):
                self._ghosts.share_event(zone, event)
        if handover.trail:
            self._zones.obstacles.adopt_trail(zone.entries[entity.entity_id], handover.trail)
        if handover.tracked:
            # Keep the last positions of `Avatar.track`, or they would vanish until this group polls them.
            player = zone.players[entity.entity_id]
            player.tracked = handover.tracked
            self._zones.tracker_changed.emit(zone, player)
        if zone.leaving:
            self._zones.wake(zone)

    def _record_cause(self) -> None:
        """In the history, attribute the changes that have no cause yet to the handover."""
        if self._store.previous_images and self._dispatcher.causes is not None:
            self._dispatcher.causes.add(SYSTEM_CALLER, HANDOVER)
