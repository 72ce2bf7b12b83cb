"""Finds the instances that have had no player for long enough. All times here are Unix times."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from math import inf
from operator import itemgetter
from typing import Final

from connserver.protocol.records import replace
from partition.features.core import Core
from partition.features.worlds.layout import place_of, world_of
from partition.features.worlds.records import StoredInstance, instance_id

RECORDING_S: Final = 60.0
"""An instance's `used_until` is set this far ahead, to save writes."""


class InstanceExpiry:
    """The instances of a group that can expire. Time in which the game was stopped does not count."""

    def __init__(self, core: Core) -> None:
        self._used_at: dict[float, OrderedDict[str, float]] = {}
        """By how long they are kept: when each instance last had a player, oldest first."""
        self._dispatcher = core.dispatcher
        self._objects = core.objects
        self._stops = core.stops
        self._turn = core.turn

    def __bool__(self) -> bool:
        return bool(self._used_at)

    def clear(self) -> None:
        """Forget all instances, before they are loaded again."""
        self._used_at = {}

    def restart(self, stored: StoredInstance) -> None:
        """Count an instance's time without players from now."""
        self._count_from(stored, self._turn.now)

    def resume(self, stored: StoredInstance) -> None:
        """Count a loaded instance's time from its stored one. Call `sort` after the last instance."""
        now = self._turn.now
        self._count_from(stored, min(stored.used_until or now, now))

    def sort(self) -> None:
        """Restore the order that `resume` has not kept."""
        for kept_s, instances in self._used_at.items():
            self._used_at[kept_s] = OrderedDict(sorted(instances.items(), key=itemgetter(1)))

    def _count_from(self, stored: StoredInstance, used_at: float) -> None:
        now = self._turn.now
        used_until = 0.0
        world = self._dispatcher.plugins.worlds.get(world_of(stored.zone))
        kept_s = inf
        if world is not None and not stored.owner:  # one with an owner never expires
            kept_s = world.declared.kept_s(place_of(stored.zone))
        if kept_s < inf:
            instances = self._used_at.setdefault(kept_s, OrderedDict())
            instances[stored.zone] = used_at
            instances.move_to_end(stored.zone)
            is_current = used_at <= stored.used_until <= now + RECORDING_S
            used_until = stored.used_until if is_current else now + RECORDING_S
        if used_until != stored.used_until:
            self._objects.put(instance_id(stored.zone), replace(stored, used_until=used_until))

    def cancel(self, zone: str) -> None:
        """Stop counting for an instance."""
        for kept_s, instances in list(self._used_at.items()):
            instances.pop(zone, None)
            if not instances:
                del self._used_at[kept_s]

    def expired(self) -> Iterator[str]:
        """Yield the zones whose time is up. Stop iterating after a change."""
        now = self._turn.now
        for kept_s, instances in self._used_at.items():
            for zone, used_at in instances.items():
                if now - used_at - self._stops.seconds_since(used_at) < kept_s:
                    break  # the following ones were used even later
                yield zone
