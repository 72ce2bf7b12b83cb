"""Builds the objects that operate a group's worlds."""

from __future__ import annotations

import re
from collections.abc import Iterable

from connserver.limits import Limits
from connserver.util.quantities import counted
from connserver.world import Entity
from partition.declared.plugin_table import PluginTable
from partition.declared.world_table import WorldKind
from partition.features.core import Core
from partition.features.inputs.replies import InputReplies
from partition.features.inputs.runs import InputRuns
from partition.features.worlds.controllers import Controllers
from partition.features.worlds.entity_calls import EntityCalls
from partition.features.worlds.ghosts import GhostExchange
from partition.features.worlds.handlers import TickHandlers
from partition.features.worlds.homes import Homes
from partition.features.worlds.inputs import AvatarInputs
from partition.features.worlds.instances import Instances
from partition.features.worlds.messages import Messages
from partition.features.worlds.players import Players
from partition.features.worlds.population import Spawner
from partition.features.worlds.ticks import WorldTicks
from partition.features.worlds.time_floor import TimeFloor
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.scans import Scan


class WorldServices:
    """Runs the zones of a group, and is the home of the entities in its partitions."""

    def __init__(self, core: Core, runs: InputRuns, replies: InputReplies, limits: Limits) -> None:
        self._dispatcher = core.dispatcher
        self._scans = core.scans
        zones = self.zones = ZoneRegistry(core)
        spawner = Spawner(core, zones)
        instances = self.instances = Instances(core, zones, spawner)
        controllers = Controllers(core)
        ghosts = self._ghosts = GhostExchange(core, zones)
        homes = Homes(core, zones, spawner, instances, controllers, ghosts)
        messages = Messages(core, zones, ghosts)
        handlers = TickHandlers(core, zones, homes, messages)
        self._calls = EntityCalls(core, zones, handlers)
        self.players = Players(core, zones, homes, controllers)
        self.inputs = AvatarInputs(core, zones, handlers, runs, replies, limits)
        self.time_floor = TimeFloor(core)
        self.ticks = WorldTicks(
            core=core,
            zones=zones,
            homes=homes,
            spawner=spawner,
            instances=instances,
            ghosts=ghosts,
            messages=messages,
            handlers=handlers,
            time_floor=self.time_floor,
            inputs=self.inputs,
            players=self.players,
        )

    def load(self) -> None:
        """Rebuild the zones with players or pending arrivals, for a new primary or new plugins."""
        self.zones.clear()
        self.ticks.clear()
        self.inputs.clear()
        self.instances.load()
        self.zones.terrains.blockers.load()
        for name in self.zones.with_arrivals.load():
            self.zones.get(name)
        self.players.load()
        for zone in list(self.zones.awake.values()):
            self._ghosts.connect(zone)

    def plugins_changed(self, former: PluginTable) -> None:
        """Rebuild the zones, and report the entities that the new plugins leave behind on removed maps."""
        self.load()
        for world in former.worlds.values():
            self.zones.terrains.blockers.drop_unreported(world)
        for name, world in self._dispatcher.plugins.worlds.items():
            if world.client_features:
                self.players.remove_outdated(name)
            maps = former.worlds[name].declared.maps.keys() if name in former.worlds else ()
            for map_name in sorted(set(maps) - world.declared.maps.keys()):
                self._scans.start(f"map {name}:{map_name}", self._report_removed_map(world, map_name))

    def _report_removed_map(self, world: WorldKind, map_name: str) -> Scan:
        """Count by the zone's name in the packed images, which is much faster than reading them."""
        zones = re.compile(re.escape(f"{world.name}:{map_name}".encode()) + b"[:/]")
        store = self._dispatcher.store
        count = 0
        for kind in [kind.kind.name for kind in world.kinds if not kind.is_avatar]:
            for partition in store.partitions(kind):
                images = list(filter(None, map(store.image, store.ids_in(kind, partition))))
                count += sum(1 for image in images if zones.search(image.data or b""))
                yield len(images)
        if count:
            self._dispatcher.report(
                f"{world.declared.describe_missing_map(map_name)}, on which this group stores "
                f"{counted(count, 'object')}; they stay stored, and return if the map does"
            )

    def gateway_connected(self, gateway: int) -> None:
        """Send full snapshots to a gateway's players, because its former stream may have lost some."""
        self.players.gateways.add(gateway)
        for zone in self.zones.awake.values():
            for binding, player in zone.by_binding.items():
                if binding[0] == gateway:
                    player.needs_snapshot = True

    def check_invariants(self) -> None:
        """Assert that each zone is consistent."""
        assert self.zones.awake.keys() <= self.zones.loaded.keys()
        for zone in self.zones.loaded.values():
            zone.check_invariants()

    def check_objects(self, oids: Iterable[int]) -> None:
        """Like `check_invariants`, for the avatars and the entities among some objects."""
        assert self.zones.awake.keys() <= self.zones.loaded.keys()
        keys: dict[str, list[str]] = {name: [] for name in self.zones.awake}
        for live, _ in filter(None, map(self._dispatcher.store.transients_of, oids)):
            if isinstance(live, Entity) and live.zone in self.zones.loaded:
                keys.setdefault(live.zone, []).append(live.entity_id)
        for name, in_zone in keys.items():
            self.zones.loaded[name].check_entries(in_zone)
