"""The server's own periodic work: expiring rooms and sessions, and saving state that changes too often to
log.

Views and transient fields are written every WRITE_INTERVAL_S, so a failover sets them back by at most half a
second.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf

from partition.features.rooms.members import Members
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.sessions.termination import SessionTerminator
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.transients import Transients
from partition.kernel.turn import TURN_BYTES, TurnBuilder

EXPIRY_S = 1.0
"""The interval between checks for idle rooms and expired sessions."""

WRITE_INTERVAL_S = 0.4
"""Longest time from the start of one pass over the changed views and transient fields to the end of the next.
The rest of half a second is left for a late tick and the commit."""

MIN_INTERVAL_S = 0.1
"""Shortest time between the starts of two passes, however long they take."""

SHARE_TICK_S = 0.01
SHARE_ENTRY_S = 0.05
"""How much earlier a pass may start to share a tick, or a log entry, that happens anyway."""

OBJECTS_PER_TICK = 1_024
"""One tick of a pass writes this many objects, and more only while it has time."""

ALL = 1 << 32


class Expiry:
    """Ends idle rooms and expired sessions."""

    def __init__(
        self, members: Members, terminator: SessionTerminator, router: CallRouter, turn: TurnBuilder
    ) -> None:
        self._members = members
        self._terminator = terminator
        self._router = router
        self._turn = turn
        self._at = 0.0

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """End idle rooms and expired sessions. If some remain, the next tick continues."""
        if self._turn.now - self._at < EXPIRY_S:
            return
        rooms_are_done = self._members.delete_unused(guard)
        sessions_are_done = self._terminator.expire(guard, self._router, has_time_left)
        if rooms_are_done and sessions_are_done:
            self._at = self._turn.now

    def next_due(self) -> float:
        """Return when something may next expire, or infinity."""
        due = min(self._members.next_unused(), self._terminator.next_expiry())
        return max(due, self._at + EXPIRY_S)


class DelayedWrites:
    """Writes changed views and transient fields in passes, each of which may take several ticks."""

    def __init__(self, sessions: SessionRegistry, rooms: RoomRegistry, transients: Transients) -> None:
        self._sessions = sessions
        self._rooms = rooms
        self._transients = transients
        self._turn = sessions.turn
        self._started_at = self._due = 0.0
        self._is_writing = self._has_views_left = False
        self._partitions: deque[int] = deque()
        """The partitions that this pass has yet to save."""

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Start a pass if it is time, or continue one."""
        turn = self._turn
        if not self._is_writing:
            early_s = SHARE_ENTRY_S if turn.has_changes else SHARE_TICK_S
            if turn.now < self._due - early_s:
                return
            self._started_at = turn.now
            self._has_views_left = True
            self._transients.report_resets()
            self._partitions.extend(self._transients.unsaved)
        if self._has_views_left:
            unused = self._sessions.write_views(OBJECTS_PER_TICK)
            unused = self._rooms.write_views(unused)
            self._has_views_left = not unused
        saved = 0
        turn.is_due = True
        while self._partitions and turn.size < TURN_BYTES and (saved < OBJECTS_PER_TICK or has_time_left()):
            saved += self._transients.save(self._partitions.popleft(), retry=True)
        self._is_writing = self._has_views_left or bool(self._partitions)
        duration = turn.now - self._started_at
        self._due = self._started_at + max(WRITE_INTERVAL_S - duration, MIN_INTERVAL_S)
        if self._has_views_left and not self._partitions and turn.now >= self._due:
            # Views that change faster than they are written must not hold up the transient fields.
            self._is_writing = False

    def write_all(self) -> None:
        """Write everything now, before the group is handed over."""
        self._sessions.write_views(ALL)
        self._rooms.write_views(ALL)
        for partition in list(self._transients.unsaved):
            self._turn.end_if_large()
            self._transients.save(partition, retry=True)

    def next_due(self) -> float:
        """When there is something to write; infinity if nothing has changed."""
        if self._is_writing:
            return 0.0
        has_changes = self._transients.unsaved or self._sessions.has_changed_views
        return self._due if has_changes or self._rooms.has_changed_views else inf
