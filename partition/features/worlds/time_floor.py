"""Keeps world time from going back when a cluster restarts, or is restored, with an earlier system time."""

from __future__ import annotations

from typing import Final

from connserver.cluster.messages.clocks import STEP_S
from connserver.protocol.ids import object_id
from partition.features.core import Core
from partition.features.rooms.downtime import StoredTime

WORLD_TIME_LOCAL: Final = 0x8_0001
"""The local ID of the record, in the group's first partition."""

TOLERANCE_S: Final = 0.1
"""The nodes' copies of the cluster's clock differ by less than this."""


class TimeFloor:
    """The world time that a group has reached."""

    def __init__(self, core: Core) -> None:
        self._objects = core.objects
        self._turn = core.turn
        self._oid = object_id(core.first_partition, WORLD_TIME_LOCAL)

    def record(self) -> None:
        """Store the world time. Call it once a second while anything moves."""
        self._objects.put(self._oid, StoredTime(self._turn.world_time))

    def earliest(self) -> float:
        """Return the world time from which the group can continue, or 0 if the current one will do."""
        stored = self._objects.get(self._oid, StoredTime)
        if stored is None or stored.at <= self._turn.world_time + TOLERANCE_S:
            return 0.0
        return stored.at + 2 * STEP_S  # it ran on after the last record
