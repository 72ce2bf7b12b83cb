"""The fast path of the WebSocket handshake, for the typical request of browsers and client libraries.

After a failover all clients connect at once, and the `websockets` library takes ten times as long to produce
the same response. Anything unusual, invalid or refused is left to the library, so only it decides how to
refuse.
"""

from __future__ import annotations

import re
from binascii import b2a_base64
from collections.abc import Sequence
from hashlib import sha1
from typing import Final

from websockets.typing import Subprotocol

_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
"""Appended to the client's key (RFC 6455, 1.3)."""

_REQUEST: Final = re.compile(
    rb"GET [\x21-\x7e]+ HTTP/1\.1\r\n(?:[-!#$%&'*+.^_`|~0-9A-Za-z]+:[\t\x20-\x7e]*\r\n){4,64}\r\n"
)
"""A valid request head in ASCII, without continued lines or too many."""

_KEY: Final = re.compile(rb"[A-Za-z0-9+/]{21}[AQgw]==")
"""16 bytes in base64."""

_CONNECTION: Final = frozenset({b"upgrade", b"keep-alive, upgrade"})
"""The `Connection` of Chrome and most programs, and that of Firefox."""

_NAMES: Final = re.compile(rb"[-.\w]+(?:, ?[-.\w]+)*")
"""A list of subprotocols."""

_ANSWER: Final = (
    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: "
)


def parse_typical_request(head: bytes) -> dict[bytes, bytes] | None:
    """The headers of a valid WebSocket request by lower-case name; None if the library must look at it."""
    if _REQUEST.fullmatch(head) is None:
        return None
    lines = head.split(b"\r\n")[1:-2]
    headers = {
        name.lower(): value.strip(b" \t") for name, _, value in (line.partition(b":") for line in lines)
    }
    is_usual = (
        len(headers) == len(lines)
        and headers.get(b"upgrade", b"").lower() == b"websocket"
        and headers.get(b"connection", b"").lower() in _CONNECTION
        and headers.get(b"sec-websocket-version") == b"13"
        and _KEY.fullmatch(headers.get(b"sec-websocket-key", b"")) is not None
        and _NAMES.fullmatch(headers.get(b"sec-websocket-protocol", b"none")) is not None
    )
    return headers if is_usual else None


def chosen_subprotocol(headers: dict[bytes, bytes], known: Sequence[Subprotocol]) -> Subprotocol | None:
    """The first of the known subprotocols that the client can use; None if there is none."""
    asked = headers.get(b"sec-websocket-protocol", b"").decode().replace(" ", "").split(",")
    return next((name for name in known if name in asked), None)


def accepted(headers: dict[bytes, bytes], subprotocol: Subprotocol | None) -> bytes:
    """The response that opens the WebSocket."""
    key = b2a_base64(
        sha1(headers[b"sec-websocket-key"] + _GUID, usedforsecurity=False).digest(), newline=False
    )
    chosen = f"\r\nSec-WebSocket-Protocol: {subprotocol}".encode() if subprotocol else b""
    return b"".join((_ANSWER, key, chosen, b"\r\n\r\n"))
