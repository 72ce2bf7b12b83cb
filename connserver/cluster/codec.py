"""Encodes and decodes log entries and messages between processes.

The encoding is a version byte followed by a record of `connserver.cluster.messages`, as the msgpack array
`[tag, field, …]`. Decoding validates the fields against their annotations, so that data from an incompatible
peer raises WireError here instead of causing a failure elsewhere.
"""

from __future__ import annotations

import re
from functools import reduce
from operator import or_
from typing import Any

from msgspec import Raw

from connserver.cluster import messages
from connserver.errors import WireError
from connserver.limits import WIRE_MESSAGE_BYTES
from connserver.protocol.records import Row, pack_record, record_reader

WIRE_VERSION = 1
"""Stored log entries also carry this byte, so any later version must still read this one."""
_VERSION = bytes((WIRE_VERSION,))
_SMALL_BYTES = 16_384

_MESSAGES: list[Any] = [
    candidate
    for candidate in vars(messages).values()
    if isinstance(candidate, type)
    and issubclass(candidate, Row)
    and candidate.__struct_config__.tag is not None
]
_read = record_reader(reduce(or_, _MESSAGES))
_read_items = record_reader(list[Raw])
_read_tag = record_reader(int)


def encode(message: Row) -> bytes:
    """Encode a message."""
    return pack_record(message, _VERSION)


def decode(data: bytes) -> Any:
    """Decode a message; WireError if it has another version or wrong types."""
    if not data or data[0] != WIRE_VERSION:
        raise WireError(f"wire version is {data[0] if data else 'missing'}, expected {WIRE_VERSION}")
    if len(data) > WIRE_MESSAGE_BYTES:
        raise WireError(f"message has {len(data)} bytes, at most {WIRE_MESSAGE_BYTES} are allowed")
    # small data is faster to copy than to view
    packed = data[1:] if len(data) < _SMALL_BYTES else memoryview(data)[1:]
    try:
        return _read(packed)
    except WireError as error:
        raise WireError(_name_error_path(packed, str(error))) from None


def _name_error_path(packed: bytes | memoryview, problem: str) -> str:
    """Rewrite a validation error to name the message and the field, instead of a position such as `$[7]`."""
    try:
        tag = _read_tag(_read_items(packed)[0])
        message = next(kind for kind in _MESSAGES if kind.__struct_config__.tag == tag)
    except WireError, LookupError, StopIteration:
        return problem
    fields = ("tag", *message.__struct_fields__)
    return f"{message.__name__}: " + re.sub(r"\$\[(\d+)\]", lambda match: fields[int(match[1])], problem)
