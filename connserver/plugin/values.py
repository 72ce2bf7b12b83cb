"""Copies and checks the values that a callback sends or returns.

Invariants: a value is copied when it is sent, so later changes do not affect it; and it has only types of the
canonical model (`connserver/protocol/model.py`), which every encoding supports.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import isfinite
from typing import Any

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER, OUTGOING_BYTES, OUTGOING_LEVELS, OUTGOING_VALUES, Limits
from connserver.protocol.model import RESERVED, Message, Value, bad_key, check_value, is_key, is_name
from connserver.protocol.objects import Object

NAME_RULE = (
    "use ASCII letters, digits, '_', '.' and '-', beginning with a letter (maps in a field can have any keys)"
)

_LIMITS = Limits()

PLACE_CHARS = 200
"""Length of the path to a value in an error message. It is built for each value, so it must stay short."""


def outgoing(value: Any) -> Value:
    """A copy of the value in the canonical model: objects become ids of 16 hex digits, and tuples lists.

    ValueError if a message cannot contain it; the text says which part.
    """
    if type(value) is str and len(value) <= OUTGOING_BYTES and value.isprintable():
        return value
    return _Copy().copy(value, OUTGOING_LEVELS, "")


def outgoing_fields(fields: Mapping[str, Any], what: str) -> Message:
    """Like `outgoing`, for the fields of an event or a reply. `what` names it in error messages."""
    copy = _Copy()
    out: Message = {}
    for name, value in fields.items():
        if type(name) is not str or not is_name(name):
            raise ValueError(f"{what}: {name!r} cannot be the name of a field: {NAME_RULE}")
        out[name] = copy.copy(value, OUTGOING_LEVELS, name)
    return out


def unreserved(fields: Message, what: str) -> Message:
    """The same fields; ValueError if one has a name that the client protocol uses."""
    taken = RESERVED.intersection(fields)
    if taken:
        raise ValueError(f"{what}: the field name {min(taken)!r} is reserved by the client protocol")
    return fields


class _Copy:
    """Copies one message, and limits its size."""

    __slots__ = ("bytes_left", "left")

    def __init__(self) -> None:
        self.left = OUTGOING_VALUES
        self.bytes_left = OUTGOING_BYTES

    def copy(self, value: Any, levels: int, place: str) -> Value:
        kind = type(value)
        if kind is str:
            if not value.isprintable():
                _checked(value, place)
            self._count(len(value), place)
            return value  # type: ignore[no-any-return]
        if kind is int:
            if not -LARGEST_INTEGER <= value <= LARGEST_INTEGER:
                raise ValueError(f"{_at(place)}an integer must be within ±(2^53-1); send larger ones as text")
            return value  # type: ignore[no-any-return]
        if value is None or kind is bool:
            return value  # type: ignore[no-any-return]
        if kind is bytes:
            self._count(len(value), place)
            return value  # type: ignore[no-any-return]
        if kind is float:
            if not isfinite(value):
                raise ValueError(f"{_at(place)}the float {value} is not finite")
            return value  # type: ignore[no-any-return]
        if isinstance(value, (list, tuple, dict)):
            return self._container(value, levels, place)
        return self._other(value, levels, place)

    def _count(self, size: int, place: str) -> None:
        self.bytes_left -= size
        if self.bytes_left < 0:
            raise ValueError(f"{_at(place)}the message has more than {OUTGOING_BYTES} bytes")

    def _container(
        self, value: list[Any] | tuple[Any, ...] | dict[Any, Any], levels: int, place: str
    ) -> Value:
        self.left -= len(value)
        if self.left < 0:
            raise ValueError(f"{_at(place)}the message has more than {OUTGOING_VALUES} values")
        if levels == 0:
            raise ValueError(f"{_at(place)}maps and lists are nested more than {OUTGOING_LEVELS} levels")
        if not value:
            return {} if isinstance(value, dict) else []
        place = place if len(place) <= PLACE_CHARS else place[:PLACE_CHARS] + "…"
        if not isinstance(value, dict):
            return [self.copy(item, levels - 1, f"{place}[{number}]") for number, item in enumerate(value)]
        out: Message = {}
        for name, item in value.items():
            key = str.__str__(name) if isinstance(name, str) else name
            if not is_key(key):
                raise ValueError(f"{_at(place)}{bad_key(key)}")
            out[key] = self.copy(item, levels - 1, f"{place}.{key}")
        return out

    def _other(self, value: Any, levels: int, place: str) -> Value:
        if isinstance(value, Object):
            return f"{value.oid:016x}"
        # subclasses of the model's types, such as references and members of enums
        if isinstance(value, str):
            return self.copy(str.__str__(value), levels, place)
        if isinstance(value, int):
            return self.copy(int.__int__(value), levels, place)
        if isinstance(value, float):
            return self.copy(float.__float__(value), levels, place)
        raise ValueError(f"{_at(place)}a message cannot contain a {type(value).__name__}")


def _checked(text: str, place: str) -> None:
    try:
        check_value(text, _LIMITS)
    except ClientError as error:
        raise ValueError(f"{place}: {error.reason}" if place else error.reason) from None


def _at(place: str) -> str:
    return f"{place}: " if place else ""
