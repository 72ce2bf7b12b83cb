"""Sequence numbers and flow control for clients that can lose messages, such as game engines that drop
whatever does not fit into their receive buffer.

* With `numbers` in its `hello`, a client gets a sequence number in each message and can detect a loss.
* With `unread_bytes`, at most that much is unacknowledged, and longer messages are split into parts of a
  quarter of it. WebSocket itself gives no indication of how much such a client has read.
* With `parts` or `unread_bytes`, long JSON is split into parts of at most TEXT_PART_BYTES. A browser reports
  only complete frames, so on a slow line, one long frame would look like a dead connection.

All work on encoded messages, before framing, so a broadcast is still encoded once.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from connserver.protocol.encodings import Encoding

MIN_WINDOW_BYTES: Final = 16_384
"""Smallest `unread_bytes`: a part is a quarter of it."""

TEXT_PART_BYTES: Final = 8_192
"""A part of this size takes about half a second on EDGE."""

READ: Final = b"?"
"""The frame that the client echoes once it has read everything before it. No message begins with READ, MORE
or LAST.
"""
MORE: Final = b"+"
"""Prefix of each part of a split message except the last."""
LAST: Final = b"="
"""Prefix of the last part of a split message."""

_MAP_16: Final = b"\xde"


def numbered(payload: bytes, number: int, encoding: Encoding) -> bytes:
    """An encoded message with this number in the field `#`, which no other field can have as its name. In a
    compact update it comes first."""
    first = payload[0]
    if encoding is Encoding.JSON and first < 0x80:  # a JSON client's compact updates are in MessagePack
        return b'{"#":%d,' % number + payload[1:]
    if encoding is not Encoding.MSGPACK and encoding is not Encoding.JSON:
        return payload
    packed = b"\xcd" + number.to_bytes(2, "big") if number < 65_536 else b"\xce" + number.to_bytes(4, "big")
    # A MessagePack array or map begins with its length, so only that changes when an item is added.
    if first & 0xF0 == 0x90:  # a short array, which is a compact update
        return bytes((first + 1,)) + packed + payload[1:]
    field = b"\xa1#" + packed
    if first < 0x8F:  # a map of up to 14 fields
        return bytes((first + 1,)) + field + payload[1:]
    if first == 0x8F:  # the 16th field needs the longer form of a map
        return _MAP_16 + b"\x00\x10" + field + payload[1:]
    length = int.from_bytes(payload[1:3], "big") + 1
    return _MAP_16 + length.to_bytes(2, "big") + field + payload[3:]


def split(payload: bytes, size: int, *, is_text: bool) -> list[bytes]:
    """The frames for an encoded message, each of at most `size` bytes."""
    parts = []
    begin = 0
    while len(payload) - begin >= size:
        end = begin + size - 1
        while is_text and payload[end] & 0xC0 == 0x80:  # inside a character
            end -= 1
        parts.append(MORE + payload[begin:end])
        begin = end
    return [*parts, LAST + payload[begin:]] if parts else [payload]


class Window:
    """The flow control window of one client. `held_bytes`: the size of the frames that wait for room in
    it.
    """

    __slots__ = ("_held", "_is_text", "_part", "_since", "_size", "_unacknowledged", "_unread", "held_bytes")

    def __init__(self, size: int, *, is_text: bool) -> None:
        self._size = max(size, MIN_WINDOW_BYTES)
        self._part = self._size // 4
        self._is_text = is_text
        self._held: deque[bytes] = deque()
        self.held_bytes = 0
        self._unread = 0
        self._since = 0
        """Bytes sent since the last READ."""
        self._unacknowledged: deque[int] = deque()
        """For each READ that was not answered yet: the bytes between it and the one before."""

    def frames(self, payloads: list[bytes]) -> list[bytes]:
        """Queue these messages, and return the frames that fit into the window now."""
        for payload in payloads:
            self._hold(payload)
        out: list[bytes] = []
        while self._held and self._unread + len(self._held[0]) <= self._size:
            frame = self._held.popleft()
            self.held_bytes -= len(frame)
            self._unread += len(frame)
            self._since += len(frame)
            out.append(frame)
            if self._since >= self._part:
                out.append(READ)
                self._unacknowledged.append(self._since)
                self._since = 0
        return out

    def _hold(self, payload: bytes) -> None:
        size = min(self._part, TEXT_PART_BYTES) if payload[:1] == b"{" else self._part
        for frame in split(payload, size, is_text=self._is_text):
            self._held.append(frame)
            self.held_bytes += len(frame)

    def splits(self, size: int) -> bool:
        """Whether a binary message of this size is sent in parts."""
        return size >= self._part

    def answered(self) -> None:
        """Handle a READ that the client has echoed."""
        if self._unacknowledged:
            self._unread -= self._unacknowledged.popleft()

    @property
    def is_full(self) -> bool:
        """Whether frames are waiting for room in the window."""
        return bool(self._held)

    def check_invariants(self) -> None:
        """The client has room for everything that was sent, and will be asked when it has read it."""
        assert self._unread == sum(self._unacknowledged) + self._since <= self._size
        assert self.held_bytes == sum(map(len, self._held))
        assert self._unacknowledged or not self._held, "nothing would end the pause"
