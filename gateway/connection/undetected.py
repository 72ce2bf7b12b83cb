"""Error messages for clients whose encoding is unknown when their connection is closed.

An HTTP client gets an HTTP response. Any other gets a line of JSON, which is also human-readable.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from connserver.limits import DETECTION_SKIP_BYTES
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.encodings import Encoding, encode
from gateway.connection import http, replies
from gateway.connection.detection import POLICY_REQUEST, TLS, can_begin_message, is_http

_MSGPACK_MAPS: Final = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
_STATUSES: Final[dict[int, HTTPStatus]] = {
    CloseCode.UNSUPPORTED: HTTPStatus.BAD_REQUEST,
    CloseCode.POLICY: HTTPStatus.REQUEST_TIMEOUT,
}


def why_refused(first: bytes) -> str:
    """Explain why no connection can begin with these bytes. Leading whitespace has been removed."""
    if first[:1] in (b"\0", b"\xfe") or first[1:2] == b"\0":
        return "this is UTF-16: send UTF-8"
    if is_http(first) or first.startswith(POLICY_REQUEST):
        return "this request is not supported over a WebSocket"
    if can_begin_message(first):
        return f"more than {DETECTION_SKIP_BYTES} whitespace characters before the first message"
    if first.startswith(TLS):
        return (
            "this port has no TLS: connect without it (ws:// instead of wss://), or configure a certificate"
        )
    if first[0] == 0xFF:
        return "this is UTF-16, or telnet: send UTF-8 on a raw connection"
    if first[0] in _MSGPACK_MAPS:
        return "MessagePack needs a WebSocket with the subprotocol connserver.v1.msgpack"
    begins = f"a message cannot begin with {chr(first[0])!a}"
    return f"{begins}: send a JSON object, an element <msg/>, or lines such as msg:ping"


def farewell(first: bytes, code: int, reason: str) -> bytes:
    """The closing message for a client that has sent only `first`."""
    is_rejected = code == CloseCode.UNSUPPORTED  # it may have sent only blanks, which `first` omits
    if not first and not is_rejected:
        # A browser opens spare connections, and would take these bytes for the response to its next request.
        return b""
    if is_http(first) or first.startswith(TLS):  # HTTP libraries recognize a response where they expect TLS
        status = _STATUSES.get(code, HTTPStatus.SERVICE_UNAVAILABLE)
        return http.response(status, f"{reason}\n")
    return encode(Encoding.JSON, replies.goodbye(code, reason)) + b"\n"
