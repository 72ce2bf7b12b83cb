"""What a bench client sends and receives: JSON in WebSocket frames.

The generator must cost far less than the cluster that it measures. So a request is joined from prepared
bytes, and replies are found by regular expressions, without cutting frames or decoding JSON. Frames are
masked with zeros, which leaves their text as it is.

A *stamp* is a time in microseconds with a fixed number of digits. A request has it as its `id`, and a room
message as the field `bench`, so the latency follows from what is received.
"""

from __future__ import annotations

import json
import re
import struct
import time
from collections.abc import Mapping
from typing import Any, Final

FIRST_STAMP: Final = 10**15
"""Stamps begin here, so that all have 16 digits and are exact in JSON."""
STAMP_PLACEHOLDER: Final = "%s"
"""Stands for the stamp in a request."""

SWITCHED: Final = b"HTTP/1.1 101 "
HEAD_END: Final = b"\r\n\r\n"
PING: Final = 0x89
PONG: Final = b"\x8a\x80\0\0\0\0"
CLOSE: Final = b"\x88\x82\0\0\0\0\x03\xe8"

_STATUS: Final = rb'"status":(?:0|1,"error":"([^"]*)","reason":"((?:[^"\\]|\\.)*)")'
REPLY: Final = re.compile(rb'\{"msg":"[^"]*",(?:"id":"?(\d{16})"?,)?' + _STATUS)
"""The beginning of a reply. Groups: its stamp, and `error` and `reason` if it is an error."""
ROOM: Final = re.compile(rb'"bench":(\d{16})[,}]|' + _STATUS)
"""A room message, or a reply. Groups as in REPLY; a reply has no stamp."""
OID: Final = re.compile(rb'"oid":"([0-9a-f]{16})"')
MAX_UNREAD_BYTES: Final = 2_048
"""Received bytes that are kept for the next read, because a reply may be cut anywhere."""

_CLOSE: Final = re.compile(rb"\x88[\x02-\x7d](..)([^\x00-\x1f]*)\Z", re.DOTALL)


def stamp(at: float) -> int:
    """The stamp of a monotonic time in seconds."""
    return FIRST_STAMP + int(at * 1e6)


def now() -> int:
    """The stamp of the present time."""
    return FIRST_STAMP + time.monotonic_ns() // 1_000


def upgrade(host: str) -> bytes:
    """The request for a WebSocket."""
    head = f"GET / HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    head += "Sec-WebSocket-Key: Y29ubnNlcnZlci1iZW5jaA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    return head.encode()


def frame(message: Mapping[str, Any], number: int = 0) -> bytes:
    """A message in a frame. `%n` in its texts becomes the client's `number`."""
    text = json.dumps(message, ensure_ascii=False, separators=(",", ":")).replace("%n", str(number))
    return _framed(text.encode(), 0)


def request(message: Mapping[str, Any], number: int = 0) -> tuple[bytes, bytes]:
    """A message in a frame, as what comes before and after the stamp. Its field with the value PLACE gets the
    stamp as an integer."""
    text = json.dumps(message, ensure_ascii=False, separators=(",", ":")).replace("%n", str(number))
    head, placeholder, tail = text.partition(f'"{STAMP_PLACEHOLDER}"')
    assert placeholder, "a request has a place for the stamp"
    digits = len(str(FIRST_STAMP))
    return _framed(head.encode(), digits + len(tail.encode())), tail.encode()


def _framed(payload: bytes, remaining_bytes: int) -> bytes:
    """A frame with this beginning of its payload; `remaining_bytes`: bytes that follow."""
    size = len(payload) + remaining_bytes
    if size <= 125:
        head = struct.pack(">BB", 0x81, 0x80 | size)
    elif size < 1 << 16:
        head = struct.pack(">BBH", 0x81, 0x80 | 126, size)
    else:
        head = struct.pack(">BBQ", 0x81, 0x80 | 127, size)
    return head + bytes(4) + payload


def close_reason(received: bytes) -> str:
    """The reason in the close frame at the end of what was received, or ""."""
    match = _CLOSE.search(received)
    if match is None:
        return ""
    (code,) = struct.unpack(">H", match[1])
    return f"{match[2].decode('utf-8', 'replace')} ({code})".lstrip()
