"""Reusable MessagePack packers, and the headers of lists and maps.

Creating a `msgpack.Packer` takes longer than using it, so hot paths reuse them. After a MemoryError, a packer
retains the bytes that it could not return and would prepend them to its next result. Its buffer also never
shrinks, so one huge value would count against the process's memory for good. The wrappers here replace the
packer in both cases, and no other module may create one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

import msgpack

MAX_KEPT_BYTES: Final = 1 << 18
"""A packer is replaced after a larger result."""
_new_packer: Final = partial(msgpack.Packer, buf_size=1024)  # noqa: TID251

_SHORT_ARRAYS: Final = [bytes([0x90 | size]) for size in range(16)]
_SHORT_MAPS: Final = [bytes([0x80 | size]) for size in range(16)]


def reusable_packer(**options: Any) -> Callable[[Any], bytes]:
    """The `pack` of a packer with these options, which can be called again after any exception.

    It needs no lock as long as a `default` in the options does not use it.
    """
    pack_value: Callable[[Any], bytes] | None = None

    def pack(value: Any) -> bytes:
        nonlocal pack_value
        if pack_value is None:
            pack_value = _new_packer(**options).pack
        try:
            packed = pack_value(value)
        except BaseException:
            pack_value = None
            raise
        if len(packed) > MAX_KEPT_BYTES:
            pack_value = None
        return packed

    return pack


def reusable_item_packer(**options: Any) -> Callable[[Iterable[Any]], list[bytes]]:
    """Like `reusable_packer`, but packs each of many values without a Python call for each.

    Each call has its own packer, which costs less than checking the size of every result.
    """

    def pack_each(values: Iterable[Any]) -> list[bytes]:
        return list(map(_new_packer(**options).pack, values))

    return pack_each


def array_header(size: int) -> bytes:
    """The bytes that begin a list of this many packed items."""
    return _SHORT_ARRAYS[size] if size < 16 else _header(size, b"\xdc", b"\xdd")


def map_header(size: int) -> bytes:
    """The bytes that begin a map of this many pairs."""
    return _SHORT_MAPS[size] if size < 16 else _header(size, b"\xde", b"\xdf")


def _header(size: int, medium: bytes, long: bytes) -> bytes:
    return medium + size.to_bytes(2, "big") if size < 1 << 16 else long + size.to_bytes(4, "big")
