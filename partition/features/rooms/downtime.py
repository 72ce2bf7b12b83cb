"""Pauses the deadlines of rooms during an outage, from a crash or shutdown until the members reconnect.

While a room with deadlines has connected members, the group records the time with each log entry, and at
least once a second. A new primary adds the time elapsed since then to the deadlines that had not yet passed,
and to the rooms' timers. Many members will also have lost their connections, so it keeps extending the
deadlines until they reconnect, up to RECONNECT_GRACE_S because some never do.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Any, ClassVar, Final

from connserver.errors import PluginLoadError
from connserver.protocol.ids import object_id
from partition.callbacks.effects import SYSTEM_CALLER
from partition.callbacks.plugin_table import PluginTable
from partition.features.rooms.room import NOT_CONNECTED
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.outcomes import Outcomes
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.kernel.timers import Timers
from partition.objects.kinds import TIME

TIME_LOCAL: Final = 0x8_0000
"""Local id of the object, in the group's first partition."""
CHECKPOINT_INTERVAL_S: Final = 1.0
RECONNECT_GRACE_S: Final = 10.0
"""How long rooms wait for their members once clients can connect again. Client libraries retry within 5 s."""
POLL_INTERVAL_S: Final = 0.25
RESTART_S: Final = 2.0
"""After an outage longer than this, rooms also wait for members who disconnected before it, because a
graceful cluster shutdown stops the gateways first.
"""


class StoredTime(StoredRecord):
    """The last time at which the group was running while a room with deadlines had members."""

    KIND: ClassVar[str] = TIME

    at: float


class Downtime:
    """Extends the deadlines of a group's rooms by the length of an outage."""

    def __init__(
        self,
        objects: SystemObjects,
        first_partition: int,
        rooms: RoomRegistry,
        outcomes: Outcomes,
        timers: Timers,
    ) -> None:
        self._objects = objects
        self._turn = objects.turn
        self._oid = object_id(first_partition, TIME_LOCAL)
        self._rooms = rooms
        self._outcomes = outcomes
        self._timers = timers
        self._recorded_at = 0.0
        self._gateways: set[int] = set()
        """The gateways that are connected to this worker."""
        self._waiting: set[int] = set()
        """The objects of the rooms that are still paused."""
        self._polled_at, self._until = 0.0, 0.0
        self._was_restart = False
        self._plugins: PluginTable | None = None
        self._kinds: tuple[str, ...] = ()

    def load(self) -> None:
        """Load the last time that the previous primary recorded."""
        stored = self._objects.get(self._oid, StoredTime)
        self._recorded_at = stored.at if stored is not None else 0.0

    # --- normal operation ---

    def _with_deadlines(self) -> Iterable[int]:
        """The objects of rooms that have deadlines and members."""
        if self._plugins is not self._outcomes.plugins:
            self._plugins = self._outcomes.plugins
            kinds = self._plugins.rooms.items()
            self._kinds = tuple(
                name for name, room_kind in kinds if room_kind.kind is not None and room_kind.kind.deadlines
            )
        for name in self._kinds:
            yield from self._rooms.occupied(name)

    def _is_used(self) -> bool:
        """Whether any room with deadlines has a connected member."""
        if not self._kinds and self._plugins is self._outcomes.plugins:
            return False  # fast path: this runs for each log entry, and most games have no deadlines
        rooms = map(self._rooms.of_object, self._with_deadlines())
        return any(room is not None and room.connections() for room in rooms)

    def record_time(self) -> None:
        """Store the current time with this turn, if any deadline depends on it."""
        if self._recorded_at != self._turn.now and self._is_used():
            self._recorded_at = self._turn.now
            self._objects.put(self._oid, StoredTime(self._recorded_at))

    def next_due(self) -> float:
        """When `run` is needed."""
        if self._waiting:
            return self._polled_at + POLL_INTERVAL_S
        return self._recorded_at + CHECKPOINT_INTERVAL_S if self._is_used() else inf

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Record the time, and unpause the rooms whose members have reconnected."""
        now = self._turn.now
        if not self._gateways:
            self._until = now + RECONNECT_GRACE_S
        if self._waiting and now - self._polled_at >= POLL_INTERVAL_S:
            since, self._polled_at = self._polled_at, now
            self._waiting = {oid for oid in self._waiting if now < self._until and self._awaits_members(oid)}
            self._delay(self._waiting, since)
        if now - self._recorded_at >= CHECKPOINT_INTERVAL_S:
            self.record_time()

    # --- after an outage ---

    def resume(self) -> None:
        """Extend the deadlines by the outage. Must be called before the new primary runs anything.

        If the clock was set back, the outage is negative, and deadlines keep their remaining time too.
        """
        rooms = {*self._with_deadlines()}
        if rooms and 0 < self._recorded_at != self._turn.now:
            self._was_restart = abs(self._turn.now - self._recorded_at) > RESTART_S
            self._delay(rooms, self._recorded_at)
            self._waiting, self._polled_at = rooms, self._turn.now
            self._until = self._turn.now + RECONNECT_GRACE_S
        self._recorded_at = min(self._recorded_at, self._turn.now - CHECKPOINT_INTERVAL_S)

    def skip_pause(self, since: float) -> None:
        """Extend the deadlines by a stop in a debugger, which has lasted until now."""
        self._delay({*self._with_deadlines()}, since)
        self._polled_at = self._turn.now  # or `run` would add the pause again

    def gateway_connected(self, gateway: int) -> None:
        """Record that a gateway's clients are reachable again."""
        self._gateways.add(gateway)

    def _awaits_members(self, oid: int) -> bool:
        """Whether a member that lost its connection in the outage has yet to reconnect."""
        room = self._rooms.of_object(oid)
        return room is not None and any(
            viewer.lost and self._was_restart
            if viewer.binding == NOT_CONNECTED
            else viewer.binding[0] not in self._gateways
            for viewer in room.viewers.values()
        )

    def _delay(self, rooms: set[int], since: float) -> None:
        """Add the time elapsed after `since` to the deadlines that had not passed by then."""
        dispatcher, seconds = self._outcomes.dispatcher, self._turn.now - since
        for oid in sorted(rooms):
            try:
                room = dispatcher.store.live(oid)
                kind = dispatcher.plugins.kinds.of_class(type(room)) if room is not None else None
            except PluginLoadError:
                continue  # each callback on the object fails with an incident that has the reason
            if room is None or kind is None:
                continue
            values = {name: room.__dict__[name] for name in kind.deadlines}
            later = {name: _later(value, since, seconds) for name, value in values.items()}
            changed = {name: value for name, value in later.items() if value != values[name]}
            if changed:
                outcome = dispatcher.admin_put(oid, kind.name, changed, None, SYSTEM_CALLER, "deadline")
                self._outcomes.apply(outcome, SYSTEM_CALLER)
                self._turn.end_if_large()
        self._timers.delay(rooms, since, seconds)


def _later(value: Any, since: float, seconds: float) -> Any:
    """Return a deadline, or a collection of them, with each one after `since` delayed by `seconds`."""
    if isinstance(value, dict):
        return {name: _later(item, since, seconds) for name, item in value.items()}
    if isinstance(value, list):
        return [_later(item, since, seconds) for item in value]
    return value + seconds if type(value) in (int, float) and value > since else value
