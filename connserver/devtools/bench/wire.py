"""The benchmark clients' wire format: JSON in WebSocket frames.

The generator must use far less CPU than the cluster it measures. Requests are therefore assembled from
prepared bytes, and replies are matched by regular expressions, without parsing frames or decoding JSON.
Frames are masked with zeros, which leaves the payload unchanged.

A *stamp* is a fixed-width timestamp in microseconds. A request carries it as its `id`, and a room message as
the field `bench`, so latency can be computed from the received bytes alone.
"""

from __future__ import annotations

import json
import re
import struct
import time
from collections.abc import Mapping
from typing import Any, Final

FIRST_STAMP: Final = 10**15
"""This offset gives every stamp 16 digits, which a JSON number still represents exactly."""
STAMP_PLACEHOLDER: Final = "%s"

SWITCHED: Final = b"HTTP/1.1 101 "
HEAD_END: Final = b"\r\n\r\n"
PING: Final = 0x89
PONG: Final = b"\x8a\x80\0\0\0\0"
CLOSE: Final = b"\x88\x82\0\0\0\0\x03\xe8"

_STATUS: Final = rb'"status":(?:0|1,"error":"([^"]*)","reason":"((?:[^"\\]|\\.)*)")'
REPLY: Final = re.compile(rb'\{"msg":"[^"]*",(?:"id":"?(\d{16})"?,)?' + _STATUS)
"""Matches the start of a reply. The groups are its stamp, and `error` and `reason` if it failed."""
ROOM: Final = re.compile(rb'"bench":(\d{16})[,}]|' + _STATUS)
"""Matches a room message or a reply, with the same groups as REPLY. Only a room message has a stamp."""
OID: Final = re.compile(rb'"oid":"([0-9a-f]{16})"')
MAX_UNREAD_BYTES: Final = 2_048
"""How much unmatched input is kept for the next read, because a reply can be split anywhere."""

_CLOSE: Final = re.compile(rb"\x88[\x02-\x7d](..)([^\x00-\x1f]*)\Z", re.DOTALL)


def stamp(at: float) -> int:
    """The stamp of a monotonic time in seconds."""
    return FIRST_STAMP + int(at * 1e6)


def now() -> int:
    """Return the stamp of the current time."""
    return FIRST_STAMP + time.monotonic_ns() // 1_000


def upgrade(host: str) -> bytes:
    """Return the WebSocket upgrade request."""
    head = f"GET / HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    head += "Sec-WebSocket-Key: Y29ubnNlcnZlci1iZW5jaA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    return head.encode()


def frame(message: Mapping[str, Any], number: int = 0) -> bytes:
    """Encode a message as a frame. `%n` in its strings is replaced by the client's `number`."""
    text = json.dumps(message, ensure_ascii=False, separators=(",", ":")).replace("%n", str(number))
    return _framed(text.encode(), 0)


def request(message: Mapping[str, Any], number: int = 0) -> tuple[bytes, bytes]:
    """Encode a message as a frame, and return the bytes before and after STAMP_PLACEHOLDER."""
    text = json.dumps(message, ensure_ascii=False, separators=(",", ":")).replace("%n", str(number))
    head, placeholder, tail = text.partition(f'"{STAMP_PLACEHOLDER}"')
    assert placeholder, "a request has a place for the stamp"
    digits = len(str(FIRST_STAMP))
    return _framed(head.encode(), digits + len(tail.encode())), tail.encode()


def _framed(payload: bytes, remaining_bytes: int) -> bytes:
    """Return a frame header and the first part of its payload."""
    size = len(payload) + remaining_bytes
    if size <= 125:
        head = struct.pack(">BB", 0x81, 0x80 | size)
    elif size < 1 << 16:
        head = struct.pack(">BBH", 0x81, 0x80 | 126, size)
    else:
        head = struct.pack(">BBQ", 0x81, 0x80 | 127, size)
    return head + bytes(4) + payload


def close_reason(received: bytes) -> str:
    """Return the reason in the close frame that ends `received`, or ""."""
    match = _CLOSE.search(received)
    if match is None:
        return ""
    (code,) = struct.unpack(">H", match[1])
    return f"{match[2].decode('utf-8', 'replace')} ({code})".lstrip()
