"""Pauses the deadlines of rooms during an outage, from a crash or shutdown until the members reconnect.

While a room with deadlines has connected members, or a deadline or timer ahead, the group records the time
periodically and with each log entry. Otherwise it deletes the record, so that idle time is never taken for an
outage. A new primary adds the time elapsed since the record to the deadlines that had not yet passed, and to
the rooms' timers. Many members will also have lost their connections, so it keeps extending the deadlines
until they reconnect, up to RECONNECT_GRACE_S because some never do.

Maintenance is an outage too. A crash cuts it in two, so that no second is added twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import ClassVar, Final

from connserver.protocol.ids import object_id
from partition.features.core import Core
from partition.features.rooms.deadlines import Deadlines
from partition.features.rooms.outages import Outage, Outages
from partition.features.rooms.room import NOT_CONNECTED, Room
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.system_objects import StoredRecord
from partition.objects.schema.kinds import TIME

TIME_LOCAL: Final = 0x8_0000
"""Local id of the object, in the group's first partition."""
CHECKPOINT_INTERVAL_S: Final = 1.0
IDLE_CHECKPOINT_INTERVAL_S: Final = 10.0
"""The interval while no member is connected. An outage can seem longer by this much."""
MIN_OUTAGE_S: Final = 1.0
"""A shorter pause, such as a planned failover, is not worth rewriting every empty room."""
RECONNECT_GRACE_S: Final = 10.0
"""How long rooms wait for their members once clients can connect again. Client libraries retry within 5 s.

An empty room can also gain up to this much time.
"""
POLL_INTERVAL_S: Final = 0.25
RESTART_S: Final = 2.0
"""After an outage longer than this, rooms also wait for members who disconnected before it, because a
graceful cluster shutdown stops the gateways first.
"""


class StoredTime(StoredRecord):
    """The last time at which the group is known to have run."""

    KIND: ClassVar[str] = TIME

    at: float
    outages: tuple[Outage, ...] | None = None
    """See `Outages`. None in the format of 0.5.0 and earlier, which kept `at` current only while members
    were connected."""
    paused_since: float | None = None
    """Since when maintenance has been extending deadlines, or None outside maintenance."""


class Downtime:
    """Measures a group's outages, and extends the deadlines of its rooms by them."""

    def __init__(self, core: Core) -> None:
        self.has_checkpoints = True
        """Whether the time is also recorded without other changes. Only a fake clock can do without."""
        self._objects = core.objects
        self._turn = core.turn
        self._oid = object_id(core.first_partition, TIME_LOCAL)
        self._rooms = core.rooms
        self._stops = core.stops
        self._pauses = core.pauses
        self._deadlines = Deadlines(core)
        self._outages = Outages(core, self._deadlines)
        self._stored: StoredTime | None = None
        """A copy of the record, or None while no deadline depends on the time."""
        self._candidates: dict[int, None] = {}
        """The objects of the rooms that have a deadline or timer ahead, and of others not yet checked."""
        self._unchecked: list[int] = []
        """The partitions whose rooms have yet to become candidates."""
        self._checked_at = 0.0
        """When `_check_candidates` last finished."""
        self._gateways: set[int] = set()
        """The gateways that are connected to this worker."""
        self._waiting: set[int] = set()
        """The objects of the rooms that are still paused."""
        self._polled_at = 0.0
        """The time up to which the `_waiting` rooms have been extended."""
        self._grace_ends = 0.0
        """When the `_waiting` rooms continue without their missing members."""
        self._was_restart = False
        """Whether the last outage was longer than RESTART_S."""

    def load(self) -> None:
        """Load the last time that the previous primary recorded."""
        self._stored = self._objects.get(self._oid, StoredTime)
        self._follow_plugins()

    # --- normal operation ---

    def _follow_plugins(self) -> None:
        if self._deadlines.refresh():
            self._unchecked = self._deadlines.partitions()
            if not self._unchecked:
                self._candidates.clear()

    def _occupied(self) -> Iterator[Room]:
        """The rooms that have deadlines and members."""
        for name in self._deadlines.kinds:
            yield from filter(None, map(self._rooms.of_object, self._rooms.occupied(name)))

    def _has_connections(self) -> bool:
        return any(room.connections() for room in self._occupied())

    def record_time(self) -> None:
        """Store the current time with this turn, if any deadline may depend on it."""
        self._follow_plugins()
        if not self._deadlines.kinds and self._stored is None:
            return  # fast path: this runs for each log entry, and most games have no deadlines
        for oid in self._deadlines.changed_by(self._turn.changes):
            if oid in self._objects:
                self._candidates[oid] = None
            else:
                self._candidates.pop(oid, None)
        outages = self._outages.unfinished
        paused_since = self._outages.paused_since
        may_have_deadline = self._candidates or self._unchecked
        owes_time = outages or paused_since
        if may_have_deadline or owes_time or self._has_connections():
            stored = StoredTime(self._turn.now, outages, paused_since)
            if stored != self._stored:
                self._stored = stored
                self._objects.put(self._oid, stored)
        elif self._stored is not None:
            self._stored = None
            self._objects.delete(self._oid, TIME)

    def _next_checkpoint(self) -> float:
        self._follow_plugins()
        if not self.has_checkpoints:
            return inf
        if self._stored is None:
            return 0.0 if self._candidates or self._unchecked else inf
        if self._has_connections():
            return self._stored.at + CHECKPOINT_INTERVAL_S
        return self._checked_at + IDLE_CHECKPOINT_INTERVAL_S

    def next_due(self) -> float:
        """When `run` is needed."""
        if self._outages.unfinished:
            return 0.0
        return self._polled_at + POLL_INTERVAL_S if self._waiting else self._next_checkpoint()

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Record the time, and unpause the rooms whose members have reconnected."""
        now = self._turn.now
        if not self._gateways:
            self._grace_ends = now + RECONNECT_GRACE_S
        if self._waiting and now - self._polled_at >= POLL_INTERVAL_S:
            since = self._polled_at
            self._polled_at = now
            self._waiting = {
                oid for oid in self._waiting if now < self._grace_ends and self._awaits_members(oid)
            }
            # Maintenance already adds this time to the paused rooms.
            self._delay({oid for oid in self._waiting if not self._pauses.is_object_paused(oid)}, since)
        if self._outages.unfinished:
            self._outages.run(has_time_left)
            self.record_time()
        elif now >= self._next_checkpoint():
            self._check_candidates(has_time_left)

    def _check_candidates(self, has_time_left: Callable[[], bool]) -> None:
        """Discard candidates until one has a deadline ahead, and then record the time."""
        while self._candidates or self._unchecked:
            if not self._candidates:
                self._candidates = dict.fromkeys(self._deadlines.rooms_in(self._unchecked.pop()))
                continue
            oid, _ = self._candidates.popitem()
            if self._deadlines.is_pending(oid, self._turn.now):
                self._candidates[oid] = None
                break
            if (self._candidates or self._unchecked) and not has_time_left():
                return
        self._checked_at = self._turn.now
        self.record_time()

    # --- maintenance ---

    def begin_maintenance(self) -> None:
        """Extend the deadlines of paused rooms from now on."""
        self._outages.begin_pause()

    def end_maintenance(self) -> None:
        """Give all rooms the rest of the maintenance."""
        self._outages.end_pause(self._turn.now)
        self._outages.begin(())

    # --- after an outage ---

    def resume(self) -> None:
        """Extend the deadlines by the outage. Must be called before the new primary runs anything.

        If the clock was set back, the outage is negative, and deadlines keep their remaining time too.
        """
        stored = self._stored
        now = self._turn.now
        if stored is None:
            self._continue_maintenance()
            return
        self._outages.unfinished = stored.outages or ()
        self._outages.paused_since = stored.paused_since
        since = stored.at if self._was_kept_current(stored) else now
        self._add_outage(since, for_all=stored.outages is not None)
        if since != now:
            self._was_restart = abs(now - since) > RESTART_S
            self._waiting = {room.object for room in self._occupied()}
            self._grace_ends = now + RECONNECT_GRACE_S
        self.record_time()

    def _was_kept_current(self, stored: StoredTime) -> bool:
        """Whether the former primary updated this time until it stopped, so that the outage began then."""
        if stored.outages is not None:
            return True
        # In the format of 0.5.0, the time can be days old if nobody was connected.
        viewers = (viewer for room in self._occupied() for viewer in room.viewers.values())
        return any(viewer.lost or viewer.binding != NOT_CONNECTED for viewer in viewers)

    def skip_pause(self, since: float) -> None:
        """Extend the deadlines by a stop in a debugger, which has lasted until now."""
        self._add_outage(since, for_all=True)

    def _add_outage(self, since: float, *, for_all: bool) -> None:
        """Add an outage that ends now, to all rooms or only to those with members."""
        now = self._polled_at = self._turn.now
        self._outages.end_pause(since)
        if for_all and abs(now - since) >= MIN_OUTAGE_S:
            self._outages.begin([(since, now)])
        else:
            self._outages.begin(())
            if since != now:
                self._delay({room.object for room in self._occupied()}, since)
        self._continue_maintenance()

    def _continue_maintenance(self) -> None:
        if self._stops.maintenance is not None:
            self._outages.begin_pause()

    def gateway_connected(self, gateway: int) -> None:
        """Record that a gateway's clients are reachable again."""
        self._gateways.add(gateway)

    def _awaits_members(self, oid: int) -> bool:
        """Whether a member that lost its connection in the outage has yet to reconnect."""
        room = self._rooms.of_object(oid)
        if room is None:
            return False
        for viewer in room.viewers.values():
            if viewer.binding == NOT_CONNECTED:
                is_away = viewer.lost and not room.is_online(viewer.user)  # a new login may have replaced it
                if is_away and self._was_restart:  # see RESTART_S
                    return True
            elif viewer.binding[0] not in self._gateways:  # it looks connected, but its gateway is not back
                return True
        return False

    def _delay(self, rooms: set[int], since: float) -> None:
        """Add the time elapsed after `since` to the deadlines that had not passed by then."""
        for oid in sorted(rooms):
            self._deadlines.extend(oid, since, self._turn.now - since)
            self._turn.end_if_large()
