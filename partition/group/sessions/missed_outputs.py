"""Which gateways have missed outputs that are no longer stored; one object of the group.

The outputs stored for a gateway are limited, and for one that is taken for crashed none are stored. If such a
gateway opens a stream again, its clients must resume. Every later primary must know that, however long ago
the outputs were dropped, so it is part of the group's state.
"""

from __future__ import annotations

from connserver.protocol.ids import object_id
from partition.group.system_objects import SystemObjects

MISSED = "cs.lacking"

MISSED_LOCAL = 0x6_0000
"""The object's local id in the group's first partition."""

MAX_GATEWAYS = 1_024
"""Most gateways that are remembered; a new one replaces the oldest."""

ALL_OUTPUTS = (1 << 63) - 1
"""In place of an op: nothing is stored for this gateway until it is back."""


class MissedOutputs:
    """By gateway boot: the op up to which its outputs were dropped, whether it had received them or not."""

    def __init__(self, objects: SystemObjects, first_partition: int) -> None:
        self._objects = objects
        self._oid = object_id(first_partition, MISSED_LOCAL)
        self._upto: dict[int, int] = {}

    def load(self) -> None:
        """Load what former primaries have dropped."""
        stored = self._objects.read(self._oid, MISSED)
        self._upto = dict(stored["upto"]) if stored is not None else {}
        self._objects.turn.absent_gateways = self._absent()

    def has_missed(self, boot: int, received: int) -> bool:
        """Whether a gateway that has received everything up to `received` has missed outputs."""
        return received < self._upto.get(boot, 0)

    def dropped(self, boot: int, upto: int) -> None:
        """Outputs for this gateway are no longer stored, up to this op or ALL_OUTPUTS."""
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
        """From now on outputs are made for this gateway."""
        self._objects.turn.absent_gateways.discard(boot)

    def clear_missed(self, boot: int) -> None:
        """The gateway's clients have been told to resume: it has missed nothing any more."""
        if self._upto.pop(boot, 0):
            self._write()

    def _absent(self) -> set[int]:
        return {boot for boot, op in self._upto.items() if op == ALL_OUTPUTS}

    def _write(self) -> None:
        self._objects.write(self._oid, MISSED, {"upto": [list(pair) for pair in self._upto.items()]})

    def check_invariants(self) -> None:
        """Outputs are made for exactly those gateways for which they are stored."""
        assert self._objects.turn.absent_gateways == self._absent()
        assert len(self._upto) <= MAX_GATEWAYS
