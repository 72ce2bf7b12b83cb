"""Lag compensation: the recently published states of fast fields with `rewind_s`.

A history keeps the newest published entries and, for each update, the previous values of the entries that it
changed. Memory and time therefore follow what has changed. It is not stored: after a failover or a reload it
starts over.

`FieldHistory.at` has to agree with the clients' `smooth`, which docs/reference/netcode.md specifies.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from copy import deepcopy
from math import exp, inf
from typing import Any, Final

from msgspec import Struct

from connserver.protocol.objects import Object, copied
from partition.context.views import Smoothing
from partition.declared.plugin_table import RoomKind
from partition.objects.live_objects import Entries
from partition.objects.schema.kinds import Kind

COORDINATES: Final = frozenset("xyz")

# These are the constants of docs/reference/netcode.md.
CADENCE_GAPS: Final = 5
"""A field's interval is the median of this many gaps between its changes."""
EASE_S: Final = 0.5
"""The time constant with which a field's delay approaches its target."""
FAR: Final = 6
"""A move of more than this many times the usual distance may be a teleport."""
FORGET: Final = 0.01
"""The weight with which a shorter move lowers the usual distance."""
FIRST_STEP_S: Final = 0.1
"""A room's tick period counts up to this value for the first estimate of its update interval."""
PAUSE_S: Final = 1
"""A gap this long is a pause, which says nothing about the interval."""
RESYNC_S: Final = 0.18
"""A delay that exceeds its target by more than this jumps to it."""
SLEW: Final = 0.1
"""The fastest change of a delay, in seconds per second."""
SLOW_STEPS: Final = 1.25
"""A field is slow if its interval is longer than this many of the room's."""
TIMELY_STEPS: Final = 2.5
"""An update continues the previous one if it follows within this many intervals."""
WEIGHT: Final = 0.1
"""The weight of a new gap in the moving average of the room's interval."""

_NUMBERS: Final = (int, float)
_ABSENT: Any = object()
"""The value of an entry that does not exist."""
_DEFAULTS: Final = Smoothing("")


class _Update(Struct):
    """One published change, which clients draw as a movement from `start` to `time`.

    `before`: the previous values of the changed entries. `teleports`: those that seem to teleport.
    """

    start: float
    time: float
    before: dict[Any, Any]
    teleports: set[Any]


class Rewound(dict[Any, Any]):
    """The entries that a player saw. Indexing also finds one that is newer, as it is now.

    Otherwise a client could make `past[member.key]` raise, by claiming a time before it joined.
    """

    __slots__ = ("field", "room")

    DESCRIPTION = "the result of ctx.rewind"
    """What the error calls it if a handler puts it into a field."""

    room: Object
    field: str

    def __missing__(self, key: Any) -> Any:
        # The field is looked up now, because the handler or its transaction may have replaced the map.
        return deepcopy(getattr(self.room, self.field)[key])


class _Cadence:
    """How often a field changes, and how far behind the render time clients therefore draw it."""

    def __init__(self) -> None:
        self._gaps = deque([0.0] * CADENCE_GAPS, maxlen=CADENCE_GAPS)
        self._interval = self._changed_at = 0.0
        self._delay = self._target = self._eased_at = 0.0

    def delay(self, time: float) -> float:
        """Return the delay at a time. It was `_delay` at `_eased_at`, and approaches `_target`."""
        if self._delay == self._target:
            return self._delay
        elapsed = max(0.0, time - self._eased_at)
        change = (self._target - self._delay) * (1 - exp(-elapsed / EASE_S))
        return self._delay + max(-SLEW * elapsed, min(change, SLEW * elapsed))

    def begin(self, start: float, time: float, step: float) -> float:
        """Note an update of the room that begins at `start`. Returns when it begins for this field."""
        self._delay = self.delay(time)
        self._eased_at = time
        is_slow = self._interval > SLOW_STEPS * step
        self._target = self._interval - step if is_slow else 0.0
        if self._delay - self._target > RESYNC_S:
            self._delay = self._target
        if not is_slow:
            return start
        follows = 0 < time - self._changed_at < TIMELY_STEPS * self._interval
        return self._changed_at if follows else time - self._interval

    def changed(self, time: float) -> None:
        """The update has given an existing entry a new value."""
        gap = time - self._changed_at
        self._changed_at = time
        if 0 < gap < PAUSE_S:
            self._gaps.append(gap)
            self._interval = sorted(self._gaps)[CADENCE_GAPS // 2]


class FieldHistory:
    """The published states of one field during the last `limit_s` seconds."""

    def __init__(self, limit_s: float, entries: dict[Any, Any]) -> None:
        self._limit_s = limit_s
        self._newest = {key: copied(entry) for key, entry in dict.items(entries)}
        self._updates: deque[_Update] = deque()
        self._full_speed: dict[Any, float] = {}
        """The distance per update of each entry that has moved."""
        self._field_speed = 0.0
        """The distance per update of the field's fast entries."""
        self._jumps: dict[Any, tuple[float, float]] = {}
        """The distance and time of each entry whose last move was a teleport."""
        self._cadence = _Cadence()
        self._continuous = set(COORDINATES)
        """The properties that clients interpolate: coordinates, and those that have held a fraction."""
        for entry in self._newest.values():
            self._note_fractions(entry)

    def record(
        self, entries: dict[Any, Any], keys: Iterable[Any] | None, start: float, time: float, step: float
    ) -> None:
        """Add a published state. `keys`: the entries that may have changed; None for all.

        `start`, `time`: when the room's update begins and ends. `step`: the usual time between its updates.
        """
        update = _Update(self._cadence.begin(start, time, step), time, {}, set())
        newest = self._newest
        has_new_values = False
        longest = 0.0
        if keys is None:
            keys = newest.keys() | dict.keys(entries)
        for key in keys:
            old, new = newest.get(key, _ABSENT), dict.get(entries, key, _ABSENT)
            if old == new:
                continue
            update.before[key] = old
            if new is _ABSENT:
                del newest[key]
                self._full_speed.pop(key, None)
                self._jumps.pop(key, None)
                continue
            newest[key] = copied(new)
            self._note_fractions(new)
            if old is not _ABSENT:
                has_new_values = True
                distance = _travel(old, new, _DEFAULTS)
                if not distance:
                    continue
                is_teleport = self._note_move(key, distance, update)
                if not is_teleport and distance > longest:
                    longest = distance
        if longest:
            self._field_speed = max(longest, self._field_speed + FORGET * (longest - self._field_speed))
        if has_new_values:
            self._cadence.changed(time)
        if update.before:
            self._updates.append(update)
        while self._updates and self._updates[0].time < time - self._limit_s:
            self._updates.popleft()

    def _note_fractions(self, entry: Any) -> None:
        if isinstance(entry, dict):
            for name, value in entry.items():
                if name not in self._continuous and _has_fraction(value):
                    self._continuous.add(name)

    def _note_move(self, key: Any, distance: float, update: _Update) -> bool:
        """Record an entry's move, and return whether it is a teleport.

        A move far beyond the entry's full speed is a teleport, unless it directly follows a similar one.
        An entry that has not moved yet is taken to be as fast as the others. Learns from all other moves.
        """
        usual = self._full_speed.get(key, 0.0)
        previous, jumped_at = self._jumps.pop(key, (0.0, 0.0))
        if distance > FAR * (usual or self._field_speed):
            follows = update.time - jumped_at < TIMELY_STEPS * (update.time - update.start)
            is_similar = previous / FAR <= distance <= FAR * previous
            if not (follows and is_similar):
                update.teleports.add(key)
                self._jumps[key] = distance, update.time
                return True
        self._full_speed[key] = max(distance, usual + FORGET * (distance - usual))
        return False

    def at(self, time: float, now: float, smoothing: Smoothing) -> dict[Any, Any]:
        """The entries as clients drew them at this time, or at the limit. They must not be changed.

        Only entries that have existed ever since are included: a key that was reused names another entity.
        """
        if time < now:  # `now` stands for a call without a render time, which gets the newest state
            time -= self._cadence.delay(now)
        time = max(time, now - self._limit_s)
        entries = dict(self._newest)
        snap = smoothing.snap
        for update in reversed(self._updates):
            if update.time <= time:
                break
            for key, old in update.before.items():
                if key not in entries:
                    continue
                if old is _ABSENT:
                    del entries[key]
                    continue
                if time <= update.start:  # the player has seen nothing of this update
                    entries[key] = old
                    continue
                if snap is None:
                    is_teleport = key in update.teleports
                else:
                    is_teleport = _travel(old, entries[key], smoothing) > snap
                if is_teleport:  # clients do not interpolate it
                    entries[key] = old
                else:
                    part = (time - update.start) / (update.time - update.start)
                    entries[key] = self._mix(old, entries[key], part, smoothing)
        return entries

    def _mix(self, old: Any, new: Any, part: float, smoothing: Smoothing) -> Any:
        """Interpolate an entry by the fraction `part`. Properties that are not smoothed stay as in `old`."""
        angles = smoothing.angles
        if not (isinstance(old, dict) and isinstance(new, dict)):
            return _between(old, new, part, angles.get(smoothing.field, 0), angles)
        names: Collection[str] | None = smoothing.fields
        if names is None:
            names = old if COORDINATES.isdisjoint(old) else self._continuous
        turn = angles.get(smoothing.field, 0)
        return {
            name: _between(value, new.get(name), part, angles.get(name, turn), angles)
            if name in names or name in angles
            else value
            for name, value in old.items()
        }


class RoomHistory:
    """The histories of a room's fields with `rewind_s`, and the clients' estimate of its update interval."""

    def __init__(self, declared: RoomKind, kind: Kind, live: Object, time: float) -> None:
        self.kind = kind
        self.fields = {
            name: FieldHistory(limit_s, live.__dict__[name]) for name, limit_s in kind.rewinds.items()
        }
        self._live = live
        self._time = time
        self._min_step_s = self._step_s = 1 / declared.declared.send_hz
        if declared.tick_period_s < inf:
            self._step_s = max(self._step_s, min(declared.tick_period_s, FIRST_STEP_S))

    def record(self, live: Object, changed: Entries, time: float) -> None:
        """Add the state that is published now. `changed`: what may differ from the last one."""
        gap = time - self._time
        timely_s = TIMELY_STEPS * self._step_s
        if 0 < gap < PAUSE_S:
            self._step_s += WEIGHT * (min(max(gap, self._min_step_s), timely_s) - self._step_s)
        start = self._time if 0 <= gap < timely_s else time - self._step_s
        for name, field in self.fields.items():
            keys = changed.get(name, ()) if live is self._live else None
            field.record(live.__dict__[name], keys, start, time, self._step_s)
        self._live = live
        self._time = time


def recorded(
    history: RoomHistory | None, declared: RoomKind, live: Object, changed: Entries, time: float
) -> RoomHistory:
    """A room's history with the state that is published now; a new one after a reload."""
    assert declared.kind is not None
    if history is None or history.kind is not declared.kind:
        return RoomHistory(declared, declared.kind, live, time)
    history.record(live, changed, time)
    return history


def rewound(
    history: RoomHistory | None, room: Object, smoothing: Smoothing, at: float, now: float
) -> Rewound:
    """Copies of a field's entries as clients drew them at a time, without those that no longer exist."""
    field = smoothing.field
    past = present = room.__dict__[field]
    if history is not None and type(room) is history.kind.cls and field in history.fields:
        past = history.fields[field].at(at, now, smoothing)
    entries = Rewound((key, copied(entry)) for key, entry in dict.items(past) if key in present)
    entries.room = room
    entries.field = field
    return entries


def _has_fraction(value: Any) -> bool:
    if isinstance(value, (dict, list)):
        return any(map(_has_fraction, value.values() if isinstance(value, dict) else value))
    return type(value) is float and not value.is_integer()


def _travel(old: Any, new: Any, smoothing: Smoothing) -> float:
    """How far an entry has moved: by its coordinates or, if it has none, by all its interpolated numbers."""
    angles = smoothing.angles
    fields = smoothing.fields
    if smoothing.field in angles:
        return 0.0
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return _distance(old, new, angles)
    distance = 0.0
    for name in old.keys() & COORDINATES or old:
        if name not in angles and (fields is None or name in fields):
            distance += _distance(old[name], new.get(name), angles)
    return distance


def _distance(old: Any, new: Any, angles: Mapping[str, float]) -> float:
    """The sum of the differences of all numbers except angles."""
    if type(old) in _NUMBERS and type(new) in _NUMBERS:
        return float(abs(new - old))
    if isinstance(old, dict) and isinstance(new, dict):
        return sum([_distance(old[name], new.get(name), angles) for name in old if name not in angles])
    if isinstance(old, list) and isinstance(new, list):
        pairs = enumerate(zip(old, new, strict=False))
        return sum([_distance(a, b, angles) for index, (a, b) in pairs if str(index) not in angles])
    return 0.0


def _between(old: Any, new: Any, part: float, turn: float, angles: Mapping[str, float]) -> Any:
    """Interpolate by the fraction `part`. `turn` is a full turn if the value is an angle, and otherwise 0."""
    if type(old) in _NUMBERS and type(new) in _NUMBERS:
        if turn:  # the shorter way around
            return (old + ((new - old + turn / 2) % turn - turn / 2) * part) % turn
        return old if old == new else old + (new - old) * part
    if isinstance(old, dict) and isinstance(new, dict):
        return {
            name: _between(value, new.get(name), part, angles.get(name, turn), angles)
            for name, value in old.items()
        }
    if isinstance(old, list) and isinstance(new, list):
        pairs = enumerate(zip(old, new, strict=False))
        mixed = [_between(a, b, part, angles.get(str(index), turn), angles) for index, (a, b) in pairs]
        return mixed + old[len(new) :]
    return old
