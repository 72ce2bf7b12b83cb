"""Stores which zones have pending arrivals, because a new primary otherwise loads only those with players."""

from __future__ import annotations

from collections.abc import Set

from partition.features.worlds.layout import zone_address
from partition.features.worlds.records import PendingArrivals
from partition.kernel.system_objects import SystemObjects
from partition.objects.record_ids import record_id


class ZonesWithArrivals:
    """A zone keeps its record until it falls asleep, so most walks write nothing."""

    def __init__(self, objects: SystemObjects) -> None:
        self._objects = objects
        self._names: set[str] = set()

    def load(self) -> list[str]:
        """Read the records, and return the names of their zones."""
        self._names = {stored.zone for _, stored in self._objects.all(PendingArrivals)}
        return sorted(self._names)

    def add(self, zone: str) -> None:
        """Record that an entity with `on_arrive` is walking in a zone."""
        if zone not in self._names:
            self._names.add(zone)
            self._objects.put(_id_of(zone), PendingArrivals(zone))

    def keep_only(self, awake: Set[str]) -> None:
        """Delete the records of all other zones."""
        for zone in sorted(self._names - awake):
            self._names.remove(zone)
            self._objects.delete(_id_of(zone), PendingArrivals.KIND)


def _id_of(zone: str) -> int:
    return record_id(PendingArrivals.KIND, zone, zone_address(zone))
