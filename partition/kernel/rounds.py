"""The group's current round (snapshot epoch); see `partition.objects.rounds`."""

from __future__ import annotations

from connserver.protocol.ids import object_id
from partition.kernel.system_objects import SystemObjects
from partition.objects.rounds import ROUND, ROUND_LOCAL


class Rounds:
    """Tracks `present`, the round to which everything executed from now on belongs."""

    def __init__(self, objects: SystemObjects, first_partition: int) -> None:
        self.present = 0
        self._objects = objects
        self._oid = object_id(first_partition, ROUND_LOCAL)

    def load(self) -> None:
        """Load the round that the previous primary stored."""
        stored = self._objects.read(self._oid, ROUND)
        self.present = 0 if stored is None else stored["round"]

    def enter(self, number: int) -> None:
        """Advance to a round that another group or the archive has reached, starting with this turn.

        The round is stored immediately, because the archive waits for it and the group may otherwise be idle.
        """
        if number > self.present:
            self.present = number
            self._objects.write(self._oid, ROUND, {"round": number})

    def check_invariants(self) -> None:
        """Assert that the round is stored."""
        stored = self._objects.read(self._oid, ROUND)
        assert self.present == (0 if stored is None else stored["round"])
