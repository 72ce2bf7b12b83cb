"""Adds outages to the deadlines of rooms gradually, so that a failover does not wait for every empty room.

An outage stays stored until all rooms have it, and each room stores the last one that it has. A room
therefore gets each outage once, through further crashes and splits. That happens in a time slice, but at the
latest before one of its deadlines or timers is due, or a join, call or other operation reaches its partition.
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

IMMEDIATE_ROOMS: Final = 200
"""Up to this many empty rooms are extended at once."""
LOOKAHEAD_S: Final = 1.0
"""Longer than the time between two ticks, so that no request sees a deadline pass too early."""


class Outages:
    """The outages that some rooms still lack. `Downtime` stores `unfinished` with each log entry."""

    def __init__(self, core: Core, deadlines: Deadlines) -> None:
        self._objects = core.objects
        self._rooms = core.rooms
        self._router = core.router
        self._turn = core.turn
        self._deadlines = deadlines
        self.unfinished: tuple[Outage, ...] = ()
        self._queue: list[tuple[float, int]] = []
        """The first deadline and the object of each room to extend, with the most urgent last."""

    def begin(self, outages: Iterable[Outage]) -> None:
        """Add outages, and extend the rooms that cannot wait."""
        self.unfinished += tuple(outages)
        if not self.unfinished:
            return
        self._rooms.outage = self.unfinished[-1]
        self._router.observe(self._before_operation)
        rooms = set(self._deadlines.rooms())
        immediate = rooms.intersection(room.object for room in self._rooms.with_objects())
        if immediate != rooms:
            pending = self._deadlines.pending(min(since for since, _ in self.unfinished))
            self._queue = sorted(zip(pending.values(), pending, strict=True), reverse=True)
        for oid in sorted(immediate):
            self._step(oid)
        self.run(lambda: len(self._queue) <= IMMEDIATE_ROOMS)

    def run(self, has_time_left: Callable[[], bool]) -> None:
        """Extend the urgent rooms, and others until the time slice ends."""
        while self._queue and (self._queue[-1][0] <= self._turn.now + LOOKAHEAD_S or has_time_left()):
            self._step(self._queue.pop()[1])
        if not self._queue:
            self.unfinished, self._rooms.outage = (), None
            self._router.observe(None)

    def _step(self, oid: int) -> None:
        self._catch_up(oid)
        self._objects.on_progress()
        self._turn.end_if_large()

    def _before_operation(self, operation: Operation) -> None:
        if (receiver := receiver_of(operation)) is not None:
            for oid in self._deadlines.rooms_in(partition_of(receiver)):
                self._catch_up(oid)

    def _catch_up(self, oid: int) -> None:
        room, outages = self._rooms.of_object(oid), self.unfinished
        if room is not None and room.outage != outages[-1]:
            last, room.outage = room.outage, outages[-1]
            self._rooms.write(room)
            for since, until in outages[outages.index(last) + 1 if last in outages else 0 :]:
                self._deadlines.extend(oid, since, until - since)
