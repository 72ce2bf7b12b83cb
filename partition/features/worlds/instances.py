"""The life of instances: their state objects, their owners, and their deletion.

An instance has a `StoredInstance` from its first entity or state object until it is cleared. That record
copies the `owner` of the state, so retention and erasure do not depend on the plugin that is running.

An instance's *owner* is the user that its state names. Its *holder* is the avatar with whose user it is
deleted: that of its owner, or else the one after which it is named.

All times here are world times, and the tolerances allow for avatars and owners that are on their way. Expiry
follows Unix time, in `instance_expiry`.

Invariant: the partition of an instance's `holder` has an `Ownership`, or a message to store one is on its
way. If that finds the user deleted, the instance is deleted too.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from math import inf
from typing import Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid, named_id, parse_oid, partition_of
from connserver.protocol.model import Message
from connserver.protocol.records import replace
from connserver.world import Entity, Instance
from connserver.world.places import split_place
from connserver.world.world import avatar_id
from partition.declared.world_table import InstanceKind
from partition.features.administration.objects import delete_object
from partition.features.core import Core
from partition.features.worlds.instance_expiry import InstanceExpiry
from partition.features.worlds.layout import is_instance, place_of, world_of, zone_address
from partition.features.worlds.population import Spawner
from partition.features.worlds.records import Ownership, StoredInstance, instance_id, ownership_id, ownerships
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.arguments import NAME_ARGUMENT
from partition.kernel.handlers.effects import ClearInstance, ClearInstancesOf
from partition.kernel.scans import Scan
from partition.kernel.signals import Signal
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import CallMode, CallObject
from partition.messages.pending_requests import PendingRequest
from partition.messages.world_operations import ClearZone, OwnerMissing, SetOwnership
from partition.objects.schema.kinds import USER

CLEARED: Final = "instance end"
"""The cause of the deletions in the history."""

REMEMBERED_S: Final = 60.0
"""How long a deletion applies to the owners and visitors that were already on their way."""

ROUNDING_S: Final = 0.001
"""The start time of a route is rounded by up to this much."""

IN_TRANSIT_S: Final = 1.0
"""An avatar that `on_join` has teleported into a new instance arrives within this time."""


_seeded_reference = re.compile("([0-9a-f]{16})#").match


class Instances:
    """The instances of a group, and the lists of those that its users own."""

    def __init__(self, core: Core, zones: ZoneRegistry, spawner: Spawner) -> None:
        self.evicted: Signal[[Entity]] = Signal()
        """An avatar is in an instance that was deleted with its user."""
        self.expiry = InstanceExpiry(core)
        self._deletions: OrderedDict[int | str, tuple[float, Caller]] = OrderedDict()
        """When and by whom users, and the zones of their instances, have recently been deleted."""
        self._zones = zones
        self._spawner = spawner
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._objects = core.objects
        self._outcomes = core.outcomes
        self._router = core.router
        self._scans = core.scans
        self._turn = core.turn
        core.outcomes.handle(ClearInstance, self._request_clearing)
        core.outcomes.handle(ClearInstancesOf, self._request_deletions)
        core.router.handle(ClearZone, self._on_clear)
        core.router.handle(SetOwnership, self._on_set_ownership)
        core.router.handle(OwnerMissing, self._on_owner_missing)

    def load(self) -> None:
        """Start to visit the stored instances, for a new primary or new plugins.

        The visit also adds `holder` and `used_until` to stored records that lack them.
        """
        self.expiry.clear()
        for world in self._dispatcher.plugins.worlds.values():
            for state in world.instances.values():
                self._outcomes.image_listeners[state.kind.name] = lambda image, _: self._on_state(image)
        self._scans.start("instances", self._visit_all())

    def _visit_all(self) -> Scan:
        for partition in self._objects.partitions(StoredInstance):
            for _, stored in self._objects.in_partition(StoredInstance, partition):
                loaded = self._store_record(stored, stored)
                self.expiry.resume(loaded)
                self._zones.terrains.keeper.keep(loaded, is_urgent=False)
            yield 1
        self.expiry.sort()

    def _read(self, zone: str) -> StoredInstance | None:
        return self._objects.get(instance_id(zone), StoredInstance)

    def _update(self, former: StoredInstance | None, new: StoredInstance) -> None:
        """Store the record of an instance that is in use."""
        new = self._store_record(former, new)
        self.expiry.restart(new)
        self._zones.terrains.keeper.keep(new, is_urgent=True)

    def _store_record(self, former: StoredInstance | None, new: StoredInstance) -> StoredInstance:
        """Store a record with its holder, tell the holders of a change, and cancel its expiry."""
        zone = new.zone
        new = replace(new, holder=_holder_of(new))
        if new != former:
            self._objects.put(instance_id(zone), new)
        if former is not None and former.holder not in (0, new.holder):
            self._router.send(former.holder, SetOwnership(former.holder, zone, is_held=False))
        has_changed_hands = former is None or (former.holder, former.owner) != (new.holder, new.owner)
        if new.holder and has_changed_hands:
            former_owner = former.owner if former else 0
            change = SetOwnership(new.holder, zone, owner=new.owner, former=former_owner)
            self._router.send(new.holder, change)
        self.expiry.cancel(zone)
        return new

    # --- entities and players ---

    def note_arrival(self, zone: str) -> None:
        """Record that a zone has an entity, if it is an instance."""
        if not is_instance(zone):
            return
        if (stored := self._read(zone)) is None:
            stored = StoredInstance(zone, self._turn.world_time)
            self._update(None, stored)
        else:
            self.expiry.restart(stored)
        if (state := self._kind_of(zone)) is not None and state.id_of(zone) not in self._store:
            self._create_state(stored, state)

    def note_players(self, zone: str) -> None:
        """Record that a zone has players now."""
        if is_instance(zone) and (stored := self._read(zone)) is not None:
            self.expiry.restart(stored)

    def was_reset(self, zone: str, left_at: float) -> bool:
        """Whether an instance has been cleared since an avatar went offline in it."""
        if not is_instance(zone):
            return False
        now = self._turn.world_time
        stored = self._read(zone)
        created_at = now if stored is None else stored.created_at  # if it is missing, this arrival creates it
        return left_at + IN_TRANSIT_S < created_at <= now

    def turns_away(self, zone: str, left_at: float, *, was_offline: bool) -> bool:
        """Whether an arriving avatar was bound for an instance that is gone.

        For example, Bob logs out in Ann's house, and Ann is deleted. When he returns, the instance of that
        name can be a stranger's house.
        """
        if zone in self._deletions:
            deleted_at, _ = self._deletions[zone]
            if left_at + ROUNDING_S < deleted_at:
                return True
        if not was_offline:
            return False
        can_have_owner = self._kind_of(zone) is not None
        return can_have_owner and self.was_reset(zone, left_at)

    def _note_deletion(self, subject: int | str, caller: Caller) -> None:
        now = self._turn.world_time
        deletions = self._deletions
        deletions[subject] = now, caller
        deletions.move_to_end(subject)
        while next(iter(deletions.values()))[0] < now - REMEMBERED_S:
            deletions.popitem(last=False)

    # --- state objects ---

    def _kind_of(self, zone: str) -> InstanceKind | None:
        world = self._dispatcher.plugins.worlds.get(world_of(zone))
        return world.instance_at(place_of(zone)) if world is not None else None

    def _create_state(self, stored: StoredInstance, state: InstanceKind) -> None:
        name = split_place(place_of(stored.zone))[1]
        self._call(stored.zone, state, "_cs_create", {NAME_ARGUMENT: name, "owner": _ref(stored.owner)})

    def _call(self, zone: str, state: InstanceKind, method: str, arguments: Message) -> None:
        oid = state.id_of(zone)
        call = CallObject(
            target=oid,
            method=state.methods[method].name,
            arguments=arguments,
            caller=SYSTEM_CALLER,
            continuation=0,
        ).in_mode(CallMode.SERVER)
        self._router.send(oid, call)

    def _on_state(self, image: Image) -> None:
        if image.data is None:
            self._on_state_deleted(image.oid)
            return
        live = self._zones.states.read_instance(image.oid)
        if not isinstance(live, Instance):
            return
        zone = live.DECLARATION.zone_of(live)
        if zone is None:
            return
        former = self._read(zone)
        state = self._kind_of(zone)
        stored = former or StoredInstance(zone, self._turn.world_time)
        new = replace(stored, state=image.oid, owner=live.owner.oid if live.owner else 0)
        if new != former:
            self._update(former, new)
        is_new_state = stored.state != image.oid
        if is_new_state and state is not None and "on_start" in state.methods:
            self._call(zone, state, "on_start", {})
        if zone in self._zones.loaded:
            self._zones.states.show_in(self._zones.loaded[zone])

    def _on_state_deleted(self, oid: int) -> None:
        """Reset the state but keep its owner, or deleting the object would let the whole instance expire."""
        for record, stored in self._objects.in_partition(StoredInstance, partition_of(oid)):
            if stored.state == oid and (state := self._kind_of(stored.zone)) is not None:
                self._objects.put(record, replace(stored, state=0))
                self._create_state(stored, state)

    # --- owners ---

    def _on_set_ownership(self, change: SetOwnership) -> None:
        oid = ownership_id(change.holder, change.zone)
        if not change.is_held:
            if oid in self._store:
                self._objects.delete(oid, Ownership.KIND)
        elif change.owner and not self._is_user(change.owner):
            self._answer_missing_owner(change)
        else:
            self._objects.put(oid, Ownership(change.holder, change.zone, is_owner=bool(change.owner)))

    def _is_user(self, oid: int) -> bool:
        name = self._dispatcher.user_name(oid)
        if not name:
            return False
        return named_id(USER, name) == oid

    def _answer_missing_owner(self, change: SetOwnership) -> None:
        """Delete an instance that was given to a user who has just been deleted, or else give it back."""
        address = zone_address(change.zone)
        deleted_at, caller = self._deletions.get(change.owner, (-inf, None))
        if deleted_at >= self._turn.world_time - REMEMBERED_S:
            # A sale can still borrow the avatar of a deleted buyer. If the instance went back, the seller
            # would have both it and its price.
            self._router.send(address, ClearZone(change.zone, change.owner, caller))
        else:
            self._router.send(address, OwnerMissing(change.zone, change.owner, change.former))

    def _on_owner_missing(self, missing: OwnerMissing) -> None:
        stored = self._read(missing.zone)
        state = self._kind_of(missing.zone)
        if stored is None or stored.owner != missing.owner:
            return
        self._dispatcher.report(
            f"the instance {missing.zone} keeps its former owner, because {format_oid(missing.owner)} is not "
            "a user; assign a user to `owner`, such as an avatar's `user`"
        )
        # Without an owner in between, two deleted users would be each other's former owner forever.
        self._update(stored, replace(stored, owner=0))
        if state is not None:
            arguments: Message = {"missing": _ref(missing.owner), "former": _ref(missing.former)}
            self._call(missing.zone, state, "_cs_revert_owner", arguments)

    def _request_deletions(
        self, effect: ClearInstancesOf, caller: Caller, request: PendingRequest | None
    ) -> None:
        self._note_deletion(effect.user, caller)
        avatar = avatar_id(effect.world, effect.user)
        zones = [f"{effect.world}:{place}" for place in effect.places]
        for oid, ownership in ownerships(self._objects, avatar):
            self._objects.delete(oid, Ownership.KIND)
            zones.append(ownership.zone)
        for zone in dict.fromkeys(zones):
            self._router.send(zone_address(zone), ClearZone(zone, effect.user, caller))

    # --- expiry and clearing ---

    def expire_one(self) -> bool:
        """Delete one instance that has had no player for long enough. Returns whether there was one."""
        for name in self.expiry.expired():
            zone = self._zones.loaded.get(name)
            if zone and zone.players:
                continue
            stored = self._read(name)
            if stored and stored.state in self._store.lent:
                continue  # the transaction may be giving it an owner
            self._on_clear(ClearZone(name))
            return True
        return False

    def _request_clearing(
        self, effect: ClearInstance, caller: Caller, request: PendingRequest | None
    ) -> None:
        self._router.send(zone_address(effect.zone), ClearZone(effect.zone))

    def _on_clear(self, clear: ClearZone) -> None:
        """Delete an instance's state, tiles and entities, except avatars."""
        name = clear.zone
        caller = clear.caller or SYSTEM_CALLER
        stored = self._read(clear.zone)
        if (zone := self._zones.get(name)) is None:  # its map was removed, and may return
            self.expiry.cancel(name)
            return
        if stored is not None:
            if stored.state:
                is_waiting = self._outcomes.executor.wait_if_lent(stored.state, clear)
                if is_waiting:
                    return  # the transaction may transfer it
            if clear.deleted_user and stored.owner not in (0, clear.deleted_user):
                return  # for example, the deleted user had sold it
            # First, so that removals leave no vacancies, and the state is not created again.
            self._delete_record_and_state(stored, caller)
        self.expiry.cancel(name)
        if clear.deleted_user:
            self._note_deletion(name, caller)
        for entry in [entry for entry in zone.entries.values() if entry.body and not entry.kind.is_avatar]:
            outcome = delete_object(self._dispatcher, entry.body, caller, CLEARED)
            self._outcomes.apply(outcome, caller)
            if outcome.is_skipped:
                self._spawner.remove(parse_oid(entry.id), entry.kind, caller)
        self._spawner.reset(zone)
        self._zones.terrains.reset(zone, caller, CLEARED)
        if clear.deleted_user:
            for player in list(zone.players.values()):
                if (avatar := self._zones.read(player.entry.body)) is not None:
                    self.evicted.emit(avatar)
        if zone.players:
            self.note_arrival(name)
        else:
            del self._zones.loaded[name]
            self._zones.awake.pop(name, None)

    def _delete_record_and_state(self, stored: StoredInstance, caller: Caller) -> None:
        self._objects.delete(instance_id(stored.zone), StoredInstance.KIND)
        if stored.holder:
            self._router.send(stored.holder, SetOwnership(stored.holder, stored.zone, is_held=False))
        if stored.state in self._store:
            self._outcomes.apply(delete_object(self._dispatcher, stored.state, caller, CLEARED), caller)


def _holder_of(stored: StoredInstance) -> int:
    """Return the avatar with whose user an instance is deleted, unless its name alone leads to it."""
    if stored.owner:
        return avatar_id(world_of(stored.zone), stored.owner)
    match = _seeded_reference(split_place(place_of(stored.zone))[1])
    return parse_oid(match[1]) if match else 0


def _ref(user: int) -> str | None:
    return format_oid(user) if user else None
