"""The round that the group is in; see `partition.objects.rounds`."""

from __future__ import annotations

from connserver.protocol.ids import object_id
from partition.group.system_objects import SystemObjects
from partition.objects.rounds import ROUND, ROUND_LOCAL


class Rounds:
    """`present`: the group's round, which belongs to everything that is executed from now on."""

    def __init__(self, objects: SystemObjects, first_partition: int) -> None:
        self.present = 0
        self._objects = objects
        self._oid = object_id(first_partition, ROUND_LOCAL)

    def load(self) -> None:
        """Load the round of the former primary."""
        stored = self._objects.read(self._oid, ROUND)
        self.present = 0 if stored is None else stored["round"]

    def enter(self, number: int) -> None:
        """Another group or the archive is in this round: be in it, too, from this turn on.

        It is stored at once, because the archive waits for it, and nothing else may change here.
        """
        if number > self.present:
            self.present = number
            self._objects.write(self._oid, ROUND, {"round": number})

    def check_invariants(self) -> None:
        """The round is stored."""
        stored = self._objects.read(self._oid, ROUND)
        assert self.present == (0 if stored is None else stored["round"])
