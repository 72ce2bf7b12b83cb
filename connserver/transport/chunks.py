"""Splits large ZeroMQ messages into chunks, and reassembles them.

ZeroMQ delivers a message only when it is complete, and until then the connection appears silent. On a slow
link, a few megabytes take longer than the failure detector's timeout. Each arriving chunk is therefore
reported as a sign that the sender is alive.

A chunk starts with MARK, which no ordinary message does. It also carries a random message id, because a lost
connection or a publisher's full queue can drop the end of one message and the start of the next.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from struct import Struct
from typing import Final

from connserver.limits import WIRE_MESSAGE_BYTES

CHUNK_BYTES: Final = 32_768
"""Size of a chunk. At 2 Mbit/s it takes an eighth of a second, which is below every timeout."""
MARK: Final = b"\xc1"
"""MessagePack never uses this byte."""
MAX_PARTIAL_BYTES: Final = 4 * WIRE_MESSAGE_BYTES
"""Total size of the incomplete messages that a socket buffers. Only this limit evicts those of lost
connections.
"""

_HEADER = Struct(">c8sII")
"""MARK, the message id, the offset of the chunk, and the size of the whole message."""
CHUNK_FORMAT: Final = f"{CHUNK_BYTES} {_HEADER.format}"
"""Describes the chunk format, on which all processes must agree."""


def split(message: bytes) -> Iterator[bytes]:
    """Yield the chunks of a message that is larger than one chunk."""
    message_id, step = os.urandom(8), CHUNK_BYTES - _HEADER.size
    for offset in range(0, len(message), step):
        yield _HEADER.pack(MARK, message_id, offset, len(message)) + message[offset : offset + step]


class Reassembler:
    """Reassembles the chunks that one socket receives, one message per source at a time."""

    def __init__(self) -> None:
        self._partial: dict[tuple[bytes, ...], tuple[bytes, bytearray]] = {}
        """The id and received prefix of each source's message, least recently extended first."""
        self._bytes = 0

    def add(self, source: tuple[bytes, ...], chunk: bytes) -> bytes | None:
        """Add a chunk. Return the message if it is now complete and no chunk was lost, otherwise None."""
        if len(chunk) < _HEADER.size:
            return None
        _, message_id, offset, size = _HEADER.unpack_from(chunk)
        current_id, message = self._partial.pop(source, (b"", bytearray()))
        self._bytes -= len(message)
        if offset == 0:
            current_id, message = message_id, bytearray()
        is_next = message_id == current_id and offset == len(message)
        is_whole = len(chunk) == min(CHUNK_BYTES, _HEADER.size + size - offset)
        if not is_next or not is_whole or size > WIRE_MESSAGE_BYTES:
            return None
        message += memoryview(chunk)[_HEADER.size :]
        if len(message) == size:
            return bytes(message)
        self._partial[source] = current_id, message
        self._bytes += len(message)
        while self._bytes > MAX_PARTIAL_BYTES:
            self._bytes -= len(self._partial.pop(next(iter(self._partial)))[1])
        return None
