"""msgpack: one map per message, in binary WebSocket frames, with valid UTF-8 and without extension types.

The header of a list contains its length, and the parser allocates memory for that before it reads the items,
at each level of nesting: 64 KiB of nested headers could allocate half a gigabyte. So if a message may contain
that many headers, it is first skipped without building anything; this fails if announced items are
missing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NoReturn

import msgpack

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.model import Message, Siblings, Value, check_message, unique_map
from connserver.protocol.packing import reusable_packer

MAX_UNCHECKED_ITEMS: Final = 1 << 18
"""List items (8 bytes each) that the headers of a message may announce without this check."""

MAX_HEAD_FIELDS: Final = 1_024
"""Maximum number of fields searched for `msg` and `id` in an invalid message."""

_NAMES: Final = {b"\xa3msg": "msg", b"\xd9\x03msg": "msg", b"\xa2id": "id", b"\xd9\x02id": "id"}
_CONTAINERS: Final = frozenset((*range(0x80, 0xA0), 0xDC, 0xDD, 0xDE, 0xDF))
"""First bytes of lists and maps."""

_HEADERS: Final = (b"\xdc", b"\xdd", b"\xde", b"\xdf")
"""First bytes of long lists, and of long maps, whose members are a list first."""


def decode(data: bytes, limits: Limits, require_msg: bool = True) -> Message:
    """Decode a message; ClientError says what is wrong."""
    size = len(data)
    try:
        if sum(map(data.count, _HEADERS)) * size > MAX_UNCHECKED_ITEMS:
            _walk(data)
        message = msgpack.unpackb(
            data,
            raw=False,
            strict_map_key=True,
            object_pairs_hook=unique_map,
            ext_hook=_no_extension,
            timestamp=0,
            max_array_len=size,
            max_map_len=size,
        )
    except msgpack.StackError:
        raise ClientError("too_large", "the message has too many nested maps and lists") from None
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        reason = str(error) or _ERROR_REASONS.get(type(error).__name__, type(error).__name__)
        raise ClientError("bad_message", f"invalid msgpack message: {reason}") from None
    check_message(message, limits, require_msg)
    return message  # type: ignore[no-any-return]  # checked above


def head(data: bytes) -> list[tuple[str, Value]]:
    """Return every occurrence of the fields `msg` and `id` in an invalid message."""
    fields: list[tuple[str, Value]] = []
    reader = msgpack.Unpacker(max_buffer_size=len(data) or 1)
    reader.feed(data)
    try:
        for _ in range(min(reader.read_map_header(), MAX_HEAD_FIELDS)):
            # skipping builds nothing, whatever the value is
            start = reader.tell()
            reader.skip()
            middle = reader.tell()
            reader.skip()
            name = _NAMES.get(data[start:middle])
            if name is not None and data[middle] not in _CONTAINERS:
                fields.append((name, msgpack.unpackb(data[middle : reader.tell()])))
    except ValueError, TypeError, msgpack.UnpackException:
        pass
    return fields


def _plain(value: object) -> list[Value]:
    if type(value) is Siblings:
        return list(value)
    raise TypeError(f"{type(value).__name__} cannot be part of a message")


encode: Callable[[Message], bytes] = reusable_packer(strict_types=True, default=_plain)
"""Encode a message as one map. Repeated elements of an XML client become a list."""


def _walk(data: bytes) -> None:
    """Skip the first value in these bytes; raises OutOfData if it is incomplete."""
    walker = msgpack.Unpacker(max_buffer_size=len(data))
    walker.feed(data)
    walker.skip()


_ERROR_REASONS: Final = {
    "FormatError": "invalid byte",
    "OutOfData": "it is incomplete",
}


def _no_extension(code: int, data: bytes) -> NoReturn:
    raise ValueError(f"extension type {code} is not allowed")
