"""Adds outages to the deadlines of rooms gradually, so that a failover does not wait for every empty room.

An outage stays stored until all rooms have it, and each room stores the last one that it has. A room
therefore gets each outage once, through further crashes and splits. That happens in a time slice, but at the
latest before a handler runs in its partition, or a join or other operation reaches it.

Maintenance is an outage that is still growing. A room stores how much of it has been accounted for, and gets
the rest if it is paused. Only an operation can pause or unpause it, so that holds for the whole rest.
The exception is a gate that closes again while a reunited match lacks a member, which then gains some time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from connserver.protocol.ids import partition_of
from partition.features.core import Core
from partition.features.rooms.deadlines import Deadlines
from partition.features.rooms.room import Room
from partition.messages.operations import Operation
from partition.messages.receivers import receiver_of

Outage: TypeAlias = tuple[float, float]
"""Its start and its end."""

IMMEDIATE_PARTITIONS: Final = 200
"""The empty rooms of up to this many partitions are extended at once."""
RUNNING_WRITE_S: Final = 10.0
"""How often a room that runs during maintenance stores that. A failover can extend it by this much."""


class Outages:
    """The outages that some rooms still lack. `Downtime` stores `unfinished` with each log entry."""

    def __init__(self, core: Core, deadlines: Deadlines) -> None:
        self._objects = core.objects
        self._rooms = core.rooms
        self._router = core.router
        self._entering = core.executor.entering
        self._turn = core.turn
        self._deadlines = deadlines
        self._pauses = core.pauses
        self._rooms.opening.connect(self._skip_past_outages)
        self.paused_since: float | None = None
        """The start of the outage that is still growing."""
        self.unfinished: tuple[Outage, ...] = ()
        """The outages that have ended, but that some rooms still lack, oldest first."""
        self._partitions: list[int] = []
        """The partitions whose empty rooms have yet to be extended."""

    def _all(self, until: float) -> tuple[Outage, ...]:
        """Return the unfinished outages, followed by the growing one as if it ended at `until`."""
        if self.paused_since is None:
            return self.unfinished
        return *self.unfinished, (self.paused_since, until)

    def _skip_past_outages(self, room: Room) -> None:
        if outages := self._all(self._turn.now):
            room.outage = outages[-1]

    def begin_pause(self) -> None:
        """Start an outage that grows."""
        self.paused_since = self._turn.now
        self._update_listeners()

    def end_pause(self, until: float) -> None:
        """Stop the growing outage, if there is one. `begin` then adds it to the empty rooms."""
        if self.paused_since is None:
            return
        for room in self._rooms.all():
            if room.kind in self._deadlines.kinds:
                self._catch_up(room.object, until)
                self._rooms.write(room)
                self._make_progress()
        if until > self.paused_since:
            self.unfinished = self._all(until)
        self.paused_since = None
        self._update_listeners()

    def _update_listeners(self) -> None:
        """Intercept operations and handlers only while a room may lack an outage."""
        self._router.observe(None)
        self._entering.disconnect(self._before_use)
        if self.unfinished or self.paused_since is not None:
            self._router.observe(self._before_operation)
            self._entering.connect(self._before_use)

    def begin(self, outages: Iterable[Outage]) -> None:
        """Add outages, and extend the rooms that cannot wait.

        Without new outages, this starts to apply those that are already in `unfinished`.
        """
        self.unfinished += tuple(outages)
        if not self.unfinished:
            return
        self._update_listeners()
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
            self.unfinished = ()
            self._update_listeners()

    def _step(self, oid: int) -> None:
        self._catch_up(oid, self._turn.now)
        self._make_progress()

    def _make_progress(self) -> None:
        self._objects.on_progress()
        self._turn.end_if_large()

    def _before_operation(self, operation: Operation) -> None:
        if (receiver := receiver_of(operation)) is not None:
            self._before_use(partition_of(receiver))

    def _before_use(self, partition: int) -> None:
        for oid in self._deadlines.rooms_in(partition):
            self._catch_up(oid, self._turn.now)

    def _catch_up(self, oid: int, now: float) -> None:
        """Extend the room with this object by the outages that it lacks, and note that in `room.outage`."""
        room = self._rooms.of_object(oid)
        outages = self._all(now)
        if room is None or room.outage == outages[-1]:
            return
        missing = _after(room.outage, outages)
        room.outage = outages[-1]
        if self.paused_since is not None and not self._pauses.is_paused(room):
            # The room is running despite the maintenance, so it does not get the growing outage.
            since, _ = missing.pop()
            if not missing and since // RUNNING_WRITE_S == now // RUNNING_WRITE_S:
                return  # or each of its ticks would need a log entry
        self._rooms.write(room)
        for since, until in missing:
            if until != since:
                self._deadlines.extend(oid, since, until - since)


def _after(last: Outage | None, outages: tuple[Outage, ...]) -> list[Outage]:
    """Return what a room lacks that has all outages up to `last`, which may have grown since."""
    for index, (since, until) in enumerate(outages):
        if last is not None and last[0] == since:
            return [(last[1], until), *outages[index + 1 :]]
    return list(outages)
