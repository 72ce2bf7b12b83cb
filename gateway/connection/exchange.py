"""One HTTP request and its answer, read and written by h11.

A connection can have several, one after the other. The head of each request is collected by the framer,
because it can also be that of a WebSocket. The body must fit into `message_bytes`, like every message of a
client.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

import h11
from websockets.datastructures import Headers

from connserver.cluster.messages import HttpCall
from gateway.connection import http
from gateway.connection.origins import Pages

STEP_BYTES: Final = 1_024
"""A slow upload must deliver at least this many bytes of its body or message per `message_ms`."""
WITHOUT_LENGTH: Final = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)
FRAMING_HEADERS: Final = ("content-length", "transfer-encoding")
"""Only this module says where a response ends."""

_is_host: Final = re.compile(rb"[-\w.~%!$&'()*+,;=:\[\]]*").fullmatch
_has_control_character: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]").search


class Refusal(Exception):
    """The request cannot be read. `data`: the answer, after which the connection is closed."""

    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.data = http.response(status, f"{reason}\n")


class Exchange:
    """One HTTP request and its response. `limit`: the largest body in bytes. `pages`: the allowed origins.

    `is_complete`: the whole request has arrived. `is_answered`: the response has begun, and `unsent_bytes` of
    its body remain. `page`: the origin of the requesting page, which may read the response. `call`: the
    request as sent to workers, and `hops`: the number of workers so far.
    """

    __slots__ = (
        "_connection",
        "_counted",
        "_limit",
        "_parts",
        "_size",
        "call",
        "headers",
        "hops",
        "is_answered",
        "is_complete",
        "method",
        "page",
        "pages",
        "target",
        "unsent_bytes",
    )

    def __init__(self, method: str, limit: int, pages: Pages) -> None:
        self._connection = h11.Connection(h11.SERVER, max_incomplete_event_size=2 * http.HEAD_BYTES)
        self._limit = limit
        self._parts: list[bytes] = []
        self._size = self._counted = 0
        self.method = method  # known even if h11 refuses the head
        self.target = ""
        self.headers = Headers()
        self.is_complete = False
        self.is_answered = False
        self.unsent_bytes = 0
        self.pages = pages
        self.page = ""
        self.call: HttpCall | None = None
        self.hops = 0

    def feed(self, data: bytes) -> bytes:
        """Consume received bytes. Returns a `100 Continue` response to send, or nothing.

        Refusal if the request is invalid or too large.
        """
        connection = self._connection
        try:
            connection.receive_data(data)
            while (event := connection.next_event()) not in (h11.NEED_DATA, h11.PAUSED):
                if isinstance(event, h11.Request):
                    self._begin(event)
                elif isinstance(event, h11.Data):
                    self._parts.append(bytes(event.data))
                    self._size += len(event.data)
                    self._check_size(self._size)
                elif isinstance(event, h11.EndOfMessage):
                    self.is_complete = True
                    return b""
        except h11.RemoteProtocolError as error:
            status = HTTPStatus(error.error_status_hint)
            reason = f"This is not a valid request: {error}"
            raise Refusal(status, reason) from None
        if connection.they_are_waiting_for_100_continue:
            go_on = h11.InformationalResponse(status_code=100, headers=[], reason="Continue")
            return connection.send(go_on) or b""
        return b""

    def _begin(self, request: h11.Request) -> None:
        self.target = request.target.decode("latin-1")
        _check_head(request)
        headers = ((name.decode("ascii"), value.decode("latin-1")) for name, value in request.headers)
        self.headers = Headers(headers)
        length = self.headers.get_all("Content-Length")
        self._check_size(int(length[0]) if length else 0)

    def _check_size(self, size: int) -> None:
        if size > self._limit:
            reason = f"The body may have at most {self._limit} bytes (message_bytes under [limits])."
            raise Refusal(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, reason)

    def has_progressed(self) -> bool:
        """Whether STEP_BYTES of the body have arrived since this method last returned True."""
        if self._size - self._counted < STEP_BYTES:
            return False
        self._counted = self._size
        return True

    @property
    def body(self) -> bytes:
        """The body, as far as it has arrived."""
        return b"".join(self._parts)

    @property
    def following(self) -> bytes:
        """What the client has sent after a complete request."""
        return bytes(self._connection.trailing_data[0])

    def plain_headers(self) -> dict[str, str]:
        """The headers by lowercase name. Repeated headers are joined with commas."""
        joined: dict[str, str] = {}
        for name, value in self.headers.raw_items():
            key = name.lower()
            joined[key] = f"{joined[key]}, {value}" if key in joined else value
        return joined

    # --- the answer ---

    def begin_answer(self, status: int, extra_headers: Mapping[str, str], size: int) -> bytes:
        """The head of an answer with these headers, whose names are lowercase, and a body of this size."""
        self.is_answered = True
        headers = {"date": formatdate(usegmt=True), "cache-control": "no-store"}
        headers |= {name: value for name, value in extra_headers.items() if name not in FRAMING_HEADERS}
        if self.page:
            headers["access-control-allow-origin"] = self.page
            headers["vary"] = ", ".join(filter(None, (headers.get("vary"), "origin")))
        if status not in WITHOUT_LENGTH:
            headers["content-length"] = str(size)
            self.unsent_bytes = 0 if self.method == "HEAD" else size
        reason = HTTPStatus(status).phrase if status in HTTPStatus._value2member_map_ else ""
        encoded = [(name.encode(), value.encode("latin-1")) for name, value in headers.items()]
        return self._connection.send(h11.Response(status_code=status, headers=encoded, reason=reason)) or b""

    def part(self, data: bytes) -> bytes:
        """Encode a chunk of the response body."""
        self.unsent_bytes -= len(data)
        return self._connection.send(h11.Data(data=data)) or b""

    def end_answer(self) -> bool:
        """Finish the response. Returns whether the connection can be reused."""
        self._connection.send(h11.EndOfMessage())
        return self._connection.our_state is h11.DONE and self._connection.their_state is h11.DONE


def _check_head(request: h11.Request) -> None:
    """Apply the rules of RFC 9110 and RFC 9112 that h11 leaves to the server. Refusal if one is broken."""
    headers = dict(request.headers)
    if not request.http_version.startswith(b"1."):
        raise Refusal(HTTPStatus.HTTP_VERSION_NOT_SUPPORTED, "Only HTTP/1.1 and HTTP/1.0 are supported.")
    has_other_framing = b"content-length" in headers or request.http_version == b"1.0"
    if b"transfer-encoding" in headers and has_other_framing:
        # A proxy could use the other length, and take the rest of the body for a request (RFC 9112, 6.1).
        problem = "Transfer-Encoding cannot be combined with Content-Length or HTTP/1.0"
    elif not (request.target.startswith(b"/") or (request.method, request.target) == (b"OPTIONS", b"*")):
        problem = "its target must be a path or an http URL"
    elif not _is_host(headers.get(b"host", b"")):
        problem = "its Host header is not a host and port"
    elif any(_has_control_character(value) for _, value in request.headers):
        problem = "a header contains a control character"
    else:
        return
    raise Refusal(HTTPStatus.BAD_REQUEST, f"This is not a valid request: {problem}.")
