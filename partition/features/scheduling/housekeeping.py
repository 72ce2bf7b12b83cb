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

SMALL_PASS = 32
"""Fewer snapshots cost less than a flush of the disk, so they join any entry after MIN_INTERVAL_S."""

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
        self._finished_at = 0.0

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """End idle rooms and expired sessions. If some remain, the next tick continues."""
        if self._turn.now - self._finished_at < EXPIRY_S:
            return
        rooms_are_done = self._members.delete_unused(guard)
        sessions_are_done = self._terminator.expire(guard, self._router, has_time_left)
        if rooms_are_done and sessions_are_done:
            self._finished_at = self._turn.now

    def next_due(self) -> float:
        """Return when something may next expire, or infinity."""
        due = min(self._members.next_unused(), self._terminator.next_expiry())
        return max(due, self._finished_at + EXPIRY_S)


class DelayedWrites:
    """Writes changed views and transient fields in passes, each of which may take several ticks."""

    def __init__(self, sessions: SessionRegistry, rooms: RoomRegistry, transients: Transients) -> None:
        self._sessions = sessions
        self._rooms = rooms
        self._transients = transients
        self._turn = sessions.turn
        self._started_at = 0.0
        """When the current or latest pass began."""
        self._due = 0.0
        """When the next pass should begin."""
        self._is_writing = False
        """Whether the next tick continues a pass."""
        self._has_views_left = False
        self._partitions: deque[int] = deque()
        """The partitions that this pass has yet to save."""

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Start a pass if it is time, or continue one."""
        turn = self._turn
        if not self._is_writing:
            if turn.now < self._due - self._early_s():
                return
            self._start_pass()
        if self._has_views_left:
            self._write_some_views()
        turn.is_due = True  # these writes have already been delayed, so their commit must not be
        self._save_some_transients(has_time_left)

        # The next pass will take about as long as this one, and must end within WRITE_INTERVAL_S.
        duration = turn.now - self._started_at
        self._due = self._started_at + max(WRITE_INTERVAL_S - duration, MIN_INTERVAL_S)
        # Views that change faster than they are written must not hold up the next pass of transient fields.
        continues_views = self._has_views_left and turn.now < self._due
        self._is_writing = bool(self._partitions) or continues_views

    def _early_s(self) -> float:
        """Return how long before it is due a pass may start."""
        if not self._turn.has_changes:
            return SHARE_TICK_S
        unsaved = self._transients.unsaved
        is_small = len(unsaved) < SMALL_PASS and sum(map(len, unsaved.values())) < SMALL_PASS
        return WRITE_INTERVAL_S - MIN_INTERVAL_S if is_small else SHARE_ENTRY_S

    def _start_pass(self) -> None:
        self._started_at = self._turn.now
        self._has_views_left = True
        self._transients.report_resets()
        self._partitions.extend(self._transients.unsaved)

    def _write_some_views(self) -> None:
        """Write the views of sessions and then of rooms, which share one tick's quota."""
        quota_left = self._sessions.write_views(OBJECTS_PER_TICK)
        quota_left = self._rooms.write_views(quota_left)
        self._has_views_left = quota_left == 0

    def _save_some_transients(self, has_time_left: Callable[[], bool]) -> None:
        saved = 0
        while self._partitions and self._turn.size < TURN_BYTES:
            if saved >= OBJECTS_PER_TICK and not has_time_left():
                return
            saved += self._transients.save(self._partitions.popleft(), retry=True)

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
