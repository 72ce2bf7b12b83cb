"""The state machine that turns the bytes of one connection into events such as complete messages.

A connection goes through stages: a PROXY header if the listener expects one, protocol detection, then either
a stream of messages, or HTTP requests and perhaps a WebSocket. Nothing is read after a Close. In every stage,
`pending_since` is the time at which incomplete data began or last made progress, so that the caller can time
it out.
"""

from __future__ import annotations

from enum import Enum
from http import HTTPStatus
from typing import Final

from msgspec import Struct, field, structs

from connserver.limits import Limits
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.encodings import Encoding
from gateway.connection import http, websocket
from gateway.connection.byte_stream import ByteStream
from gateway.connection.detection import TLS, DetectedProtocol, detect, policy_file
from gateway.connection.exchange import STEP_BYTES, Exchange, Refusal
from gateway.connection.forwarded import TrustedProxies, is_same
from gateway.connection.frames import (
    Close,
    FrameEvent,
    Frames,
    Misconfigured,
    ProxiedPeer,
    Refuse,
    RequestReceived,
    RequestStarted,
    Send,
    StartTls,
    too_large,
)
from gateway.connection.origins import Pages
from gateway.connection.proxy_protocol import is_header, parse_header
from gateway.connection.undetected import farewell, why_refused


class ListenerSettings(Struct, frozen=True, kw_only=True):
    """Settings that all connections of a listener share. `port` is the one that clients connect to.

    `gateways`, `is_dev_page`: see `origins.Pages`.
    """

    limits: Limits
    tls: bool = False
    proxy_protocol: bool = False
    policy_domains: tuple[str, ...] = ()
    port: int = 0
    allowed_origins: tuple[str, ...] = ()
    trusted_proxies: TrustedProxies = field(default_factory=lambda: TrustedProxies(()))
    gateways: frozenset[str] = frozenset()
    is_dev_page: bool = False

    def for_dev_page(self) -> ListenerSettings:
        """The settings for the address of `cs-cluster dev`, which browsers open without a load balancer."""
        return structs.replace(self, is_dev_page=True, proxy_protocol=False)


NO_HEADER: Final = (
    "Connections arrive without a PROXY header, which `proxy_protocol = true` under [gateway] in "
    "cluster.toml requires: configure the proxy to send it (`send-proxy-v2` in HAProxy), or change that and "
    "run `cs-cluster apply`."
)
UNEXPECTED_HEADER: Final = (
    "Connections arrive with a PROXY header: set `proxy_protocol = true` under [gateway] in cluster.toml and "
    "run `cs-cluster apply`, or disable it in the proxy."
)
SECOND_HEADER: Final = (
    "Connections arrive with two PROXY headers: each proxy of a chain must accept the previous proxy's "
    "header (`accept-proxy` in HAProxy), and no proxy may send it inside TLS."
)
UNKNOWN_PROXY: Final = (
    "Connections arrive with a PROXY header from addresses that are not in `trusted_proxies` under [gateway] "
    "in cluster.toml: add all networks of your load balancer there, and run `cs-cluster apply`."
)
NEEDS_TLS: Final = "this port requires TLS: connect with https://, wss:// or tls://"


class _Stage(Enum):
    PROXY = "PROXY header"
    STREAM = "detection, and messages on a plain socket"
    HTTP = "head of an HTTP request"
    REQUEST = "the rest of an HTTP request"
    WEBSOCKET = "WebSocket"
    CLOSED = "closed"


# looked up once: nearly every read uses them
_STREAM = _Stage.STREAM
_WEBSOCKET = _Stage.WEBSOCKET


class Framer:
    """Frames the bytes of one connection.

    `client`: the peer's address, unless the peer is a proxy. If it is set, a PROXY header is optional and
    must name this address: some load balancers send one and also preserve the client's address. `local`: see
    `origins.Pages`. `problem`: why /healthz must fail, or empty. `needs_tls`: plaintext is refused. Until
    `message_limit` is set, the limit is `login_message_bytes`.
    """

    __slots__ = (
        "_accepts_tls",
        "_client",
        "_exchange",
        "_head",
        "_is_answered",
        "_is_local",
        "_lacks_header",
        "_needs_tls",
        "_pending_bytes",
        "_settings",
        "_stage",
        "_stream",
        "_websocket",
        "pending_since",
        "problem",
    )

    def __init__(
        self,
        settings: ListenerSettings,
        *,
        client: str = "",
        local: bool = False,
        problem: str = "",
        needs_tls: bool = False,
    ) -> None:
        self._settings = settings
        self._needs_tls = needs_tls
        self._accepts_tls = settings.tls
        self.problem = problem
        self._client = client
        has_header = settings.proxy_protocol
        is_from_proxy = has_header and not client
        self._is_local = local and not is_from_proxy
        self._lacks_header = False  # this can only be a health check
        self._stage = _Stage.PROXY if has_header else _Stage.STREAM
        self._stream = ByteStream(settings.limits.login_message_bytes)
        self._websocket: websocket.WebSocket | None = None
        self._head = bytearray()  # an HTTP request head, a PROXY header, or first bytes that are refused
        self._exchange: Exchange | None = None  # the request whose body is being received
        self._is_answered = False  # a client of unknown encoding was sent something
        self.pending_since: float | None = None
        self._pending_bytes = 0  # received after the read in which the incomplete message began

    def start_tls(self, problem: str) -> None:
        """Start over after a `StartTls` event. The bytes that follow are decrypted, so they may begin with
        neither a TLS handshake nor a PROXY header."""
        self._accepts_tls = self._needs_tls = self._is_local = False
        self._client = ""
        self._stage = _Stage.STREAM
        self._stream = ByteStream(self._settings.limits.login_message_bytes)
        self.pending_since = None
        self.problem = problem

    @property
    def encoding(self) -> Encoding | None:
        """The encoding, once it is known."""
        return self._websocket.encoding if self._websocket is not None else self._stream.encoding

    @property
    def is_websocket(self) -> bool:
        """Whether the connection has completed a WebSocket handshake."""
        return self._websocket is not None

    @property
    def has_frames(self) -> bool:
        """Whether each message is in a frame of its own."""
        return self._websocket is not None and not self._websocket.is_stream

    @property
    def takes_frames(self) -> bool:
        """Whether messages can currently be sent as frames built by `websocket.frame`."""
        return self.has_frames and self._websocket is not None and self._websocket.is_open

    @property
    def is_closed(self) -> bool:
        """Whether the framer has stopped reading."""
        return self._stage is _Stage.CLOSED

    @property
    def message_limit(self) -> int:
        """Largest message in bytes. A new limit applies to bytes received afterwards."""
        return self._stream.limit

    @message_limit.setter
    def message_limit(self, limit: int) -> None:
        self._stream.limit = limit
        if self._websocket is not None:
            self._websocket.limit = limit

    def messages(self, data: bytes, now: float) -> list[bytes] | None:
        """The messages that these bytes complete, if they can cause no other event: the fast path of nearly
        every read.

        None: nothing was consumed; call `feed`.
        """
        if self._websocket is not None:
            payloads = self._websocket.messages(data) if self._stage is _WEBSOCKET else None
            if payloads is not None:
                self.pending_since = None
            return payloads
        splitter = self._stream.splitter
        if splitter is None or self._stage is not _STREAM or not splitter.has_room_for(data):
            return None
        payloads = splitter.feed(data)
        if splitter.is_pending:
            self._note_pending(True, bool(payloads), len(data), now)
        else:
            self.pending_since = None
        return payloads

    def feed(self, data: bytes, now: float) -> list[FrameEvent]:
        """The events that these bytes cause, in order. `now` is what `pending_since` is set to."""
        splitter = self._stream.splitter
        if splitter is not None and self._stage is _STREAM:
            payloads = splitter.feed(data)
            events: list[FrameEvent] = [Frames(splitter.encoding, payloads)] if payloads else []
            if splitter.overflowed:
                events.append(too_large(splitter))
                self._stage = _Stage.CLOSED
            self._note_pending(splitter.is_pending, bool(payloads), len(data), now)
            return events
        return self._feed_other(data, now)

    def _feed_other(self, data: bytes, now: float) -> list[FrameEvent]:
        stage = self._stage
        if stage is _Stage.WEBSOCKET and self._websocket is not None:
            events = self._websocket.feed(data)
        elif stage is _Stage.STREAM:
            events = self._feed_stream(data)
        elif stage is _Stage.HTTP or stage is _Stage.REQUEST:
            events = self._feed_http(data)
        elif stage is _Stage.PROXY:
            events = self._feed_proxy(data, now)
        else:
            return []
        is_complete = self._exchange is not None and self._exchange.has_progressed()
        for event in events:
            if isinstance(event, Frames):
                is_complete = True
            elif isinstance(event, Send):
                self._is_answered = True
            elif isinstance(event, Close) or (isinstance(event, Refuse) and event.close):
                self._stage = _Stage.CLOSED
        self._note_pending(self._is_pending(), is_complete or self._stage is not stage, len(data), now)
        return events

    def _note_pending(self, is_pending: bool, is_complete: bool, size: int, now: float) -> None:
        """Update `pending_since`. After something was completed, what is pending now has just begun."""
        if not is_pending:
            self.pending_since = None
        elif is_complete or self.pending_since is None:
            self.pending_since = now
            self._pending_bytes = 0
        elif self.encoding is not None and self._pending_bytes < self.message_limit:
            # Without the limit, pings between a message's fragments would keep it in memory forever.
            steps = self._pending_bytes // STEP_BYTES
            self._pending_bytes += size
            if self._pending_bytes // STEP_BYTES > steps:
                self.pending_since = now

    @property
    def unfinished(self) -> Refuse | None:
        """The refusal of the message that has begun and is not complete; None if there is none."""
        return self._websocket.unfinished if self._websocket is not None else self._stream.unfinished

    def end(self) -> list[FrameEvent]:
        """Handle the end of the client's stream. An incomplete message is refused."""
        refusal = self._stream.unfinished if self._stage is _Stage.STREAM else None
        is_begun = self.encoding is None and bool(self._first())
        self._stage = _Stage.CLOSED
        self.pending_since = None
        if refusal is not None:
            return [refusal]
        if is_begun:
            return [Close(CloseCode.UNSUPPORTED, "the connection ended before a message began")]
        return []

    def send(self, payloads: list[bytes]) -> bytes:
        """Frame encoded messages for one write. Empty while the encoding is unknown."""
        if self._websocket is not None:
            return self._websocket.send(payloads)
        end = self._stream.terminator
        if not end:
            return b""
        return end.join([*payloads, b""]) if len(payloads) > 1 else payloads[0] + end

    def ping(self) -> bytes:
        """A WebSocket ping; empty on a plain socket."""
        return self._websocket.ping() if self._websocket is not None else b""

    def close(self, code: int, reason: str) -> bytes:
        """The bytes to send before closing: a WebSocket close frame, or the reason if the encoding is
        unknown."""
        self._stage = _Stage.CLOSED
        self.pending_since = None
        if self._websocket is not None:
            return self._websocket.close(code, reason)
        if self._exchange is not None:
            return http.response(HTTPStatus.REQUEST_TIMEOUT, f"{reason}\n")
        if not reason or self._is_answered or self._stream.encoding is not None:
            return b""
        self._is_answered = True
        return farewell(self._first(), code, reason)

    def _first(self) -> bytes:
        """The first bytes of a client whose encoding is unknown, without blanks."""
        return bytes(self._head) or self._stream.first

    def _is_pending(self) -> bool:
        if self._stage is _Stage.STREAM:
            return self._stream.is_pending
        if self._websocket is not None:
            return self._stage is _Stage.WEBSOCKET and self._websocket.is_pending
        return self._stage is _Stage.REQUEST or (self._stage is not _Stage.CLOSED and bool(self._head))

    def _feed_stream(self, data: bytes) -> list[FrameEvent]:
        stream = self._stream
        if is_header(data):
            self._head = bytearray(data)
            return [
                Misconfigured("", SECOND_HEADER if self._settings.proxy_protocol else UNEXPECTED_HEADER),
                Close(CloseCode.UNSUPPORTED, "this listener expects no PROXY header"),
            ]
        if self._needs_tls and not TLS.startswith((stream.first + data)[: len(TLS)]):
            self._head = bytearray(data)
            return [Close(CloseCode.UNSUPPORTED, NEEDS_TLS)]
        events = stream.feed(data)
        if stream.encoding is not None or stream.protocol is None:
            return events
        first = stream.take_first()
        match stream.protocol:
            case DetectedProtocol.HTTP:
                self._stage = _Stage.HTTP
                return self._feed_http(first)
            case DetectedProtocol.HTTP_OTHER:
                return [Send(http.method_not_allowed()), Close(0, f"HTTP method other than {http.METHODS}")]
            case DetectedProtocol.POLICY_REQUEST:
                answer = policy_file(self._settings.policy_domains, self._settings.port)
                return [Send(answer), Close(0, "policy file sent")]
            case DetectedProtocol.TLS if self._accepts_tls:
                self._stage = _Stage.CLOSED
                return [StartTls(first)]
        self._head = bytearray(first)
        return [Close(CloseCode.UNSUPPORTED, why_refused(first))]

    def _feed_http(self, data: bytes) -> list[FrameEvent]:
        """Read at most one HTTP request, or a WebSocket after the head that opens it."""
        events: list[FrameEvent] = []
        if self._exchange is None:
            data = self._read_head(data, events)
        if self._exchange is not None:
            self._read_request(self._exchange, data, events)
        return events

    def _read_head(self, data: bytes, events: list[FrameEvent]) -> bytes:
        """Collect the head of a request and answer it, if that is enough. Otherwise an exchange begins, and
        the bytes for it are returned."""
        searched = max(0, len(self._head) - len(http.HEAD_END) + 1)
        self._head += data if self._head else data.lstrip(b"\r\n")  # RFC 9112, 2.2
        end = self._head.find(http.HEAD_END, searched, http.HEAD_BYTES)
        if refusal := http.refuse_head(self._head, searched, end):
            events += [Send(refusal), Close(0, "the head of an HTTP request is invalid or too large")]
            return b""
        if end < 0:
            return b""
        end += len(http.HEAD_END)
        head = http.in_origin_form(bytes(self._head[:end]))
        rest = bytes(self._head[end:])
        self._head = bytearray()
        settings = self._settings
        handshake = None
        pages = Pages(settings.allowed_origins, self._is_local, settings.gateways, settings.is_dev_page)
        if head.startswith(http.WITH_HEAD_ONLY):
            handshake = websocket.handshake(head, self._stream.limit, pages, self.problem)
        socket, answer = handshake or (None, [])
        if answer and socket is None:
            events += [*answer, Close(0, "HTTP request answered")]
        elif self._lacks_header:
            events += self._refuse_header(head, NO_HEADER, "this listener expects a PROXY header")
        elif socket is not None:
            self._websocket = socket
            self._stage = _Stage.WEBSOCKET
            events += [*answer, *socket.begin()]
            if rest:
                events += socket.feed(rest)
        else:
            method = head.partition(b" ")[0].decode("latin-1")
            self._exchange = Exchange(method, settings.limits.message_bytes, pages)
            self._stage = _Stage.REQUEST
            events.append(RequestStarted())
            return head + rest
        return b""

    def _read_request(self, exchange: Exchange, data: bytes, events: list[FrameEvent]) -> None:
        """Read the body of a request."""
        try:
            if answer := exchange.feed(data):
                events.append(Send(answer))
        except Refusal as refusal:
            self._exchange = None
            response = http.without_body(refusal.data) if exchange.method == "HEAD" else refusal.data
            events += [Send(response), Close(0, str(refusal))]
            return
        if exchange.is_complete:
            self._exchange = None
            self._stage = _Stage.HTTP
            self._is_answered = True  # no farewell may follow the response
            events.append(RequestReceived(exchange))

    def _feed_proxy(self, data: bytes, now: float) -> list[FrameEvent]:
        """Collect the PROXY header. Bytes after it are from the client."""
        first = bytes(self._head) + data
        self._head = bytearray()
        try:
            header = parse_header(first)
        except ValueError as error:
            return self._feed_without_header(first, str(error), now)
        if header is None:
            self._head = bytearray(first)
            return []
        if self._client and header.address and not is_same(header.address, self._client):
            reason = "only `trusted_proxies` can send a PROXY header that names another client"
            return self._refuse_header(first, UNKNOWN_PROXY, reason)
        rest = first[header.size :]
        self._stage = _Stage.STREAM
        events: list[FrameEvent] = [ProxiedPeer(header.address, header.port)]
        if rest:
            events += self.feed(rest, now)
        return events

    def _feed_without_header(self, first: bytes, problem: str, now: float) -> list[FrameEvent]:
        """Accept a connection without a PROXY header if it is direct or a health check, which many load
        balancers send without one.
        """
        if self._client and not is_header(first):
            self._stage = _Stage.STREAM
            return self.feed(first, now)
        protocol = detect(first)
        if protocol is None:
            self._head = bytearray(first)
            return []
        if protocol is DetectedProtocol.HTTP:
            self._stage = _Stage.HTTP
            self._lacks_header = True
            return self._feed_http(first)
        return self._refuse_header(first, NO_HEADER, f"this listener expects a PROXY header: {problem}")

    def _refuse_header(self, first: bytes, advice: str, reason: str) -> list[FrameEvent]:
        self._head = bytearray(first)  # determines the format in which the client is told the reason
        return [Misconfigured("", advice), Close(CloseCode.UNSUPPORTED, reason)]
