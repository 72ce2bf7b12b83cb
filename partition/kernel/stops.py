"""Remembers when players could not come, because they must not lose their data or their matches by it.

The group stores the time now and then, and a new primary takes what has passed since for a *stop*. That
covers a shutdown, an old backup and a clock that is set ahead alike, because a group loads again whenever the
time is set. An expiry that measures absence stores the Unix time of the last visit, and adds `seconds_since`.
Nothing is rewritten after a stop.

*Maintenance* is a stop in which the group runs. It lasts while the gate is closed, and then until the clients
that were turned away have had time to return.

A stop can seem longer than it was, which only delays an expiry. At least half of each run counts, so no
sequence of restarts delays it forever.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Any, ClassVar, Final, TypeAlias

from connserver.protocol.ids import object_id
from connserver.protocol.records import Record, field, replace
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.objects.schema.kinds import TIME

STOPS_LOCAL: Final = 0x8_0002
"""The local ID of the record, in the group's first partition."""
INTERVAL_S: Final = 30.0
"""How often the time joins a log entry that is written anyway."""
MAX_IDLE_INTERVAL_S: Final = 6 * 3600.0
"""An idle primary doubles the interval up to this, because each entry wakes the replicas and PostgreSQL."""
MIN_STOP_S: Final = 2 * INTERVAL_S
MAX_STOPS: Final = 64

Stop: TypeAlias = tuple[float, float]
"""Its start and its end."""


class Closure(Record):
    """Why a gate is closed: its `notice`, and the values of the `fields` that it reads, by kind of state."""

    notice: str = "the game is closed for maintenance"
    fields: dict[str, dict[str, Any]] = field(default_factory=dict)


class Maintenance(Record):
    """A stop that has not ended. `until` is infinite until the gate opens, and then `return_s` later."""

    since: float
    return_s: float
    until: float = inf
    closure: Closure | None = field(default_factory=Closure)
    """None unless the game's own gate is closed. The default is for a stored stop that records no cause."""


class StoredStops(StoredRecord):
    """The last time at which the group is known to have run, and its stops before that, oldest first."""

    KIND: ClassVar[str] = TIME

    at: float
    stops: tuple[Stop, ...] = ()
    maintenance: Maintenance | None = None


class Stops:
    """The stops of a group. It stores the time only if `can_expire()` says that some data can expire."""

    def __init__(self, objects: SystemObjects, first_partition: int, can_expire: Callable[[], bool]) -> None:
        self.maintenance: Maintenance | None = None
        self._objects = objects
        self._turn = objects.turn
        self._oid = object_id(first_partition, STOPS_LOCAL)
        self._can_expire = can_expire
        self._stops: tuple[Stop, ...] = ()
        self._loaded_at = self._recorded_at = 0.0
        self._due = inf

    def load(self, known_times: Iterable[float]) -> None:
        """Add the stop that ends now.

        If the data lacks the record, the stop began at the latest of `known_times`, at which the group
        was running. Without one, every expiry starts over.
        """
        now = self._loaded_at = self._turn.now
        stored = self._objects.get(self._oid, StoredStops)
        if stored is None:
            stored = StoredStops(at=max(known_times, default=0.0))
        # A clock that is set back cancels the stop that it caused by running ahead.
        stops = [(start, min(end, now)) for start, end in stored.stops if start < now]
        self._stops = tuple(stops)
        if stored.maintenance is not None:
            # It includes this stop. If the gate is open, the wait for the players starts over.
            self.maintenance = replace(
                stored.maintenance, since=min(stored.maintenance.since, now), until=inf
            )
        elif now - stored.at > MIN_STOP_S:
            self._add_stop(stored.at)
        self._recorded_at = stored.at if stored.at <= now else 0.0
        self._due = self._recorded_at + INTERVAL_S if self._can_expire() else inf

    def _add_stop(self, since: float) -> None:
        stops = [*self._stops, (since, self._turn.now)]
        if len(stops) > MAX_STOPS:
            _merge_shortest(stops)
        self._stops = tuple(stops)

    @property
    def is_closed(self) -> bool:
        """Whether the gate is closed for maintenance."""
        return self.maintenance is not None and self.maintenance.until == inf

    def close(self, return_s: float) -> None:
        """Begin or continue maintenance. A client that is turned away now tries again within `return_s`."""
        former = self.maintenance or Maintenance(self._turn.now, return_s, closure=None)
        self._change(replace(former, return_s=max(former.return_s, return_s), until=inf))

    def record_closure(self, closure: Closure | None) -> None:
        """Store why the gate is closed, or that it is open, for a restore to read."""
        if self.maintenance is not None:
            self._change(replace(self.maintenance, closure=closure))

    def await_players(self) -> None:
        """Note that the gate is open."""
        if self.maintenance is not None and self.is_closed:
            self._change(replace(self.maintenance, until=self._turn.now + self.maintenance.return_s))

    def end_maintenance(self) -> None:
        """Turn the maintenance into a past stop."""
        assert self.maintenance is not None
        self._add_stop(self.maintenance.since)
        self._change(None)

    def _change(self, maintenance: Maintenance | None) -> None:
        if maintenance != self.maintenance:
            self.maintenance = maintenance
            self._write()

    def _write(self) -> None:
        self._objects.put(self._oid, StoredStops(self._turn.now, self._stops, self.maintenance))

    def seconds_since(self, time: float) -> float:
        """Return for how long players could not come after a Unix time."""
        seconds = 0.0
        if self.maintenance is not None:
            seconds = max(0.0, self._turn.now - max(self.maintenance.since, time))
        for start, end in reversed(self._stops):
            if end <= time:
                break
            seconds += end - max(start, time)
        return seconds

    def record_time(self) -> None:
        """Store the current time with this turn, unless that has been done recently."""
        now = self._turn.now
        if now < self._recorded_at + INTERVAL_S and self._due < inf:
            return
        self._due = inf
        if self._can_expire():
            self._write()
            self._recorded_at = now
            self._due = now + min(max(now - self._loaded_at, INTERVAL_S), MAX_IDLE_INTERVAL_S)

    def next_due(self) -> float:
        """When the time needs a log entry of its own."""
        return self._due

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Store the time of an idle group."""
        if self._turn.now >= self._due:
            self.record_time()


def _merge_shortest(stops: list[Stop]) -> None:
    """Add the shortest stop to the start of the next one. The total stays, and nothing expires earlier."""
    index = min(range(len(stops) - 1), key=lambda each: stops[each][1] - stops[each][0])
    (start, end), (next_start, next_end) = stops[index : index + 2]
    stops[index : index + 2] = [(next_start - (end - start), next_end)]
