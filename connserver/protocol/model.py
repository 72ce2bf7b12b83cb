"""The data model of client messages, which is common to all encodings.

A message is a map of names to values. A value is null, a boolean, an integer within ±(2^53-1), a finite
float, a string of XML 1.0 characters, bytes, a list or a map. The keys of nested maps can be any such string
of up to 256 characters, such as user names. Every encoding can carry these values, and every client language
can represent them. Classic and XML are untyped: their values remain strings until
`connserver.protocol.conversion` converts them according to a callback's annotations.

`pack` and `unpack` implement the canonical form (msgpack), which is used between processes and in logs.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from math import isfinite
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgpack
import msgspec

from connserver.errors import ClientError, WireError
from connserver.limits import KEY_CHARS, LARGEST_INTEGER, NAME_CHARS, Limits
from connserver.protocol.packing import reusable_packer

Value: TypeAlias = bool | int | float | str | bytes | list["Value"] | dict[str, "Value"] | None
"""Any value that a message field can hold."""
Message: TypeAlias = dict[str, Value]
"""The fields of a message, by name."""

RESERVED: Final = frozenset(
    ("msg", "id", "status", "error", "reason", "code", "seq", "n", "from", "retry_after_ms")
)
"""Names with a meaning in the protocol. Results and fields of rooms cannot use them."""

MAX_NESTING_DEPTH: Final = 100
"""Upper limit for `nesting_levels`: it keeps recursion shallow, and orjson writes at most 254 levels."""

LARGE_FLOAT: Final = 1 << 40
"""Added to the number of members for each float beyond the exact integers; see `measure`."""

_name = re.compile(rf"[A-Za-z_][A-Za-z0-9_.-]{{0,{NAME_CHARS - 1}}}\Z").match
_outside_xml = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]").search

if TYPE_CHECKING:
    _Siblings = list[Value]
else:
    _Siblings = list


class Siblings(_Siblings):
    """Sibling elements with the same name in an XML message, in order.

    They are a list if the annotation requires one, and otherwise a duplicate name. Only the worker knows the
    annotation, so `pack` and `unpack` preserve this class.
    """

    __slots__ = ()


def is_name(text: str) -> bool:
    """Whether this can be the name of a field or method."""
    return text in _known_names or _name(text) is not None


def is_key(key: object) -> bool:
    """Whether this can be a key of a map inside a message or object."""
    return is_text(key) and len(key) <= KEY_CHARS  # type: ignore[arg-type] # is_text has checked the type


def is_text(value: object) -> bool:
    """Whether this is a string that the data model allows."""
    return type(value) is str and (value.isprintable() or not _outside_xml(value))


def check_message(message: Any, limits: Limits, require_msg: bool = True) -> int:
    """Check that this is a message of the model and within the limits; returns the result of `measure`.

    ClientError `bad_message` if it is not, `too_large` if it exceeds a limit. `limits.nesting_levels` counts
    the maps and lists around a value, including the message; `limits.fields` counts the fields of one map.
    `require_msg` is False for replies, which need no method.
    """
    if type(message) is not dict:
        raise ClientError("bad_message", f"a message must be a map of fields, not {describe_type(message)}")
    levels = limits.nesting_levels
    if not require_msg and type(message.get("id")) is int and abs(message["id"]) > LARGEST_INTEGER:
        message = {**message, "id": 0}  # the reply echoes the out-of-range `id` for which it was rejected
    members = measure(
        message, levels if levels < MAX_NESTING_DEPTH else MAX_NESTING_DEPTH, limits.fields, True
    )
    if require_msg:
        method = message.get("msg")
        if type(method) is not str:
            raise ClientError("bad_message", "the field 'msg' must be a string with the method name")
        if method not in _known_names and _name(method) is None:
            raise ClientError("bad_message", f"'msg' has the invalid method name {shown(method)}")
    return members


def check_value(value: Any, limits: Limits) -> None:
    """Check one value, such as a result or a field of a room; ClientError as in `check_message`."""
    measure([value], min(limits.nesting_levels, MAX_NESTING_DEPTH) + 1, limits.fields)


def measure(container: Any, levels: int, fields: int, is_message: bool = False) -> int:
    """Check a map or list with all its contents; returns the number of members in all maps.

    `is_message`: the keys of this map, but not of those inside it, must be names.

    The JSON decoder uses the number to detect duplicate names. A float beyond the exact integers adds
    LARGE_FLOAT, because a JSON parser may have read an integer as such a float.
    """
    if levels <= 0:
        raise ClientError("too_large", "the message has too many nested maps and lists")
    members = 0
    values = container
    if type(container) is dict:
        members = len(container)
        if members > fields:
            raise ClientError("too_large", f"a map has {members} fields; at most {fields} are allowed")
        if not container.keys() <= _known_names:
            _check_names(container) if is_message else _check_keys(container)
        values = container.values()
    for value in values:
        kind = type(value)
        if kind is str:
            if not value.isprintable() and _outside_xml(value):
                raise ClientError("bad_message", f"{_describe_position(container, value)} {bad_text(value)}")
        elif kind is int:
            if not _MIN_INTEGER <= value <= LARGEST_INTEGER:
                raise ClientError(
                    "bad_message", f"{_describe_position(container, value)} is an integer outside ±(2^53-1)"
                )
        elif kind is dict or kind is list or kind is Siblings:
            if value or levels == 1:  # saves a call for each of possibly thousands of empty containers
                members += measure(value, levels - 1, fields)
        elif kind is float:
            if not _MIN_INTEGER <= value <= LARGEST_INTEGER:
                if not isfinite(value):
                    raise ClientError(
                        "bad_message", f"{_describe_position(container, value)} is not a finite number"
                    )
                members += LARGE_FLOAT
        elif not (value is None or kind is bool or kind is bytes):
            raise ClientError(
                "bad_message",
                f"{_describe_position(container, value)} is {describe_type(value)}, which the protocol does "
                "not support",
            )
    return members


_MIN_INTEGER: Final = -LARGEST_INTEGER
_known_names: set[Any] = set()
"""A cache of validated names, so that most names need a lookup instead of a regular expression."""
_MAX_KNOWN_NAMES: Final = 4096
"""The cache is cleared at this size, so a client that invents names cannot exhaust memory."""


def _check_names(message: dict[Any, Any]) -> None:
    """Refuse a message whose fields have invalid names."""
    for name in message:
        if type(name) is not str or _name(name) is None:
            raise ClientError("bad_message", bad_name(name))
    _remember(message)


def _check_keys(members: dict[Any, Any]) -> None:
    """Refuse a map with invalid keys."""
    new = [key for key in members if key not in _known_names]
    for key in new:
        if not is_key(key):
            raise ClientError("bad_message", bad_key(key))
    _remember([key for key in new if _name(key)])


def _remember(names: Collection[str]) -> None:
    if len(_known_names) + len(names) > _MAX_KNOWN_NAMES:
        _known_names.clear()
    _known_names.update(names)


def _describe_position(container: Any, value: object) -> str:
    """Describe the position of an invalid value in its map or list, for an error message."""
    if type(container) is dict:
        return "the field " + next(shown(name) for name, member in container.items() if member is value)
    return "a list item"


def bad_name(name: object) -> str:
    """The error message for an invalid name."""
    if type(name) is not str:
        return f"a field name must be a string, not {describe_type(name)}"
    return (
        f"{shown(name)} is not a valid name: use at most {NAME_CHARS} letters, digits, '_', '.' and '-', "
        "beginning with a letter or '_'"
    )


def bad_key(key: object) -> str:
    """The error message for an invalid key."""
    if type(key) is not str:
        return f"a map key must be a string, not {describe_type(key)}"
    if len(key) > KEY_CHARS:
        return f"the key {shown(key)} has {len(key)} characters; at most {KEY_CHARS} are allowed"
    return f"the key {shown(key)} {bad_text(key)}"


def bad_text(text: str) -> str:
    """Describe the character that XML 1.0 forbids in a string. The result follows the field's name."""
    match = _outside_xml(text)
    where = f"U+{ord(match[0]):04X} at {match.start()}" if match else "a character"
    return f"contains {where}, which XML 1.0 does not allow"


def shown(value: object) -> str:
    """Format a value for an error message, briefly and on one line."""
    if type(value) is int and abs(value) > LARGEST_INTEGER:
        return "an integer beyond ±(2^53-1)"
    if type(value) is not str:
        return describe_type(value)
    return ascii(value if len(value) <= 40 else value[:37] + "...")


def describe_type(value: object) -> str:
    """Name a value's type in the protocol's terms."""
    return _TYPE_NAMES.get(type(value)) or f"a {type(value).__name__}"


_TYPE_NAMES: Final[dict[type, str]] = {
    type(None): "null",
    bool: "a boolean",
    int: "an integer",
    float: "a float",
    str: "text",
    bytes: "bytes",
    list: "a list",
    dict: "a map",
    Siblings: "a repeated element",
}


_SIBLINGS_CODE: Final = 1


def _pack_extension(value: object) -> msgpack.ExtType:
    """The packer's fallback for values whose exact type is not in the data model."""
    if type(value) is Siblings:
        items = msgpack.packb(list(value), strict_types=True, default=_pack_extension)
        return msgpack.ExtType(_SIBLINGS_CODE, items)
    raise TypeError(f"{describe_type(value)} cannot be part of a message")


pack: Callable[[Message], bytes] = reusable_packer(strict_types=True, default=_pack_extension)
"""Pack a message, or another map of the model; TypeError for other types."""


def unpack(data: bytes) -> Message:
    """Unpack what `pack` has packed; WireError for anything else. Limits and names are not checked again."""
    try:
        message = msgpack.unpackb(
            data, raw=False, strict_map_key=True, object_pairs_hook=unique_map, ext_hook=_unpack_extension
        )
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise WireError(
            f"{len(data)} bytes are not a valid packed message: {error or type(error).__name__}"
        ) from error
    if type(message) is not dict:
        raise WireError(f"expected a packed message, found {describe_type(message)}")
    return message


def unpack_trusted(data: bytes) -> Message:
    """Unpack a message that another process has validated.

    It is several times as fast as `unpack`, because it does not detect duplicate names.
    """
    try:
        return _decode_trusted(data)
    except ValueError, TypeError, RecursionError, msgpack.UnpackException:
        return unpack(data)  # raises an error that says what is wrong


def unique_map(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    """Build a dict from pairs. Raises ValueError if a name occurs twice."""
    members = dict(pairs)
    if len(members) != len(pairs):
        seen: set[Any] = set()
        for name, _ in pairs:
            if name in seen:
                raise ValueError(f"the name {shown(name)} occurs twice")
            seen.add(name)
    return members


def _unpack_extension(code: int, data: bytes | memoryview) -> Siblings:
    if code != _SIBLINGS_CODE:
        raise ValueError(f"unknown extension type {code}")
    items = msgpack.unpackb(
        data, raw=False, strict_map_key=True, object_pairs_hook=unique_map, ext_hook=_unpack_extension
    )
    if type(items) is not list:
        raise ValueError("repeated elements are not a list")
    return Siblings(items)


_decode_trusted = msgspec.msgpack.Decoder(dict[str, Any], ext_hook=_unpack_extension).decode
