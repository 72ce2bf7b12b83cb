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
from partition.features.worlds.instances import Instances
from partition.features.worlds.layout import is_instance, region_at, region_named, zone_address
from partition.features.worlds.population import Spawner
from partition.features.worlds.records import HANDOVER, Locator, StoredPlayer, body_id, locator_id, player_id
from partition.features.worlds.terrain.trails import RECENT_S
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.effects import SetTimer
from partition.kernel.signals import Signal
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import ObjectDeleted
from partition.messages.world_operations import Handover, TimerInTransit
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
    ) -> None:
        self.avatar_returned: Signal[[str, int, bool]] = Signal()
        """An avatar has gone offline or was removed: its world, its user, and whether it was removed."""
        self._controllers = controllers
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
        while changed:
            body = next(iter(changed))
            entity = changed.pop(body)
            if self._zones.index_within_cell(body, entity):
                continue
            if body not in self._store:
                self._on_removed(entity)
            elif (current := self._zones.read(body)) is not None:
                self._settle(current)
        self._store.changed_visible.clear()
        if (terrains := self._zones.terrains).keeper.has_news:
            terrains.keeper.store_ready()
        if terrains.loaded:
            if terrains.changes:
                self._zones.obstacles.apply_changes()
            terrains.blockers.send()

    def _settle(self, entity: Entity) -> None:
        zone = self._zones.get(entity.zone) if entity.zone else None
        if zone is not None and self._zones.belongs(entity, zone):
            self._zones.index(entity, zone)
        elif zone is not None and self._has_passed_areas(entity, zone):
            self._zones.index(entity, zone)
            zone.leaving[entity.entity_id] = zone.entries[entity.entity_id]  # the next tick hands it over
        elif entity.zone or not isinstance(entity, Avatar):
            self.send_to_position(entity)

    def _has_passed_areas(self, entity: Entity, zone: Zone) -> bool:
        """Whether area handlers are due for a part of its path that the next zone cannot know."""
        entry = zone.entries.get(entity.entity_id)
        if entry is None or entry.planned is None or entity.place != zone.region.place:
            return False
        self._zones.plan_crossings(entity, zone, entry)
        return bool(entry.crossings) and entry.crossings[0].begin < read_route(entity.route).start

    # --- leaving a zone ---

    def send_to_position(self, entity: Entity) -> None:
        """Hand an entity over to the zone that contains its position."""
        world, now = entity.DECLARATION.world, self._turn.world_time
        region = region_at(world, entity.place, *read_route(entity.route).position(now))
        if region is not None:
            self._depart(entity, region.name, {})
        elif isinstance(entity, Avatar):
            # A reload has removed its map. Other entities wait there, in case the map returns.
            self._send_to_start(entity)

    def _send_to_start(self, avatar: Entity) -> None:
        world = avatar.DECLARATION.world
        changes = ({INTENT: ""} if avatar._has_intent else {}) | self._at_start(world, next(iter(world.maps)))
        region = region_at(world, changes["place"], *read_route(changes["route"]).origin)
        assert region is not None
        self._depart(avatar, region.name, changes)

    def take_offline(self, avatar: Entity) -> None:
        """Take an avatar out of the world, and store it at its home."""
        self._depart(avatar, "", {})

    def _depart(self, entity: Entity, destination: str, changes: dict[str, Any]) -> None:
        body, now = entity._oid, self._turn.world_time
        image, state = self._store.image(body), self._store.transients_of(body)
        assert image is not None and state is not None
        known, route = self._zones.own_entry(entity.zone, entity.entity_id), read_route(entity.route)
        has_walked = known is not None and entity.place == known[0].region.place and not changes
        trail = self._zones.obstacles.unconfirmed_trail(known[1], route) if known and has_walked else []
        if not destination:
            # Nothing checks an offline avatar, so it must not keep what it gained while news was held up.
            is_held_up = trail and trail[0].since < now - RECENT_S
            point = read_route(trail[0].route).position(trail[0].since) if is_held_up else route.position(now)
            changes, trail = {"route": pack_position(now, point)}, []
            if entity.cs_intent not in ("", LAND):
                changes[INTENT] = ""
        handover = replace(
            self._describe(entity),
            zone=destination,
            kind=image.kind,
            schema=image.schema,
            data=image.data,
            transients=_pack(state[1] | changes),
            transient_schema=self._store.schema_of(entity),
            timers=[
                TimerInTransit(
                    name=t.name,
                    method=t.method,
                    due=t.due,
                    arguments=t.arguments,
                    every_s=t.every_s,
                    ancestry=t.identity,
                    is_paid=t.is_paid,
                )
                for t in self._timers.take(body)
            ],
            trail=trail,
            payment_stamp=self._payment_stamps.of(body),
        )
        self._payment_stamps.remove(body)
        if known is not None:
            if (player := known[0].players.get(entity.entity_id)) is not None and player.tracked:
                handover = replace(handover, tracked=player.tracked)
            self._leave_index(entity, *known, destination)
        self._store.changed_entities.pop(body, None)
        self._objects.place(Image(body, image.kind, image.schema, None))
        self._transients.forget(body)
        self._loans.hand_over(body, lambda loan: self._send_home(body, replace(handover, loan=loan)))
        self._executor.object_moved(entity.oid)

    def _leave_index(self, entity: Entity, zone: Zone, entry: Entry, destination: str) -> None:
        """Keep an entity that has walked out as a ghost. One that has teleported or gone offline vanishes."""
        now = self._turn.world_time
        step = dist(entry.route.position(now), read_route(entity.route).position(now))
        if destination and entity.place == zone.region.place and step <= HANDOVER_MARGIN:
            zone.hand_over(zone.update(entity, entry.kind, now), destination, now)
        else:
            zone.remove(entry)

    def _on_removed(self, entity: Entity) -> None:
        if (known := self._zones.own_entry(entity.zone, entity.entity_id)) is not None:
            known[0].remove(known[1])
        if entity.DECLARATION.size:
            self._zones.terrains.blockers.report(entity, is_removed=True)
        self._timers.take(entity._oid)
        self._send_home(entity._oid, self._describe(entity))

    def _describe(self, entity: Entity) -> Handover:
        """Return the handover that reports an entity's removal."""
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
        # What the entity did here must not be rolled back once it is gone.
        self._transients.save(partition_of(body))
        self._record_cause()
        if handover.data is None and body != handover.entity:
            self._executor.object_deleted(handover.entity)  # its failed work is not listed under the body
        if body == handover.entity:
            self._at_home(handover)  # at once, or a queued call would find neither a body nor a locator
        else:
            self._router.send(handover.entity, handover)

    # --- at home ---

    def _on_handover(self, handover: Handover) -> None:
        if handover.body:
            self._arrive(handover)
        else:
            self._at_home(handover)
        self.settle()

    def _at_home(self, handover: Handover) -> None:
        entity = handover.entity
        body = body_id(entity, zone_address(handover.zone)) if handover.zone else entity
        controller = self._controllers.of(handover.world, handover.user) if handover.user else None
        onward = replace(handover, body=body, epoch=handover.epoch + 1, controller=controller)
        if body != entity:
            locator = Locator(
                entity=entity, zone=onward.zone, body=body, epoch=onward.epoch, spawn_point=onward.spawn_point
            )
            self._objects.put(locator_id(entity), locator)
            self._router.send(body, onward)
            return
        if handover.epoch and locator_id(entity) in self._store:  # in epoch 0, it has never left home
            self._objects.delete(locator_id(entity), Locator.KIND)
        if handover.data is not None:
            self._arrive(onward)
        elif handover.spawn_point:
            self._spawner.vacate(handover.spawn_point)
        if handover.user and handover.data is None:
            # The user's next avatar has the same ID, and must not inherit the work left in former zones.
            for first in self._router.groups.firsts:
                self._router.send(to := object_id(first, 0), ObjectDeleted(to, entity))
        if handover.user and not handover.zone:
            self.avatar_returned.emit(handover.world, handover.user, handover.data is None)

    # --- arriving ---

    def _arrive(self, handover: Handover) -> None:
        assert handover.data is not None
        body = handover.body
        fields, transients = msgpack.unpackb(handover.data), msgpack.unpackb(handover.transients)
        is_turned_away, was_offline = False, not fields["zone"]
        if handover.user and is_instance(handover.zone):
            left_at = read_route(transients["route"]).start
            is_turned_away = self._instances.turns_away(handover.zone, left_at, was_offline=was_offline)
            if was_offline and self._instances.was_reset(handover.zone, left_at):
                transients |= self._restart_in_new_instance(handover)
        if handover.zone and not is_turned_away:
            self._instances.note_arrival(handover.zone)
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
        if handover.zone:
            if handover.user:
                player = StoredPlayer(
                    body=body,
                    user=handover.user,
                    zone=handover.zone,
                    controller=handover.controller,
                    alone_since=self._turn.world_time,
                )
                self._objects.put(player_id(body), player)
            if is_turned_away and (avatar := self._zones.read(body)) is not None:
                self._send_to_start(avatar)
            else:
                self._index_arrival(handover)
        self._record_cause()

    def _restart_in_new_instance(self, handover: Handover) -> dict[str, Any]:
        """Move an avatar to the start of an instance that was reset, or it could skip a dungeon."""
        world = self._dispatcher.plugins.worlds.get(handover.world)
        region = region_named(world.declared, handover.zone) if world is not None else None
        return {} if world is None or region is None else self._at_start(world.declared, region.place)

    def _at_start(self, world: WorldDeclaration, place: str) -> dict[str, Any]:
        """Return the transient fields that put an entity at the start of a place."""
        tiles = world.maps[split_place(place)[0]]
        x, y = start = first_start(tiles)
        tiles = tiles.floor_at(start)
        return {
            "place": place,
            "route": tiles._pack_route(self._turn.world_time, 0, (x, y)),
            "area_ids": area_ids(tiles, x, y),
            **({INTENT: LAND} if world.editable else {}),
        }

    def _index_arrival(self, handover: Handover) -> None:
        entity, tracked = self._zones.read(handover.body), handover.tracked
        zone = self._zones.get(entity.zone) if entity is not None else None
        if entity is not None and zone is not None:
            # If it has walked on meanwhile, the next tick hands it over. Doing that now could loop forever
            # while two groups run different maps.
            self._zones.index(entity, zone)
            if handover.trail:
                self._zones.obstacles.adopt_trail(zone.entries[entity.entity_id], handover.trail)
            if tracked:  # or the positions would be missing until this group has polled them
                zone.players[entity.entity_id].tracked = tracked
                self._zones.tracker_changed.emit(zone, zone.players[entity.entity_id])
            if zone.leaving:
                self._zones.wake(zone)

    def _record_cause(self) -> None:
        if self._store.previous_images and self._dispatcher.causes is not None:
            self._dispatcher.causes.add(SYSTEM_CALLER, HANDOVER)
