"""Keeps a room from ending while work on its object is overdue, such as a payout whose timer has failed.

Such a room is closed. All that work counts as one of its `transactions`.

Invariant: a room whose end is delayed, by that work or by a failed hook, runs no further timers. A room that
loses a timer this way is closed, so that nobody returns to a match whose clock has stopped.
"""

from __future__ import annotations

from math import inf
from typing import Final

from connserver.limits import UNFINISHED_ROOMS
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.call_routing import CallRouter
from partition.kernel.timers import Timer
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import ReleaseRoom

CHECK_S: Final = 1.0
LATE_S: Final = 0.1
"""A timer this late is behind a backlog, or has failed on the former primary."""


class OverdueWork:
    """The rooms that await overdue work. `due` is when `take_finished` is needed."""

    def __init__(self, rooms: RoomRegistry, outcomes: GroupOutcomes, router: CallRouter) -> None:
        self.due = inf
        self._held: dict[int, str] = {}
        """The names of the rooms, by their objects."""
        self._rooms = rooms
        self._outcomes = outcomes
        self._executor = outcomes.executor
        self._retries = outcomes.executor.retries
        self._timers = outcomes.timers
        self._router = router

    def hold(self, room: Room) -> None:
        """Keep a room that is about to end, if it has overdue work other than repeating timers."""
        if len(self._held) >= UNFINISHED_ROOMS:
            return
        timers = self._timers.of_objects({room.object})
        has_failed_work = any(entry.work.KIND != "timer" for entry in self._retries.of_target(room.object))
        if not has_failed_work and not any(map(self._is_owed, timers)):
            return
        room.closing = room.has_overdue_work = True
        room.transactions += 1
        self.watch(room)

    def stop_timers(self, room: Room) -> None:
        """Cancel the future and repeating timers of a room whose end is delayed."""
        timers = [timer for timer in self._timers.of_objects({room.object}) if not self._is_owed(timer)]
        if not timers:
            return
        is_closed = self.close_if_failed(room)
        if is_closed:
            self._cancel(timers)

    def close_if_failed(self, room: Room) -> bool:
        """Close a room if failed work delays its end, and return whether the room is closed.

        A transaction in flight takes only a moment, in which a member may still return.
        """
        if not room.closing and self._retries.of_target(room.object):
            room.closing = True
            self._rooms.write(room)
        return room.closing

    def _is_owed(self, timer: Timer) -> bool:
        """Whether a timer must still run before its room ends."""
        return not timer.every_s and self._is_overdue(timer)

    def _is_overdue(self, timer: Timer) -> bool:
        return self._timers.is_waiting(timer) or timer.due < self._outcomes.now - LATE_S

    def _cancel(self, timers: list[Timer]) -> None:
        for timer in timers:
            self._timers.remove(timer)
        if timers and (causes := self._outcomes.dispatcher.causes) is not None:
            causes.add(SYSTEM_CALLER, "room.close")

    def watch(self, room: Room) -> None:
        """Check a held room from now on."""
        self._held[room.object] = room.name
        self.due = min(self.due, self._outcomes.now + CHECK_S)

    def cancel_timers(self, room: Room) -> None:
        """Cancel the overdue timers that are not in progress, because the game closes their room.

        It relies on that for the time limit of a turn, for example.
        """
        overdue = filter(self._is_overdue, self._timers.of_objects({room.object}))
        self._cancel([timer for timer in overdue if not self._timers.is_waiting(timer)])
        for entry in self._retries.of_target(room.object):
            if entry.work.KIND == "timer" and entry.failure.is_parked:
                self._executor.discard(entry, f"{room.name} was closed")

    def take_finished(self) -> list[str]:
        """Return the rooms whose work has ended, which the caller must release."""
        names = [self._held.pop(oid) for oid in list(self._held) if self._is_finished(oid)]
        self.due = self._outcomes.now + CHECK_S if self._held else inf
        return names

    def release(self, room: Room) -> None:
        """Let a room end if its work has."""
        if room.has_overdue_work and self._is_finished(room.object):
            room.has_overdue_work = False
            self._rooms.write(room)
            self._router.send(room.oid, ReleaseRoom(room.name))
        elif room.has_overdue_work:
            self.watch(room)

    def _is_finished(self, oid: int) -> bool:
        """A new primary knows that a timer fails only once it has tried it, so due timers count too."""
        return not self._retries.of_target(oid) and all(
            timer.due > self._outcomes.now for timer in self._timers.of_objects({oid})
        )
