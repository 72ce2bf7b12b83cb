"""What the players of a zone receive as `world.state`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from connserver.errors import PluginLoadError
from connserver.protocol.objects import Object
from connserver.protocol.packing import reusable_packer
from partition.declared.world_table import StateKind
from partition.features.core import Core
from partition.features.states import shared_fields
from partition.features.worlds.zone import Zone
from partition.objects.stored_form import DamagedObject

_pack = reusable_packer()


class ZoneStates:
    """Keeps `Zone.state` current in the loaded zones."""

    def __init__(self, core: Core, zones: Mapping[str, Zone]) -> None:
        self._zones = zones
        self._states = core.states
        self._store = core.dispatcher.store
        core.states.changed.connect(self._on_change)

    def _on_change(self, state: StateKind) -> None:
        for zone in self._zones.values():
            if zone.world.state is state:
                self.show_in(zone)

    def show_in(self, zone: Zone) -> None:
        """Pack what a zone's players see: the shared fields of the world's state and of their instance's."""
        state = zone.world.state
        instance = zone.world.instance_at(zone.region.place)
        shared = None if state is None else self._states.shared(state)
        if instance is not None and instance.kind.shared:
            oid = instance.id_of(zone.name)
            live = self.read_instance(oid) or instance.kind.make(oid, "", {})
            shared = (shared or {}) | shared_fields(live, instance.kind)
        zone.state = b"" if shared is None else _pack(shared)

    def read_instance(self, oid: int) -> Object | None:
        """Return the state of an instance, or None if there is none that the attached plugins can read."""
        with suppress(PluginLoadError, DamagedObject):
            return self._store.live(oid)
        return None
