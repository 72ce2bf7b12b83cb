"""Builds the objects that operate a group's worlds."""

from __future__ import annotations

from connserver.limits import Limits
from partition.group.core import Core
from partition.group.inputs.runs import InputRuns
from partition.group.worlds.entity_calls import EntityCalls
from partition.group.worlds.ghosts import GhostExchange
from partition.group.worlds.homes import Homes
from partition.group.worlds.inputs import AvatarInputs
from partition.group.worlds.messages import Messages
from partition.group.worlds.players import Players
from partition.group.worlds.population import Spawner
from partition.group.worlds.ticks import WorldTicks
from partition.group.worlds.zones import ZoneRegistry


class WorldServices:
    """Runs the zones of a group, and is the home of the entities in its partitions."""

    def __init__(self, core: Core, runs: InputRuns, limits: Limits) -> None:
        zones = self.zones = ZoneRegistry(core)
        self._spawner = Spawner(core, zones)
        homes = Homes(core, zones, self._spawner)
        ghosts = GhostExchange(core, zones)
        self._calls = EntityCalls(core)
        self.players = Players(core, zones, homes)
        self.inputs = AvatarInputs(core, zones, runs, limits)
        self.ticks = WorldTicks(core, zones, homes, self._spawner, ghosts, Messages(core, zones, ghosts))

    def load(self) -> None:
        """Rebuild the zones with players, for a new primary or new plugins."""
        self.zones.clear()
        self.ticks.clear()
        self.inputs.clear()
        self._spawner.load()
        self.players.load()

    def gateway_connected(self, gateway: int) -> None:
        """Send whole frames to a gateway's players, because its former stream may have lost some."""
        for zone in self.zones.awake.values():
            for binding, player in zone.by_binding.items():
                if binding[0] == gateway:
                    player.needs_whole = True

    def check_invariants(self) -> None:
        """Assert that each zone is consistent."""
        assert self.zones.awake.keys() <= self.zones.loaded.keys()
        for zone in self.zones.loaded.values():
            zone.check_invariants()
