"""Adds outages to the deadlines of rooms gradually, so that a failover does not wait for every empty room.

An outage stays stored until all rooms have it, and each room stores the last one that it has. A room
therefore gets each outage once, through further crashes and splits. That happens in a time slice, but at the
latest before a handler runs in its partition, or a join or other operation reaches it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from connserver.protocol.ids import partition_of
from partition.features.core import Core
from partition.features.rooms.deadlines import Deadlines
from partition.messages.operations import Operation
from partition.messages.receivers import receiver_of

Outage: TypeAlias = tuple[float, float]
"""Its start and its end."""

IMMEDIATE_PARTITIONS: Final = 200
"""The empty rooms of up to this many partitions are extended at once."""


class Outages:
    """The outages that some rooms still lack. `Downtime` stores `unfinished` with each log entry."""

    def __init__(self, core: Core, deadlines: Deadlines) -> None:
        self._objects = core.objects
        self._rooms = core.rooms
        self._router = core.router
        self._entering = core.executor.entering
        self._turn = core.turn
        self._deadlines = deadlines
        self.unfinished: tuple[Outage, ...] = ()
        self._partitions: list[int] = []
        """The partitions whose empty rooms have yet to be extended."""

    def begin(self, outages: Iterable[Outage]) -> None:
        """Add outages, and extend the rooms that cannot wait."""
        self.unfinished += tuple(outages)
        if not self.unfinished:
            return
        self._rooms.outage = self.unfinished[-1]
        self._router.observe(self._before_operation)
        self._entering.connect(self._before_use)
        self._partitions = self._deadlines.partitions()
        for oid in sorted(room.object for room in self._rooms.all() if room.kind in self._deadlines.kinds):
            self._step(oid)
        self.run(lambda: len(self._partitions) <= IMMEDIATE_PARTITIONS)

    def run(self, has_time_left: Callable[[], bool]) -> None:
        """Extend rooms until the time slice ends."""
        since = min(since for since, _ in self.unfinished)
        while self._partitions and has_time_left():
            for oid in self._deadlines.rooms_in(self._partitions.pop()):
                if self._deadlines.is_pending(oid, since):
                    self._step(oid)
        if not self._partitions:
            self.unfinished, self._rooms.outage = (), None
            self._router.observe(None)
            self._entering.disconnect(self._before_use)

    def _step(self, oid: int) -> None:
        self._catch_up(oid)
        self._objects.on_progress()
        self._turn.end_if_large()

    def _before_operation(self, operation: Operation) -> None:
        if (receiver := receiver_of(operation)) is not None:
            self._before_use(partition_of(receiver))

    def _before_use(self, partition: int) -> None:
        for oid in self._deadlines.rooms_in(partition):
            self._catch_up(oid)

    def _catch_up(self, oid: int) -> None:
        room, outages = self._rooms.of_object(oid), self.unfinished
        if room is not None and room.outage != outages[-1]:
            last, room.outage = room.outage, outages[-1]
            self._rooms.write(room)
            for since, until in outages[outages.index(last) + 1 if last in outages else 0 :]:
                self._deadlines.extend(oid, since, until - since)
