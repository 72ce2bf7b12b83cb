"""Copies and checks the values that a callback sends or returns.

Invariants: a value is copied when it is sent, so later changes do not affect it; and it has only types of the
canonical model (`connserver/protocol/model.py`), which every encoding supports.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from math import isfinite
from typing import Any

from msgspec import Struct

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER, OUTGOING_BYTES, OUTGOING_DEPTH, OUTGOING_VALUES, Limits
from connserver.protocol.model import RESERVED, Message, Value, bad_key, check_value, is_key, is_name
from connserver.protocol.objects import Object
from connserver.protocol.plain_values import plain_key, plain_outer

NAME_RULE = (
    "use ASCII letters, digits, '_', '.' and '-', beginning with a letter (maps in a field can have any keys)"
)

_LIMITS = Limits()

MAX_PATH_CHARS = 200
"""Limits the path of a value in error messages, because a path is built for every value that is copied."""


def outgoing(value: Any) -> Value:
    """Return a copy of a value in the canonical model: its plain form, with objects as IDs of 16 hex digits.

    Raises `ValueError`, with the path of the offending part, if a message cannot contain the value.
    """
    if type(value) is str and len(value) <= OUTGOING_BYTES and value.isprintable():
        return value
    if (type(value) is int or type(value) is float) and -LARGEST_INTEGER <= value <= LARGEST_INTEGER:
        return value
    return _Copier().copy(value, OUTGOING_DEPTH, "")


def outgoing_fields(fields: Mapping[str, Any], what: str) -> Message:
    """Copy the fields of an event or a reply with `outgoing`. `what` names the message in errors."""
    copier = _Copier()
    result: Message = {}
    for name, value in fields.items():
        if type(name) is not str or not is_name(name):
            raise ValueError(f"{what}: {name!r} is not a valid field name: {NAME_RULE}")
        result[name] = copier.copy(value, OUTGOING_DEPTH, name)
    return result


def outgoing_map(entries: Mapping[Any, Any]) -> Message:
    """Copy a result, which can have any keys, with `outgoing`."""
    return _Copier().copy_map(entries, OUTGOING_DEPTH + 1, "")


def unreserved(fields: Message, what: str) -> Message:
    """Return the fields unchanged. Raises `ValueError` if the client protocol reserves one of their names."""
    reserved = RESERVED.intersection(fields)
    if reserved:
        raise ValueError(f"{what}: the field name {min(reserved)!r} is reserved by the client protocol")
    return fields


class _Copier(Struct, gc=False):
    """Copies the values of one message, and enforces the limits on its total size."""

    values_left: int = OUTGOING_VALUES
    bytes_left: int = OUTGOING_BYTES

    def copy(self, value: Any, levels: int, path: str) -> Value:
        kind = type(value)
        if kind is str:
            if not value.isprintable():
                _check_string(value, path)
            self._count(len(value), path)
            return value  # type: ignore[no-any-return]
        if kind is int:
            if not -LARGEST_INTEGER <= value <= LARGEST_INTEGER:
                raise ValueError(
                    f"{_prefix(path)}an integer must be within ±(2^53-1); send larger ones as strings"
                )
            return value  # type: ignore[no-any-return]
        if value is None or kind is bool:
            return value  # type: ignore[no-any-return]
        if kind is bytes:
            self._count(len(value), path)
            return value  # type: ignore[no-any-return]
        if kind is float:
            if not isfinite(value):
                raise ValueError(f"{_prefix(path)}the float {value} is not finite")
            return value  # type: ignore[no-any-return]
        if (
            kind is dict
            or kind is list
            or (isinstance(value, (list, tuple, dict)) and not isinstance(value, Enum))
        ):
            return self._copy_container(value, levels, path)
        return self._copy_other(value, levels, path)

    def _count(self, size: int, path: str) -> None:
        self.bytes_left -= size
        if self.bytes_left < 0:
            raise ValueError(f"{_prefix(path)}the message has more than {OUTGOING_BYTES} bytes")

    def _copy_container(
        self, value: list[Any] | tuple[Any, ...] | dict[Any, Any], levels: int, path: str
    ) -> Value:
        self.values_left -= len(value)
        if self.values_left < 0:
            raise ValueError(f"{_prefix(path)}the message has more than {OUTGOING_VALUES} values")
        if levels == 0:
            raise ValueError(f"{_prefix(path)}maps and lists are nested more than {OUTGOING_DEPTH} levels")
        if not value:
            return {} if isinstance(value, dict) else []
        path = path if len(path) <= MAX_PATH_CHARS else path[:MAX_PATH_CHARS] + "…"
        if not isinstance(value, dict):
            return [self.copy(item, levels - 1, f"{path}[{number}]") for number, item in enumerate(value)]
        return self.copy_map(value, levels, path)

    def copy_map(self, value: Mapping[Any, Any], levels: int, path: str) -> Message:
        result: Message = {}
        for name, item in value.items():
            key = name if type(name) is str else plain_key(name)
            if not is_key(key):
                raise ValueError(f"{_prefix(path)}{bad_key(key)}")
            result[key] = self.copy(item, levels - 1, f"{path}.{key}")
        if len(result) != len(value):
            raise ValueError(f"{_prefix(path)}two keys are sent as the same string, such as 1 and '1'")
        return result

    def _copy_other(self, value: Any, levels: int, path: str) -> Value:
        if isinstance(value, Object):
            return f"{value.oid:016x}"
        if isinstance(value, Mapping):
            return self._copy_container(dict(value), levels, path)
        if (plain := plain_outer(value)) is not value:
            return self.copy(plain, levels, path)
        remedy = "; raise it instead of returning it" if isinstance(value, Exception) else ""
        raise ValueError(f"{_prefix(path)}a message cannot contain a {type(value).__name__}{remedy}")


def _check_string(text: str, path: str) -> None:
    try:
        check_value(text, _LIMITS)
    except ClientError as error:
        raise ValueError(f"{path}: {error.reason}" if path else error.reason) from None


def _prefix(path: str) -> str:
    return f"{path}: " if path else ""
