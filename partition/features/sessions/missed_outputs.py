"""Records which gateways have missed outputs that are no longer retained.

Only a limited amount of output is retained per gateway, and none for a gateway that is presumed dead. If such
a gateway opens a stream again, its clients must resume. Every later primary must know this, however long ago
the outputs were dropped, so it is stored as one object of the group.
"""

from __future__ import annotations

from connserver.protocol.ids import object_id
from partition.kernel.system_objects import SystemObjects

MISSED = "cs.lacking"

MISSED_LOCAL = 0x6_0000
"""The object's local id in the group's first partition."""

MAX_GATEWAYS = 1_024
"""At this limit, a new gateway replaces the oldest one."""

ALL_OUTPUTS = (1 << 63) - 1
"""A placeholder op: no outputs are retained for the gateway until it returns."""


class MissedOutputs:
    """Maps a gateway's boot to the op through which its outputs were dropped, received or not."""

    def __init__(self, objects: SystemObjects, first_partition: int) -> None:
        self._objects = objects
        self._oid = object_id(first_partition, MISSED_LOCAL)
        self._upto: dict[int, int] = {}

    def load(self) -> None:
        """Load what earlier primaries have dropped."""
        stored = self._objects.read(self._oid, MISSED)
        self._upto = dict(stored["upto"]) if stored is not None else {}
        self._objects.turn.absent_gateways = self._absent()

    def has_missed(self, boot: int, received: int) -> bool:
        """Whether a gateway that has received everything up to `received` has missed outputs."""
        return received < self._upto.get(boot, 0)

    def dropped(self, boot: int, upto: int) -> None:
        """Record that a gateway's outputs were dropped through the op `upto`, which may be ALL_OUTPUTS."""
        self._upto.pop(boot, None)
        self._upto[boot] = upto
        while len(self._upto) > MAX_GATEWAYS:
            oldest = next(iter(self._upto))
            del self._upto[oldest]
            self.mark_present(oldest)
        if upto == ALL_OUTPUTS:
            self._objects.turn.absent_gateways.add(boot)
        self._write()

    def mark_present(self, boot: int) -> None:
        """Start producing outputs for this gateway again."""
        self._objects.turn.absent_gateways.discard(boot)

    def clear_missed(self, boot: int) -> None:
        """Clear a gateway's record, once its clients have been told to resume."""
        if self._upto.pop(boot, 0):
            self._write()

    def _absent(self) -> set[int]:
        return {boot for boot, op in self._upto.items() if op == ALL_OUTPUTS}

    def _write(self) -> None:
        self._objects.write(self._oid, MISSED, {"upto": [list(pair) for pair in self._upto.items()]})

    def check_invariants(self) -> None:
        """Assert that outputs are suppressed for exactly the gateways marked ALL_OUTPUTS."""
        assert self._objects.turn.absent_gateways == self._absent()
        assert len(self._upto) <= MAX_GATEWAYS
