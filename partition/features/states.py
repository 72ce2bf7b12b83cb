"""Creates each world's `WorldState` object, and keeps a stored replica of it in every group.

The object's group sends each change through the outbox, ahead of the handler's other effects. A message is
addressed to a range of partitions, so a group that has split passes it on. The replicas are stored under a
fixed ID, so a split copies them.

Invariant: once a group has a replica, it always has one, and never replaces it by an older one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import Any, ClassVar, Final, cast

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.ids import PARTITIONS, object_id
from connserver.protocol.objects import Object
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import replace
from connserver.world import WorldState
from partition.callbacks import policies
from partition.callbacks.effects import SYSTEM_CALLER
from partition.callbacks.invocation import Invocation
from partition.callbacks.world_table import StateKind
from partition.features.core import Core
from partition.features.worlds.zone import Zone
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.system_objects import StoredRecord
from partition.messages.world_operations import ReplicateState, StateReplica, StateWanted
from partition.objects.kinds import Kind
from partition.objects.stored_form import DamagedObject

STATES_LOCAL: Final = 0xD_0000
"""The local ID of the record, in the group's first partition."""

RETRY_S: Final = 2.0
"""The pause after `on_start` has failed, and between attempts to reach a group that is down."""

ALL_PARTITIONS: Final = 0, PARTITIONS - 1

_pack = reusable_packer()


class StoredStates(StoredRecord):
    """A group's replicas, by the name of the world."""

    KIND: ClassVar[str] = "cs.world.states"

    replicas: dict[str, StateReplica]


class WorldStates:
    """The states of all worlds as one group knows them."""

    def __init__(self, core: Core, zones: Mapping[str, Zone]) -> None:
        self._shared: dict[str, dict[str, Any]] = {}
        """The shared fields, by world."""
        self._zones = zones
        self._group = core.number
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._objects = core.objects
        self._outbox = core.outbox
        self._outcomes = core.outcomes
        self._router = core.router
        self._timers = core.timers
        self._turn = core.turn
        self._oid = object_id(core.first_partition, STATES_LOCAL)
        self._declared: dict[int, StateKind] = {}
        self._replicas: dict[str, StateReplica] = {}
        self._copies: dict[str, WorldState] = {}
        self._postponed: dict[StateWanted, None] = {}
        """Not stored, because a new primary sends its states to all groups."""
        self._retry_at = 0.0
        core.router.handle(StateWanted, self._on_wanted)
        core.router.handle(ReplicateState, self._distribute)

    def load(self) -> None:
        """Read the replicas, and refresh them, because `cs-cluster recover` can roll back either side."""
        worlds = self._dispatcher.plugins.worlds.values()
        self._declared = {world.state.oid: world.state for world in worlds if world.state is not None}
        stored = self._objects.get(self._oid, StoredStates)
        self._replicas = stored.replicas if stored is not None else {}
        self._copies, self._shared = {}, {}
        for oid, state in self._declared.items():
            self._outcomes.image_listeners[state.kind.name] = lambda image: self._on_change(image.oid)
            self._show(state)
            if self._router.is_local(oid):
                self._on_change(oid)
            else:
                self._router.send(oid, StateWanted(oid, *self._router.groups.partitions(self._group)))

    # --- reading ---

    def read(self, world: str) -> WorldState:
        """Return the read-only copy of a world's state. Raises PluginLoadError if it cannot be read."""
        if world in self._copies:
            return self._copies[world]
        return self._new_copy(next(state for state in self._declared.values() if state.world == world))

    def _new_copy(self, state: StateKind) -> WorldState:
        replica = self._replicas.get(state.world)
        if replica is not None and replica.oid == state.oid:
            copy = state.kind.load(Image(state.oid, state.kind.name, replica.schema, replica.data))
        else:
            copy = state.kind.make(state.oid, state.world, {})
        copy.__class__ = state.read_only_class
        return cast(WorldState, copy)

    def _show(self, state: StateKind) -> None:
        # During a reload, a replica can have a newer schema. The former copy stays until this group switches.
        with suppress(PluginLoadError):
            copy = self._copies[state.world] = self._new_copy(state)
            self._shared[state.world] = _shared_fields(copy, state.kind)
            for zone in self._zones.values():
                if zone.world.name == state.world:
                    self.show_in(zone)

    def show_in(self, zone: Zone) -> None:
        """Pack what a zone's players see: the shared fields of the world's state and of their instance's."""
        shared, instance = self._shared.get(zone.world.name), zone.world.instance_at(zone.region.place)
        if instance is not None and instance.kind.shared:
            oid = instance.id_of(zone.name)
            live = self.read_instance(oid) or instance.kind.make(oid, "", {})
            shared = (shared or {}) | _shared_fields(live, instance.kind)
        zone.state = b"" if shared is None else _pack(shared)

    def read_instance(self, oid: int) -> Object | None:
        """Return the state of an instance, or None if there is none that the attached plugins can read."""
        with suppress(PluginLoadError, DamagedObject):
            return self._store.live(oid)
        return None

    # --- in the object's group ---

    def _on_change(self, oid: int) -> None:
        if oid in self._declared and oid in self._store:
            self._on_wanted(StateWanted(oid, *ALL_PARTITIONS))
        elif oid in self._declared:
            # Later, so that `on_start` has a time limit and a crash guard of its own.
            self._router.send_later(oid, StateWanted(oid, *ALL_PARTITIONS))

    def _on_wanted(self, wanted: StateWanted) -> None:
        state, image = self._declared.get(wanted.oid), self._store.image(wanted.oid)
        if state is None:
            return  # this group sends it when it has the plugin too
        if image is None or image.data is None:
            self._start(state)
            return
        former = self._replicas.get(state.world)
        # The time keeps it above the versions that a recovery of this group has undone.
        version = max(former.version + 1 if former else 0, int(self._turn.world_time * 1000))
        replica = StateReplica(state.world, state.oid, version, image.schema, image.data)
        self._distribute(ReplicateState(replica, wanted.first, wanted.last))

    def _start(self, state: StateKind) -> None:
        if self._router.quarantined is not None:
            return
        self._timers.take(state.oid)  # those of a deleted predecessor
        outcome = self._outcomes.executor.execute_now(
            Invocation(policies.SETUP, state.on_start, state.oid, SYSTEM_CALLER, {}, named=state.world)
        )
        self._outcomes.apply(outcome, SYSTEM_CALLER)
        if outcome.error is not None:
            self._postpone(StateWanted(state.oid, *ALL_PARTITIONS))

    def _postpone(self, wanted: StateWanted) -> None:
        if not self._postponed:
            self._retry_at = self._turn.world_time + RETRY_S
        self._postponed[wanted] = None

    def next_due(self) -> float:
        """Return when `run` is next needed, or infinity."""
        return self._retry_at - self._dispatcher.world_offset if self._postponed else inf

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Repeat what was postponed."""
        if self._postponed and self.next_due() <= self._turn.now:
            postponed, self._postponed = self._postponed, {}
            for wanted in postponed:
                self._router.send_later(wanted.oid, wanted)

    # --- in every group ---

    def _distribute(self, message: ReplicateState) -> None:
        replica, groups = message.replica, self._router.groups
        self._keep(replica)
        for group in groups:
            low, high = groups.partitions(group)
            first, last = max(low, message.first), min(high, message.last)
            if group == self._group or first > last:
                continue
            if self._router.is_local(replica.oid) and self._outbox.is_stalled(group):
                self._postpone(StateWanted(replica.oid, first, last))  # or its outbox would keep growing
            else:
                self._router.send(object_id(first, 0), replace(message, first=first, last=last))

    def _keep(self, replica: StateReplica) -> None:
        former = self._replicas.get(replica.world)
        # After a split, a direct message can overtake an earlier one that the former group passes on.
        if former is None or former.version < replica.version:
            self._replicas[replica.world] = replica
            self._objects.put(self._oid, StoredStates(self._replicas))
            if replica.oid in self._declared:
                self._show(self._declared[replica.oid])


def _shared_fields(live: Object, kind: Kind) -> dict[str, Any]:
    return {field.name: live.__dict__[field.name] for field in kind.shared}
