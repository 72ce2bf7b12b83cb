"""The events of a connection, and the splitter that finds the end of each message in a stream of bytes.

The time taken is linear in the bytes received, however they are divided: only new bytes are searched, and
runs of terminators do not create an object each. At most one incomplete message of limited size is kept.

Classic messages end with NUL or an empty line, XML messages with NUL, JSON messages with NUL or LF. Empty
messages are ignored. Messages to the client end with the terminator that the client uses.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec import Struct

from connserver.protocol.encodings import Encoding

if TYPE_CHECKING:
    from gateway.connection.exchange import Exchange


class Detected(Struct, frozen=True):
    """The encoding of the connection is known. It never changes."""

    encoding: Encoding


class Frames(Struct, frozen=True):
    """Complete messages in order, not decoded, each within the size limit."""

    encoding: Encoding
    payloads: list[bytes]


class Send(Struct, frozen=True):
    """Bytes to write as they are: an HTTP response, the policy file, a WebSocket handshake, pong or close."""

    data: bytes


@dataclass(frozen=True, slots=True)
class Refuse:
    """Send an error with this code (`error` of the protocol). `close`: then close the connection.

    `data`: the refused message, as far as it has arrived.
    """

    error: str
    reason: str
    close: bool
    data: bytes = field(default=b"", compare=False)


class Close(Struct, frozen=True):
    """Close the connection once everything is written. `code` is a WebSocket close code, 0 after an HTTP
    response. `by_client`: it has sent a close frame, and gets the replies to its requests first."""

    code: int
    reason: str
    by_client: bool = False


class StartTls(Struct, frozen=True):
    """The client uses TLS: call `Framer.start_tls`, then feed `received` and all later bytes decrypted."""

    received: bytes


class ProxiedPeer(Struct, frozen=True):
    """The client's address from a PROXY header; None if the proxy itself is the client."""

    address: str | None
    port: int


class ForwardedFor(Struct, frozen=True):
    """A WebSocket request has headers with the address of the client, from `forwarded.clients`."""

    clients: list[list[str]]


class Misconfigured(Struct, frozen=True):
    """The configuration keeps a client from connecting. `advice` says what to change, and `origin` is the
    origin of a browser's page, or empty.
    """

    origin: str
    advice: str


class Pong(Struct, frozen=True):
    """The client has answered a WebSocket ping."""


class RequestStarted(Struct, frozen=True):
    """An HTTP request has begun that cannot be answered from its head alone."""


class RequestReceived(Struct, frozen=True):
    """An HTTP request is complete. `exchange.following` was not consumed; feed it again after the
    response.
    """

    exchange: Exchange


FrameEvent: TypeAlias = (
    Detected | Frames | Send | Refuse | Close | StartTls | ProxiedPeer | ForwardedFor | Misconfigured | Pong
    | RequestStarted | RequestReceived
)  # fmt: skip

_BLANK: Final = b" \t\r\n"
_TERMINATORS: Final = {
    Encoding.CLASSIC: b"\0",
    Encoding.XML: b"\0",
    Encoding.JSON: b"\n",
    Encoding.MSGPACK: b"",
}


HOW_MESSAGES_END: Final = {
    Encoding.CLASSIC: "send an empty line after a classic message",
    Encoding.XML: "send a NUL byte after an XML message",
    Encoding.JSON: "send a line feed after a JSON message",
}

_JSON = Encoding.JSON

FLOOD: Final = 64
"""If one read holds more messages than this, runs of empty ones are removed first."""

_RUNS: Final = {
    Encoding.CLASSIC: re.compile(rb"\n\n\n+"),
    Encoding.XML: re.compile(rb"\0[\0%b]*\0" % re.escape(_BLANK)),
    Encoding.JSON: re.compile(rb"\n[%b]*\n" % re.escape(_BLANK)),
}


def terminator(encoding: Encoding) -> bytes:
    """The default terminator on a plain socket, used until the client has sent one."""
    return _TERMINATORS[encoding]


def too_large(splitter: Splitter) -> Refuse:
    """The refusal of a message above the size limit. It closes, because the end of the message is unknown."""
    reason = f"the message is longer than {splitter.limit} bytes"
    return Refuse("too_large", reason, close=True, data=splitter.unfinished)


class Splitter:
    """Cuts a stream of bytes into messages of one encoding.

    A new `limit` applies to bytes received afterwards. Once `overflowed` is set, no more messages are
    returned, and `unfinished` is the message that is too large.
    """

    __slots__ = ("_held_cr", "_pending", "encoding", "limit", "overflowed", "terminator")

    def __init__(self, encoding: Encoding, limit: int) -> None:
        self.encoding = encoding
        self.limit = limit
        self.terminator = terminator(encoding)
        self.overflowed = False
        self._pending = bytearray()
        self._held_cr = b""  # classic only: a CR whose LF may follow

    @property
    def is_pending(self) -> bool:
        """Whether a message has begun and is not complete."""
        return bool(self._pending) and not self.overflowed

    @property
    def unfinished(self) -> bytes:
        """The message that has begun, as far as it has arrived."""
        return bytes(self._pending)

    def has_room_for(self, data: bytes) -> bool:
        """Whether no message can become too large with these bytes and a CR that is held back."""
        return not self.overflowed and len(self._pending) + len(data) < self.limit

    def feed(self, data: bytes) -> list[bytes]:
        """The messages that these bytes complete."""
        if self.overflowed:
            return []
        encoding = self.encoding
        if encoding is _JSON and not self._pending and len(data) <= self.limit:
            newline, nul, end = data.find(b"\n"), data.find(b"\0"), len(data) - 1
            if (newline == end and nul < 0) or (nul == end and newline < 0):
                # one message with its terminator, as in most reads
                payload = data[:end].strip(_BLANK)
                if payload:
                    self.terminator = data[end:]
                return [payload] if payload else []
        ends_with_nul = b"\0" in data
        separator, blank = b"\0", _BLANK
        if encoding is Encoding.JSON:
            separator = b"\n"
            if ends_with_nul:
                data = data.replace(b"\0", b"\n")
        elif encoding is Encoding.CLASSIC:
            separator, blank = b"\n\n", b"\n"
            data = self._with_plain_lines(data, ends_with_nul)
        if separator not in data:
            self._keep(data if self._pending else data.lstrip(blank))
            return []
        if data.count(separator) > FLOOD:
            # thousands of empty messages must not become that many objects
            data = _RUNS[encoding].sub(separator, data)
        parts = data.split(separator)
        if self._pending:
            parts[0] = bytes(self._pending + parts[0])
            self._pending = bytearray()  # a new object, because the old one may have grown to the size limit
        rest = parts.pop().lstrip(blank)
        payloads = [payload for part in parts if (payload := part.strip(blank))]
        if payloads:
            self.terminator = b"\0" if ends_with_nul else b"\n"
            if len(data) > self.limit or len(payloads[0]) > self.limit:
                payloads = self._within_limit(payloads)
        if rest and not self.overflowed:
            self._keep(rest)
        return payloads

    def _keep(self, data: bytes) -> None:
        self._pending += data
        if len(self._pending) > self.limit:
            self.overflowed = True

    def _within_limit(self, payloads: list[bytes]) -> list[bytes]:
        for position, payload in enumerate(payloads):
            if len(payload) > self.limit:
                self.overflowed = True
                self._pending = bytearray(payload)
                return payloads[:position]
        return payloads

    def _with_plain_lines(self, data: bytes, has_nul: bool) -> bytes:
        """Classic text with LF for CRLF and an empty line for NUL. Half a terminator from the last read is
        put in front."""
        if self._held_cr:
            data = self._held_cr + data
            self._held_cr = b""
        if b"\r" in data:
            if data.endswith(b"\r"):
                self._held_cr = b"\r"
                data = data[:-1]
            data = data.replace(b"\r\n", b"\n")
        if has_nul:
            data = data.replace(b"\0", b"\n\n")
        if self._pending and self._pending[-1] == 10 and data.startswith(b"\n"):
            del self._pending[-1:]
            data = b"\n" + data
        return data
