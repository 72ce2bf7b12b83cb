"""Detects a client's protocol from the first bytes of its connection.

Detection waits for more bytes while the prefix is ambiguous. The PROXY protocol is configured, never
detected: otherwise a client could spoof its address.
"""

from __future__ import annotations

from enum import Enum
from typing import Final
from xml.sax.saxutils import quoteattr

from connserver.limits import DETECTION_SKIP_BYTES
from connserver.protocol.encodings import Encoding


class DetectedProtocol(Enum):
    """What the first bytes of a connection can belong to."""

    CLASSIC = Encoding.CLASSIC
    XML = Encoding.XML
    JSON = Encoding.JSON
    POLICY_REQUEST = "policy request"
    HTTP = "HTTP"
    HTTP_OTHER = "another HTTP method"
    TLS = "TLS"
    UNKNOWN = "unknown"


SKIPPED: Final = b"\xef\xbb\xbf\t\r\n "
"""Bytes allowed before the first message: those of a byte order mark, and blanks."""

POLICY_REQUEST: Final = b"<policy-file-request/>"
_METHODS: Final = tuple(b"%s " % name for name in b"GET HEAD OPTIONS POST PUT PATCH DELETE".split())
_OTHER_METHODS: Final = (b"TRACE ", b"CONNECT ")
TLS: Final = b"\x16\x03"
"""The first bytes of a TLS connection."""
_LETTERS: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz_")


def detect(data: bytes) -> DetectedProtocol | None:
    """The protocol of a connection with these first bytes; None if more bytes are needed.

    At most 16 skipped bytes and 23 more are needed. The caller removes the skipped ones, with `skip`.
    """
    rest = data.lstrip(SKIPPED)
    if len(data) - len(rest) > DETECTION_SKIP_BYTES:
        return DetectedProtocol.UNKNOWN
    if not rest:
        return None
    if can_begin_message(rest):
        if len(rest) == 1:
            return None
        if rest[1] == 0:  # UTF-16
            return DetectedProtocol.UNKNOWN
    match rest[:1]:
        case b"{":
            return DetectedProtocol.JSON
        case b"<":
            return _detect_element(rest)
        case b"\x16":
            if len(rest) == 1:
                return None
            return DetectedProtocol.TLS if rest.startswith(TLS) else DetectedProtocol.UNKNOWN
    return _detect_word(rest)


def detect_message(data: bytes) -> Encoding | None:
    """The encoding of a message in a text frame, from its first character; None if no encoding begins like
    this."""
    first = data.lstrip(SKIPPED)[:1]
    if first == b"{":
        return Encoding.JSON
    if first == b"<":
        return Encoding.XML
    return Encoding.CLASSIC if first and first[0] in _LETTERS else None


def can_begin_message(data: bytes) -> bool:
    """Whether a message on a stream can begin with the first of these bytes."""
    return not data or data[0] in b"{<" or data[0] in _LETTERS


def is_http(data: bytes) -> bool:
    """Whether these first bytes are those of an HTTP request."""
    return data.startswith((*_METHODS, *_OTHER_METHODS))


def skip(data: bytes) -> bytes:
    """Remove the bytes that are allowed before the first message."""
    return data.lstrip(SKIPPED)


def policy_file(domains: tuple[str, ...], port: int) -> bytes:
    """The answer to Flash's policy request: movies of these domains may connect to this port."""
    access = "".join(
        f"<allow-access-from domain={quoteattr(domain)} to-ports={quoteattr(str(port))}/>"
        for domain in domains
    )
    return f'<?xml version="1.0"?><cross-domain-policy>{access}</cross-domain-policy>\0'.encode()


def _detect_element(rest: bytes) -> DetectedProtocol | None:
    if rest.startswith(POLICY_REQUEST):
        if len(rest) == len(POLICY_REQUEST):
            return None
        return DetectedProtocol.POLICY_REQUEST if rest[len(POLICY_REQUEST)] == 0 else DetectedProtocol.XML
    return None if POLICY_REQUEST.startswith(rest) else DetectedProtocol.XML


def _detect_word(rest: bytes) -> DetectedProtocol | None:
    if rest.startswith(_METHODS):
        return DetectedProtocol.HTTP
    if rest.startswith(_OTHER_METHODS):
        return DetectedProtocol.HTTP_OTHER
    if rest[0] not in _LETTERS:
        return DetectedProtocol.UNKNOWN
    start = rest[:8]
    if any(method.startswith(start) for method in (*_METHODS, *_OTHER_METHODS)):
        return None
    return DetectedProtocol.CLASSIC
