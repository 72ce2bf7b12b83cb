"""Encodes values as bytes that sort like them. A *key* is one or more encoded values and an object's ID.

Invariant: no encoded value is a prefix of another, so keys sort by their first value, then their second.
Groups compare each other's keys, so a change of this encoding needs a feature level.
"""

from __future__ import annotations

from hashlib import blake2b
from struct import Struct
from typing import Any, Final, TypeAlias

from connserver.limits import SEARCH_TEXT_BYTES
from connserver.protocol.titles import caseless
from partition.objects.search.conditions import EQUALS, STARTS

KeyRange: TypeAlias = tuple[bytes, bytes]
"""The keys from the first bound up to, but not including, the second."""

# The first byte of an encoded value, which orders values of different types.
_NUMBER, _TEXT, _BYTES, _UNORDERED = b"\1", b"\2", b"\3", b"\4"
ALL_KEYS: Final[KeyRange] = b"", b"\5"
ID_BYTES: Final = 8

_END: Final = b"\0\0"
_DIGEST_BYTES: Final = 8
_SIGN_BIT: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1
_pack_double = Struct(">d").pack


def encoded(value: Any) -> bytes:
    """Encode a plain value. Text sorts by its folded beginning, and a hash of all of it decides equality."""
    if isinstance(value, (int, float)):
        bits = int.from_bytes(_pack_double(value + 0.0))  # the addition turns -0.0 into 0.0
        # Flipping the sign bit puts negative numbers first. Flipping their other bits reverses their order.
        flipped = _ALL_BITS if value < 0 else _SIGN_BIT
        return _NUMBER + (bits ^ flipped).to_bytes(8)
    if isinstance(value, (str, bytes)):
        exact = value if isinstance(value, bytes) else value.encode(errors="replace")
        return _beginning(value) + _END + blake2b(exact, digest_size=_DIGEST_BYTES).digest()
    return _UNORDERED


def _beginning(value: str | bytes) -> bytes:
    """Encode the part by which a value sorts. Zero bytes are escaped, so that it never contains _END."""
    rank, data = (_BYTES, value) if isinstance(value, bytes) else (_TEXT, folded_bytes(value))
    return rank + data[:SEARCH_TEXT_BYTES].replace(b"\0", b"\0\1")


def folded_bytes(text: str) -> bytes:
    """Fold and encode more of a text than is indexed, but not all of a long one."""
    return caseless(text[: 2 * SEARCH_TEXT_BYTES]).encode(errors="replace")


def key_range(operator: str, value: Any) -> KeyRange:
    """Return the keys whose first value meets a condition."""
    if operator == EQUALS:
        return _starting_with(encoded(value))
    if operator == STARTS:
        return _starting_with(_beginning(value))
    # Without the hash, so that "Ann" and "ann" are on the same side of a bound.
    bound = _beginning(value) + _END if isinstance(value, str | bytes) else encoded(value)
    first, end = _starting_with(bound)
    lowest, highest = _starting_with(first[:1])  # all values of this type
    return {"<": (lowest, first), "<=": (lowest, end), ">": (end, highest), ">=": (first, highest)}[operator]


def _starting_with(prefix: bytes) -> KeyRange:
    head = prefix.rstrip(b"\xff")
    return prefix, head[:-1] + bytes([head[-1] + 1])


def intersection(one: KeyRange, other: KeyRange) -> KeyRange:
    """Return the keys that are in both ranges."""
    return max(one[0], other[0]), min(one[1], other[1])


def complement(keys: KeyRange) -> tuple[KeyRange, KeyRange]:
    """Return the keys below a range, and those above it."""
    return (ALL_KEYS[0], keys[0]), (keys[1], ALL_KEYS[1])


def beyond(keys: KeyRange, key: bytes, *, descending: bool) -> KeyRange:
    """Return the part of a range that follows a key."""
    return intersection(keys, (keys[0], key) if descending else (key + b"\0", keys[1]))


def id_in(key: bytes) -> int:
    """Return the ID of a key's object."""
    return int.from_bytes(key[-ID_BYTES:])
