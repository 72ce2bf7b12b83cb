"""Decides when rooms send their fast fields and volatile values, at each room's `send_hz`.

`TickUpdates` sends the changes of ticks right after those ticks. `Publishing` sends the rest: rooms with the
same rate are published together in one *round* per slot (see `updates`), so that they share a wake-up. There
are no rounds while nothing changes.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from math import inf

from connserver.limits import DEFAULT_SEND_HZ
from partition.declared.plugin_table import PluginTable
from partition.features.dispatcher import Dispatcher
from partition.features.rooms.room import Room
from partition.features.sync.room_states import RoomStates
from partition.features.sync.room_values import RoomValues
from partition.features.sync.shared_state import SharedState
from partition.features.sync.updates import slot_at
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.turn import TurnBuilder

EARLY_S = 0.0002
"""A round may start this early, to coincide with a tick that is due at the same time but for rounding."""

PAUSE_FACTOR = 2
"""Rounds start at least this many times the last round's duration apart."""

GATHER_S = 0.015
"""How long updates wait for the ticks of further rooms. The primary gathers the outputs of ticks for longer
than this (`TICK_BATCH_S`), so they do not leave any later."""


class TickUpdates:
    """Sends the updates of the rooms that have just ticked.

    This is a pass of its own, because the code of a tick and of an update together does not fit a CPU's
    caches, and a long pass is faster than several short ones. If it falls behind the ticks, one update
    carries the changes of several.
    """

    def __init__(self, room_states: RoomStates, turn: TurnBuilder) -> None:
        self._room_states = room_states
        self._turn = turn
        self._queue: OrderedDict[int, None] = OrderedDict()
        """The objects of the rooms whose updates are due."""
        self._held_until = 0.0

    def hold(self) -> None:
        """Start coalescing updates, because a series of ticks is starting."""
        self._held_until = self._turn.now + GATHER_S

    def release(self) -> None:
        """Stop gathering, because the ticks have ended, or their outputs are being sent early."""
        self._held_until = 0.0

    @property
    def is_held(self) -> bool:
        """Whether updates are gathering."""
        return self._turn.now < self._held_until

    def add(self, room: Room) -> None:
        """Queue a room that has just ticked, if an update is due."""
        if self._room_states.claim_after_tick(room):
            self._queue[room.object] = None

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Send the queued updates, as long as there is time."""
        if self.is_held:
            return
        while self._queue and has_time_left():
            oid, _ = self._queue.popitem(last=False)
            self._room_states.publish_tick(oid)
            self._turn.end_if_large()

    def next_due(self) -> float:
        """When `run` is needed: 0 as soon as possible, infinity if no update is queued."""
        return 0.0 if self._queue else inf


class Publishing:
    """Sends the changes that no tick publishes, in rounds. `clock`: seconds, to measure durations."""

    def __init__(
        self,
        values: RoomValues,
        room_states: RoomStates,
        tick_updates: TickUpdates,
        shared: SharedState,
        dispatcher: Dispatcher,
        turn: TurnBuilder,
        clock: Callable[[], float],
    ) -> None:
        self.clock = clock
        self._values = values
        self._room_states = room_states
        self._tick_updates = tick_updates
        self._shared = shared
        self._dispatcher = dispatcher
        self._turn = turn
        self._plugins: PluginTable | None = None
        self._rates: dict[str, float] = {}
        """The `send_hz` of each kind of room in `_plugins`."""
        self._slots: dict[float, int] = {}
        """For each rate, the slot of its last round."""
        self._next_slot_at = 0.0
        self._begun_at = 0.0
        self._took_s = 0.0

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Send the changes, until the time slice ends."""
        # If a round ran in the middle of the ticks, the later ticks' changes would wait for the next slot.
        if self._tick_updates.is_held or not (self._is_busy or self._has_changes):
            return
        started = self.clock()
        if not (self._is_busy or self._begin_round()):
            return
        self._values.publish(has_time_left)
        self._room_states.publish_fast(has_time_left)
        self._took_s += self.clock() - started

    def _begin_round(self) -> bool:
        """Queue the rooms of all rates that have reached a new slot; False if there are no such rates."""
        now = self._turn.now
        if now < self.next_due() - EARLY_S:
            return False
        if self._plugins is not self._dispatcher.plugins:
            self._plugins = self._dispatcher.plugins
            self._rates = {name: kind.declared.send_hz for name, kind in self._plugins.rooms.items()}
        slots = {rate: slot_at(now, rate) for rate in (DEFAULT_SEND_HZ, *self._rates.values())}
        due = {rate for rate, slot in slots.items() if self._slots.get(rate) != slot}
        if not due:
            return False
        self._slots = slots
        self._begun_at = now
        self._took_s = 0.0
        self._next_slot_at = min((slot + 1) / rate for rate, slot in slots.items())

        def is_due(room: Room) -> bool:
            return self._rates.get(room.kind, DEFAULT_SEND_HZ) in due

        self._shared.refresh_some()
        self._values.begin(is_due)
        self._room_states.begin(is_due)
        return True

    @property
    def _is_busy(self) -> bool:
        """Whether some rooms are left from the last round."""
        return self._values.is_busy or self._room_states.is_busy

    @property
    def _has_changes(self) -> bool:
        return self._room_states.has_changes or self._values.has_changes or self._shared.is_outdated

    def next_due(self) -> float:
        """When `run` is needed: 0 as soon as possible, infinity if nothing has changed."""
        if self._is_busy:
            return 0.0
        if not self._has_changes:
            return inf
        if self._turn.now < self._begun_at:
            return 0.0  # the clock was set back
        return max(self._next_slot_at, self._begun_at + PAUSE_FACTOR * self._took_s)
