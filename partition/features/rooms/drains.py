"""Remembers the kinds of rooms in which the gate lets no new match start.

A handler cannot ask the gate, because handlers run one at a time, so `gate_polls` asks in advance. The answer
is stored, because a new primary can execute requests before its first poll.
"""

from __future__ import annotations

from typing import ClassVar, Final

from connserver.errors import Refused
from connserver.protocol.ids import object_id
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.objects.schema.kinds import TIME

DRAINS_LOCAL: Final = 0x8_0003
"""The local ID of the record, in the group's first partition."""
DRAINING: Final = "draining"
"""The code with which a gate drains a kind."""


class StoredDrains(StoredRecord):
    """The gate's reasons by kind, and the time of their last change."""

    KIND: ClassVar[str] = TIME

    at: float
    reasons: dict[str, str]


class Drains:
    """The draining kinds, as one group knows them."""

    def __init__(self, objects: SystemObjects, first_partition: int) -> None:
        self.reasons: dict[str, str] = {}
        self._objects = objects
        self._oid = object_id(first_partition, DRAINS_LOCAL)

    def load(self) -> None:
        """Load what the previous primary knew."""
        if (stored := self._objects.get(self._oid, StoredDrains)) is not None:
            self.reasons = stored.reasons

    def change(self, reasons: dict[str, str]) -> None:
        """Replace the draining kinds."""
        self.reasons = reasons
        self._objects.put(self._oid, StoredDrains(self._objects.turn.now, reasons))

    def refusal(self, kind: str) -> Refused | None:
        """Return why no match of this kind may start."""
        return Refused(DRAINING, self.reasons[kind]) if kind in self.reasons else None
