"""Arithmetic on the entries of a field; see docs/reference/netcode.md, "Mixing values"."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from math import floor
from typing import Final, TypeGuard

from connserver.protocol.model import Message, Value

COORDINATES: Final = frozenset("xyz")
_REMEDY: Final = "share a flat map with shared(..., seen_by=...), or name them in `fields`"
_log = logging.getLogger("connserver.client")


class Mixer:
    """Knows which numbers of one field's entries are interpolated, and which are angles."""

    def __init__(self, field: str) -> None:
        self._field = field
        self._fields: frozenset[str] | None = None
        """The properties to interpolate; None to infer them."""
        self._angles: dict[str, float] = {}
        self._continuous = set(COORDINATES)
        """Coordinates, and the properties that have contained a fraction or an angle."""
        self._has_warned = False

    def configure(self, angles: Mapping[str, float] | None, fields: Iterable[str] | None) -> None:
        if isinstance(fields, str):
            raise TypeError(f"fields must be a list of names, such as [{fields!r}], not a string")
        if fields is not None:
            self._fields = frozenset(fields)
        self._angles.update(angles or {})

    def observe(self, entry: Value) -> None:
        """Learn which properties of the entries are not always whole numbers."""
        if isinstance(entry, dict):
            unknown = entry.keys() - self._continuous
            self._continuous.update(name for name in unknown if self._is_continuous(entry[name], name))

    def mix(self, start: Value, end: Value, part: float) -> Value:
        """A copy of `start` whose interpolated numbers have moved this part of the way to `end`."""
        if isinstance(start, dict) and isinstance(end, dict):
            end = self._interpolated(start, end)
        return self._mix(start, end, part, self._field, 0.0)

    def distance(self, start: Value, end: Value) -> float:
        """The sum of the differences of all interpolated numbers except angles."""
        if isinstance(start, dict) and isinstance(end, dict):
            end = self._interpolated(start, end)
        return self._distance(start, end, self._field, 0.0)

    def travel(self, start: Value, end: Value) -> float:
        """How far an entry has moved: the distance of its coordinates, if it has any."""
        if isinstance(start, dict):
            start = {name: value for name, value in start.items() if name in COORDINATES} or start
        return self.distance(start, end)

    def warn_if_nested(self, start: Value, end: Value, snap: float) -> None:
        """Warn once if an entry is a map of maps that would move as entries, but does not move as a whole."""
        if self._has_warned or not isinstance(start, dict) or set(map(type, start.values())) != {dict}:
            return
        lengths = (self.travel(start[key], _items(end).get(key)) for key in start if key not in self._angles)
        if 0 < max(lengths, default=0) <= snap and not 0 < self.travel(start, end) <= snap:
            self._has_warned = True
            _log.warning("smooth cannot move the maps nested in the entries of %s; %s", self._field, _REMEDY)

    def _is_continuous(self, value: Value, name: str) -> bool:
        if name in self._angles:
            return True
        if isinstance(value, float):
            return not value.is_integer()
        return any(self._is_continuous(item, inner) for inner, item in _items(value).items())

    def _interpolated(self, start: Message, end: Message) -> Message:
        """The properties of `end` towards which an entry moves."""
        if self._fields is None and COORDINATES.isdisjoint(start):
            return end
        names = self._continuous if self._fields is None else self._fields
        return {name: value for name, value in end.items() if name in names or name in self._angles}

    def _mix(self, start: Value, end: Value, part: float, name: str, turn: float) -> Value:
        """`turn`: the size of a full turn if what contains the value is an angle, otherwise 0."""
        turn = self._angles.get(name, turn)
        if _is_number(start):
            difference = end - start if _is_number(end) else 0
            if turn:
                return (start + (difference - turn * floor(difference / turn + 0.5)) * part) % turn
            return start + difference * part if difference else start
        if not isinstance(start, (dict, list)):
            return start
        ends = _items(end)
        mixed = {key: self._mix(item, ends.get(key), part, key, turn) for key, item in _items(start).items()}
        return mixed if isinstance(start, dict) else list(mixed.values())

    def _distance(self, start: Value, end: Value, name: str, turn: float) -> float:
        turn = self._angles.get(name, turn)
        if _is_number(start):
            return abs(end - start) if _is_number(end) and not turn else 0.0
        ends = _items(end)
        return sum(self._distance(item, ends.get(key), key, turn) for key, item in _items(start).items())


def _is_number(value: Value) -> TypeGuard[float]:
    return type(value) is float or type(value) is int


def _items(value: Value) -> Message:
    """The contents of a map or list by name. List items are named "0", "1" and so on."""
    if isinstance(value, list):
        return {str(index): item for index, item in enumerate(value)}
    return value if isinstance(value, dict) else {}
