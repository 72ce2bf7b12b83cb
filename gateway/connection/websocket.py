"""WebSocket connections: the handshake, and messages from frames and back.

Sizes are limited while reading, and text must be UTF-8.
Compression is not offered: it costs some 64 KiB per connection, and a few bytes may decompress to many.

The library `websockets` does the protocol, without its sockets. It takes about a quarter of the CPU time of
wsproto for a small message. picows is faster, but needs its own asyncio transport and could not share a port
with the other encodings. Outgoing frames are neither masked nor compressed, so their header is written here,
which saves 1.3 µs.

Subprotocols: `connserver.v1.json`, `.xml` and `.classic` have one message per frame, `.msgpack` one per
binary frame. `.stream`, or `binary` as socket proxies call it, has a stream of bytes in binary frames, as on
a plain socket. Without a subprotocol the first frame decides: text by its first character, and binary is a
stream, in which the end of a frame also ends a whole message.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from struct import Struct
from typing import Final

from websockets.datastructures import Headers, MultipleValuesError
from websockets.frames import Frame, Opcode
from websockets.http11 import Request
from websockets.protocol import OPEN
from websockets.server import ServerProtocol
from websockets.typing import Subprotocol

try:
    from websockets.speedups import apply_mask
except ImportError:  # where the library has no compiled part
    from websockets.utils import apply_mask

from connserver.protocol.close_codes import CloseCode
from connserver.protocol.encodings import Encoding
from gateway.connection import forwarded, http
from gateway.connection.byte_stream import ByteStream
from gateway.connection.detection import detect_message, skip
from gateway.connection.frames import Close, Detected, ForwardedFor, FrameEvent, Frames, Pong, Refuse, Send
from gateway.connection.origins import Pages
from gateway.connection.undetected import why_refused
from gateway.connection.upgrade import accepted, chosen_subprotocol, parse_typical_request

PREFIX: Final = "connserver.v1."
_ENCODINGS: Final = {
    f"{PREFIX}json": Encoding.JSON,
    f"{PREFIX}msgpack": Encoding.MSGPACK,
    f"{PREFIX}xml": Encoding.XML,
    f"{PREFIX}classic": Encoding.CLASSIC,
}
_STREAMS: Final = (f"{PREFIX}stream", "binary")
_BINARY_ONLY: Final = (f"{PREFIX}msgpack", *_STREAMS)
SUBPROTOCOLS: Final = tuple(Subprotocol(name) for name in (*_ENCODINGS, *_STREAMS))

_REASON_BYTES: Final = 123
"""Space for the reason in a close frame (RFC 6455, 5.5)."""
_SILENT: Final = logging.Logger("gateway.connection.websocket", level=logging.CRITICAL + 1)
"""Disables the library's own log; what matters is returned as an event."""


def handshake(
    head: bytes, limit: int, pages: Pages, problem: str
) -> tuple[WebSocket | None, list[FrameEvent]] | None:
    """Answer a complete request head. Returns the WebSocket (None if the handshake failed) and the events
    with the response, or None for an ordinary HTTP request. `problem`: why the health check must fail, or
    empty.
    """
    if opened := _accept_typical(head, limit, pages, problem):
        return opened
    protocol = ServerProtocol(
        subprotocols=SUBPROTOCOLS, select_subprotocol=_select_subprotocol, max_size=limit, logger=_SILENT
    )
    head, method, is_http_1_0 = http.as_get(head)
    protocol.receive_data(head)
    request = next((event for event in protocol.events_received() if isinstance(event, Request)), None)
    if request is None:
        data = b"".join(protocol.data_to_send()) or http.invalid()
        return None, [Send(http.without_body(data) if method == "HEAD" else data)]
    try:
        answer = http.answer(request, method, pages, problem, is_http_1_0=is_http_1_0)
    except MultipleValuesError, ValueError:
        answer = [Send(http.invalid("A header of this request is invalid."))]
    if answer is None:
        return None
    if answer:
        return None, answer
    response = protocol.accept(request)
    protocol.send_response(response)
    if protocol.state is not OPEN:
        return None, [Send(http.refused_handshake(request, bytes(response.body).decode()))]
    data = b"".join(protocol.data_to_send())
    return WebSocket(protocol, limit), [*_forwarded_for(request.headers), Send(data)]


def _accept_typical(
    head: bytes, limit: int, pages: Pages, problem: str
) -> tuple[WebSocket, list[FrameEvent]] | None:
    """Accept an ordinary handshake without the library's parser. None leaves the decision to `handshake`."""
    headers = parse_typical_request(head)
    if headers is None:
        return None
    is_proxied = not forwarded.HEADERS.isdisjoint(headers)
    if is_proxied and problem:  # the proxy must get an error, so that it can try another gateway
        return None
    if b"origin" in headers and not _origin_allowed(headers, pages, is_proxied=is_proxied):
        return None
    subprotocol = chosen_subprotocol(headers, SUBPROTOCOLS)
    if subprotocol is None and b"sec-websocket-protocol" in headers:
        return None
    protocol = ServerProtocol(state=OPEN, max_size=limit, logger=_SILENT)
    protocol.subprotocol = subprotocol
    events: list[FrameEvent] = [Send(accepted(headers, subprotocol))]
    if is_proxied:
        decoded = Headers((name.decode(), value.decode()) for name, value in headers.items())
        events = _forwarded_for(decoded) + events
    return WebSocket(protocol, limit), events


def _origin_allowed(headers: dict[bytes, bytes], pages: Pages, *, is_proxied: bool) -> bool:
    host = headers.get(b"host", b"").decode()
    try:
        return pages.include(headers[b"origin"].decode(), [host], is_proxied=is_proxied)
    except ValueError:
        return False


def _forwarded_for(headers: Headers) -> list[FrameEvent]:
    clients = forwarded.clients(headers)
    return [ForwardedFor(clients)] if clients else []


def _select_subprotocol(protocol: ServerProtocol, asked: Sequence[Subprotocol]) -> Subprotocol | None:
    if not asked:
        return None
    return ServerProtocol.select_subprotocol(protocol, asked)


class WebSocket:
    """One connection after its handshake.

    `_is_open`: no close frame was sent or received. `_has_begun`: a frame has begun and is not complete. Both
    are the library's, kept here because nearly every message only needs to know them.
    `_is_binary`: the subprotocol allows only binary frames. `_stream`: set if the frames are a stream of
    bytes. `_close_reply`: the answer to the client's close frame, which is sent after the last replies.
    """

    __slots__ = (
        "_close_reply",
        "_encoding",
        "_failed",
        "_has_begun",
        "_is_binary",
        "_is_open",
        "_limit",
        "_opcode",
        "_parts",
        "_protocol",
        "_stream",
    )

    def __init__(self, protocol: ServerProtocol, limit: int) -> None:
        self._protocol = protocol
        self._is_open = True
        self._has_begun = False
        self._limit = limit
        name = protocol.subprotocol
        self._encoding = _ENCODINGS.get(name) if name else None
        self._is_binary = name in _BINARY_ONLY
        self._stream: ByteStream | None = ByteStream(limit) if name in _STREAMS else None
        self._opcode = Opcode.CONT  # of the fragmented message that is being received
        self._parts = bytearray()
        self._failed = False
        """Whether this class has closed the connection, rather than the library or the client."""
        self._close_reply = b""

    @property
    def encoding(self) -> Encoding | None:
        """The encoding, once the subprotocol or the first frame has decided it."""
        return self._stream.encoding if self._stream is not None else self._encoding

    @property
    def is_stream(self) -> bool:
        """Whether the frames are a stream of bytes, in which messages have ends of their own."""
        return self._stream is not None

    @property
    def is_open(self) -> bool:
        """Whether no close frame was sent or received."""
        return self._is_open

    @property
    def limit(self) -> int:
        """Largest message in bytes."""
        return self._limit

    @limit.setter
    def limit(self, limit: int) -> None:
        self._limit = limit
        self._protocol.max_message_size = limit
        if self._stream is not None:
            self._stream.limit = limit

    @property
    def is_pending(self) -> bool:
        """Whether a frame or a message has begun and is not complete."""
        # An incomplete frame header alone does not count: no memory is kept for it, so it needs no timeout.
        return self._has_begun or (self._stream is not None and self._stream.is_pending)

    @property
    def unfinished(self) -> Refuse | None:
        """The refusal of the message that has begun and is not complete; None if there is none."""
        if self._stream is not None and self._stream.is_pending:
            return self._stream.unfinished
        if not self.is_pending:
            return None
        return Refuse("bad_message", "this frame is not complete", close=True, data=bytes(self._parts))

    def begin(self) -> list[FrameEvent]:
        """The events right after the handshake."""
        return [Detected(self._encoding)] if self._encoding is not None else []

    def messages(self, data: bytes) -> list[bytes] | None:
        """The messages in these bytes, if they consist of complete, unfragmented frames, as nearly every read
        does. This takes an eighth of the time of `feed`.

        None: nothing was consumed; call `feed`.
        """
        encoding = self._encoding
        if encoding is None or self._has_begun or not self._is_open:
            return None
        is_text = encoding is not _MSGPACK
        limit = self._limit
        size = len(data)
        end = 0
        payloads = []
        while end < size:
            begin = end + _SHORT_HEADER
            if begin >= size:
                return None
            first = data[end]
            length = data[end + 1] - _MASKED
            if length == 126:  # the length is in the next two bytes
                length = int.from_bytes(data[end + 2 : end + 4], "big")
                begin += 2
            elif length == 127:  # it is in the next eight
                return None
            end = begin + length
            if first == _TEXT_FRAME:
                if not is_text:
                    return None
            elif first != _BINARY_FRAME:  # for example, a fragment or a ping
                return None
            if not 0 < length <= limit or end > size:  # an unmasked frame has a negative `length`
                return None
            payload = apply_mask(data[begin:end], data[begin - 4 : begin])
            if is_text and (payload[-1] <= _BLANK or not payload.isascii()):
                return None  # `feed` strips terminators, skips blank frames, and validates UTF-8
            payloads.append(payload)
        return payloads or None

    def feed(self, data: bytes) -> list[FrameEvent]:
        """The events that these bytes cause; none after a Close."""
        protocol = self._protocol
        protocol.receive_data(data)
        events: list[FrameEvent] = []
        for frame in protocol.events_received():
            assert isinstance(frame, Frame)
            opcode = frame.opcode
            if frame.fin and (opcode is Opcode.TEXT or opcode is Opcode.BINARY):
                self._take(opcode, bytes(frame.data), events)
            elif opcode is Opcode.PONG:
                events.append(Pong())
            elif opcode is not Opcode.PING and opcode is not Opcode.CLOSE:
                self._take_fragment(frame, events)
            if self._failed:  # refused here; the library's own refusals come after the frames it has returned
                break
        out = b"".join(protocol.data_to_send())
        self._is_open = protocol.state is OPEN
        self._has_begun = bool(protocol.reader.buffer) or protocol.current_size is not None
        received = protocol.close_rcvd
        if received is not None and not self._failed:
            self._close_reply = out
            return [*events, Close(int(received.code), received.reason, by_client=True)]
        if out:
            events.append(Send(out))
        sent = protocol.close_sent
        if sent is not None:
            events.append(Close(int(sent.code), sent.reason))
        elif protocol.eof_sent:
            events.append(Close(1006, "the connection ended before a frame was complete"))
        return events

    def send(self, payloads: list[bytes]) -> bytes:
        """Encoded messages as frames for one write; empty while the encoding is unknown, and after
        closing."""
        encoding = self.encoding
        if encoding is None or not (self._is_open or self._close_reply):
            return b""
        if self._stream is not None:
            end = self._stream.terminator
            return b"".join([frame(_MSGPACK, payload + end) for payload in payloads])
        return b"".join([frame(encoding, payload) for payload in payloads])

    def ping(self) -> bytes:
        """A ping frame; the client's Pong shows that it is alive."""
        return _PING if self._is_open else b""

    def close(self, code: int, reason: str) -> bytes:
        """A close frame; empty if one was sent already."""
        if self._close_reply:
            close_reply, self._close_reply = self._close_reply, b""
            return close_reply
        if not self._is_open:
            return b""
        self._fail(code, reason)
        return b"".join(self._protocol.data_to_send())

    def _fail(self, code: int, reason: str) -> None:
        self._failed = True
        self._is_open = False
        short = reason.encode()[:_REASON_BYTES].decode(errors="ignore")
        self._protocol.fail(code, short)

    def _take_fragment(self, frame: Frame, events: list[FrameEvent]) -> None:
        if frame.opcode is not Opcode.CONT:
            self._opcode = frame.opcode
        self._parts += frame.data
        if frame.fin:
            data = bytes(self._parts)
            self._parts.clear()
            self._take(self._opcode, data, events)

    def _take(self, opcode: Opcode, data: bytes, events: list[FrameEvent]) -> None:
        """Handle one complete WebSocket message."""
        if opcode is Opcode.TEXT:
            if self._is_binary:
                self._fail(CloseCode.UNSUPPORTED, "this subprotocol has only binary frames")
                return
            if not data.isascii():
                try:
                    data.decode()
                except UnicodeDecodeError as error:
                    self._fail(CloseCode.NOT_UTF8, f"text frame: invalid UTF-8 at byte {error.start}")
                    return
        elif self._encoding is None and self._stream is None:
            self._stream = ByteStream(self._limit)
        if self._stream is not None:
            self._take_bytes(self._stream, data, events)
        elif self._encoding is _MSGPACK:
            self._append(_MSGPACK, data, events)
        else:
            self._take_message(data, events)

    def _take_message(self, data: bytes, events: list[FrameEvent]) -> None:
        payload = data.rstrip(b"\0")
        if not payload or payload.isspace():
            return
        encoding = self._encoding
        if encoding is None:
            encoding = detect_message(payload)
            if encoding is None:
                self._fail(CloseCode.UNSUPPORTED, why_refused(skip(payload)))
                return
            self._encoding = encoding
            events.append(Detected(encoding))
        self._append(encoding, payload, events)

    def _take_bytes(self, stream: ByteStream, data: bytes, events: list[FrameEvent]) -> None:
        stream_events = stream.feed(data)
        if stream.protocol is not None and stream.encoding is None:
            self._fail(CloseCode.UNSUPPORTED, why_refused(stream.first))
            return
        if not self._is_binary:
            stream_events += stream.end_whole_message(data)
        for event in stream_events:
            if isinstance(event, Refuse):
                self._fail(CloseCode.TOO_LARGE, event.reason)
            else:
                events.append(event)

    def _append(self, encoding: Encoding, payload: bytes, events: list[FrameEvent]) -> None:
        last = events[-1] if events else None
        if isinstance(last, Frames):
            last.payloads.append(payload)
        else:
            events.append(Frames(encoding, [payload]))


# The headers of short frames, by the size of the payload. 0x80 is the FIN bit.
_TEXT: Final = tuple(bytes((0x80 | Opcode.TEXT, size)) for size in range(126))
_BINARY: Final = tuple(bytes((0x80 | Opcode.BINARY, size)) for size in range(126))
# The first byte of an unfragmented frame.
_TEXT_FRAME = _TEXT[0][0]
_BINARY_FRAME = _BINARY[0][0]
_MASKED: Final = 0x80
"""The mask bit in the length byte. All frames from clients must be masked."""
_SHORT_HEADER: Final = 6
"""Bytes before the data of a masked frame of less than 126 bytes; the last four are the mask."""
_BLANK: Final = 0x20
_MSGPACK: Final = Encoding.MSGPACK
_PING: Final = bytes((0x80 | Opcode.PING, 0))
_HEADER_16: Final = Struct(">BBH").pack
_HEADER_64: Final = Struct(">BBQ").pack


def frame(encoding: Encoding, payload: bytes) -> bytes:
    """The frame with an encoded message, for all clients that do not use a stream."""
    headers = _BINARY if encoding is _MSGPACK else _TEXT
    size = len(payload)
    if size < 126:
        return headers[size] + payload
    first = headers[0][0]
    if size < 65_536:
        return _HEADER_16(first, 126, size) + payload
    return _HEADER_64(first, 127, size) + payload
