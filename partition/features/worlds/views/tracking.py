"""Finds the positions of the entities that a group's players track; see `Avatar.track`.

The IDs are stored at the avatar's home, and reach its zone with the `Controller`. Once a second, the group
polls the entities where it last found them, with one volatile message to each group. An entity that is no
longer there is looked up through its home. The tracked side keeps no state, so it has nothing to recover.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import floor
from typing import Final

import msgpack
from msgspec import Struct

from connserver.protocol.ids import format_oid, object_id
from connserver.protocol.packing import map_header, reusable_packer
from connserver.protocol.routes import read_route, to_units
from partition.features.core import Core
from partition.features.worlds.entries import Player
from partition.features.worlds.records import Locator, locator_id
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.messages.world_operations import LocateEntities, Sighting, Sightings

POLL_INTERVAL_S: Final = 1.0

MAX_UNANSWERED_POLLS: Final = 10
"""A position outlasts this many polls without an answer, which covers handovers and failovers."""

MAX_HOPS: Final = 3
"""The former zone, the home and the new zone. An entity that is in transit waits for the next poll."""

MAX_BATCH: Final = 1_024

_pack = reusable_packer()


class _Tracker(Struct):
    """A player who tracks entities."""

    zone: Zone
    player: Player

    def targets(self) -> tuple[int, ...]:
        """Return their IDs, or none if the player has disconnected or left the zone."""
        player = self.player
        is_here = self.zone.players.get(player.entry.id) is player
        return player.controller.tracked if is_here and player.controller is not None else ()


class _Target(Struct, gc=False):
    """The last sighting of a tracked entity, and the number of polls since."""

    sighting: Sighting
    unanswered: int = 0


class Tracking:
    """Keeps `Player.tracked` up to date, and answers the polls of all groups."""

    def __init__(self, core: Core, zones: ZoneRegistry) -> None:
        self.trackers: dict[str, _Tracker] = {}
        """By avatar. Players who have stopped or left stay until the next poll."""
        self._zones = zones
        self._objects = core.objects
        self._router = core.router
        self._turn = core.turn
        self._address = object_id(core.first_partition, 0)
        self._targets: dict[int, _Target] = {}
        """By entity ID. `Sighting(oid, oid)` has no position, and makes the next poll ask at home."""
        self._changed: dict[str, _Tracker] = {}
        """The trackers that are new or have other targets since the last `update`."""
        self._moved: set[int] = set()
        """The targets whose positions have changed since the last `update`."""
        self._polled_in = 0
        """The number of the POLL_INTERVAL_S of world time in which the last poll was sent."""
        zones.tracker_changed.connect(self._add)
        core.router.handle(LocateEntities, self._on_locate)
        core.router.handle(Sightings, self._on_sightings)

    def clear(self) -> None:
        """Forget the players, because their zones are rebuilt. The positions stay."""
        self.trackers.clear()
        self._changed.clear()

    def _add(self, zone: Zone, player: Player) -> None:
        self.trackers[player.entry.id] = self._changed[player.entry.id] = _Tracker(zone, player)

    def update(self) -> None:
        """Prepare a tick's frames, and then poll if that is due, so that all answers share the next frame."""
        changed = [*self._changed.values()]
        self._changed = {}
        self._ask(self._address, [(oid, oid) for tracker in changed for oid in self._add_targets(tracker)], 1)
        if moved := self._moved:
            changed += [each for each in self.trackers.values() if not moved.isdisjoint(each.targets())]
            moved.clear()
        for tracker in changed:
            world = tracker.zone.world.name
            sightings = [self._targets[oid].sighting for oid in tracker.targets()]
            items = [sighting.item for sighting in sightings if sighting.world == world]
            tracker.player.tracked = map_header(len(items)) + b"".join(items) if items else b""
        if (interval := floor(self._turn.world_time / POLL_INTERVAL_S)) != self._polled_in:
            self._polled_in = interval
            self._poll()

    def _add_targets(self, tracker: _Tracker) -> list[int]:
        """Return a player's new targets. They begin at the positions that came with its handover."""
        added = [oid for oid in tracker.targets() if oid not in self._targets]
        packed = tracker.player.tracked
        carried = msgpack.unpackb(packed) if added and packed else {}
        for oid in added:
            key = format_oid(oid)
            sighting = Sighting(oid, oid)
            if key in carried:
                sighting = Sighting(oid, oid, tracker.zone.world.name, _pack({key: carried[key]})[1:])
            self._targets[oid] = _Target(sighting)
        return added

    def _poll(self) -> None:
        self.trackers = {key: tracker for key, tracker in self.trackers.items() if tracker.targets()}
        self._targets = {oid: self._targets[oid] for each in self.trackers.values() for oid in each.targets()}
        for oid, target in self._targets.items():
            if target.unanswered == MAX_UNANSWERED_POLLS:
                target.sighting = Sighting(oid, oid)
                self._moved.add(oid)
            target.unanswered += 1
        self._ask(self._address, [(oid, target.sighting.body) for oid, target in self._targets.items()], 1)

    def _on_sightings(self, message: Sightings) -> None:
        for sighting in message.sightings:
            if (target := self._targets.get(sighting.entity)) is not None:
                if sighting.item != target.sighting.item:
                    self._moved.add(sighting.entity)
                target.sighting = sighting
                target.unanswered = 0

    def _ask(self, by: int, wanted: Iterable[tuple[int, int]], hops: int) -> None:
        """Poll for pairs of an entity and its presumed body. The answers go to the address `by`.

        `hops` counts the messages of this poll so far, including this one.
        """
        by_group: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
        for entity, body in wanted:
            by_group[self._router.groups.of(body)].append((entity, body))
        for entities in by_group.values():
            for start in range(0, len(entities), MAX_BATCH):
                batch = entities[start : start + MAX_BATCH]
                self._router.send_volatile(batch[0][1], LocateEntities(by, batch, hops))

    # --- in the groups of the tracked entities ---

    def _on_locate(self, poll: LocateEntities) -> None:
        sightings = []
        elsewhere = []
        for oid, body in poll.entities:
            entity = self._zones.read(body)
            if entity is not None and entity.zone:
                x, y = read_route(entity.route).position(self._turn.world_time)
                item = _pack({format_oid(oid): (entity.map, entity.instance, to_units(x), to_units(y))})[1:]
                sightings.append(Sighting(oid, body, entity.DECLARATION.world.name, item))
            elif body != oid or not self._router.is_local(oid):  # it has left, or this group has split
                elsewhere.append((oid, oid))
            elif (locator := self._objects.get(locator_id(oid), Locator)) is not None:
                elsewhere.append((oid, locator.body))
            else:
                sightings.append(Sighting(oid, oid))
        if sightings:
            self._router.send_volatile(poll.by, Sightings(poll.by, sightings))
        if poll.hops < MAX_HOPS:
            self._ask(poll.by, elsewhere, poll.hops + 1)
