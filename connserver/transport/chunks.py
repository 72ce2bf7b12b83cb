"""Long messages over ZeroMQ, which sends them in pieces.

A message arrives as a whole or not at all, and until then its connection is silent: over a slow line, some
MB take longer than the silence after which a process counts as dead. So each piece that arrives is reported,
as a sign that the sender is alive.

A piece begins with MARK, which begins no message. Random bytes name the message that it belongs to: a lost
connection, or a full queue of a publisher, can drop the end of one message and the beginning of the next.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from struct import Struct
from typing import Final

from connserver.limits import WIRE_MESSAGE_BYTES

PIECE_BYTES: Final = 32_768
"""Size of a piece. At 2 Mbit/s it takes an eighth of a second, less than any silence that matters."""
MARK: Final = b"\xc1"
"""MessagePack never uses this byte."""
UNFINISHED_BYTES: Final = 4 * WIRE_MESSAGE_BYTES
"""Incomplete messages that a socket keeps, in total. Those of lost connections stay until then."""

_HEAD = Struct(">c8sII")
"""MARK, the name of the message, the offset of the piece, and the size of the whole message."""
FORM: Final = f"{PIECE_BYTES} {_HEAD.format}"
"""Processes must agree on it."""


def split(message: bytes) -> Iterator[bytes]:
    """The pieces of a message that is longer than one."""
    name, step = os.urandom(8), PIECE_BYTES - _HEAD.size
    for offset in range(0, len(message), step):
        yield _HEAD.pack(MARK, name, offset, len(message)) + message[offset : offset + step]


class Joiner:
    """Joins the pieces that one socket receives, at most one message of each source at a time."""

    def __init__(self) -> None:
        self._unfinished: dict[tuple[bytes, ...], tuple[bytes, bytearray]] = {}
        """Name and beginning of each, in the order in which they last grew."""
        self._bytes = 0

    def add(self, source: tuple[bytes, ...], piece: bytes) -> bytes | None:
        """The message that this piece completes; None if there is none, or if a piece before it was lost."""
        if len(piece) < _HEAD.size:
            return None
        _, name, offset, size = _HEAD.unpack_from(piece)
        begun, message = self._unfinished.pop(source, (b"", bytearray()))
        self._bytes -= len(message)
        if offset == 0:
            begun, message = name, bytearray()
        is_next = name == begun and offset == len(message)
        is_whole = len(piece) == min(PIECE_BYTES, _HEAD.size + size - offset)
        if not is_next or not is_whole or size > WIRE_MESSAGE_BYTES:
            return None
        message += memoryview(piece)[_HEAD.size :]
        if len(message) == size:
            return bytes(message)
        self._unfinished[source] = begun, message
        self._bytes += len(message)
        while self._bytes > UNFINISHED_BYTES:
            self._bytes -= len(self._unfinished.pop(next(iter(self._unfinished)))[1])
        return None
