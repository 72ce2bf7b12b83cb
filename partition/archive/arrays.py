"""Packs columns as arrays in PostgreSQL's binary format, for parameters such as `%b::bigint[]`.

psycopg adapts a list in Python, one element at a time, while the worker's event loop waits for the GIL.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

import psycopg
from psycopg.adapt import Dumper
from psycopg.pq import Format

_HEADER: Final = struct.Struct("!iiIii")
"""The number of dimensions, whether there can be nulls, the element type, the length and the lower bound."""
_NULL: Final = b"\xff\xff\xff\xff"


class PackedArray:
    """A query parameter. `elements` has the length and the bytes of each one."""

    def __init__(self, element_type: str, count: int, elements: bytes) -> None:
        self.data = _HEADER.pack(1, True, psycopg.adapters.types[element_type].oid, count, 1) + elements


class _Dumper(Dumper):
    """Leaves the parameter's type unspecified, so that the server takes it from the statement's cast."""

    format = Format.BINARY

    def dump(self, obj: PackedArray) -> bytes:
        return obj.data


psycopg.adapters.register_dumper(PackedArray, _Dumper)


def id_array(oids: Sequence[int]) -> PackedArray:
    """Pack object IDs as `bigint[]`. An unsigned ID has the same bytes as its `to_bigint`."""
    return _fixed_size("bigint", struct.Struct("!Q"), oids)


def integer_array(numbers: Sequence[int]) -> PackedArray:
    """Pack numbers as `integer[]`."""
    return _fixed_size("integer", struct.Struct("!i"), numbers)


def _fixed_size(element_type: str, element: struct.Struct, numbers: Sequence[int]) -> PackedArray:
    length = element.size.to_bytes(4)
    return PackedArray(element_type, len(numbers), length.join([b"", *map(element.pack, numbers)]))


def text_array(strings: Sequence[str]) -> PackedArray:
    """Pack strings as `text[]`. Each distinct one is encoded once."""
    packed = {string: len(data := string.encode()).to_bytes(4) + data for string in set(strings)}
    return PackedArray("text", len(strings), b"".join(map(packed.__getitem__, strings)))


def bytes_array(values: Sequence[bytes | None]) -> PackedArray:
    """Pack values as `bytea[]`."""
    elements = [_NULL if value is None else len(value).to_bytes(4) + value for value in values]
    return PackedArray("bytea", len(values), b"".join(elements))
