"""HTTP requests that the gateway answers by their head alone: health checks, and refused WebSockets.

It closes the connection afterwards. WebSocket handshakes are in `gateway.connection.websocket`, and all other
requests in `gateway.connection.exchange`.
"""

from __future__ import annotations

import json
import re
from email.utils import formatdate
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from websockets.datastructures import Headers
from websockets.http11 import Request

from gateway.connection import forwarded, origins
from gateway.connection.frames import FrameEvent, Misconfigured, Send

HEAD_BYTES: Final = 8_192
"""Largest request head: enough for browsers with cookies, and the default limit of many proxies."""
HEAD_END: Final = b"\r\n\r\n"
WEBSOCKET_VERSION: Final = ("Sec-WebSocket-Version", "13")
METHODS: Final = "GET, HEAD, OPTIONS, POST, PUT, PATCH, DELETE"
HEALTH: Final = "/healthz"
REFUSAL: Final = "/refusal"
HEALTH_METHODS: Final = "GET, HEAD, OPTIONS"
WITH_HEAD_ONLY: Final = (b"GET ", b"HEAD ", b"OPTIONS ")
"""The prefixes of requests that can be answered here."""

CONNECT: Final = (
    "This ConnServer gateway is running, but has no web page. To serve one, set `files` under [gateway] in "
    "cluster.toml, and run `cs-cluster apply`.\n"
    "Game clients connect to this port by WebSocket, or send it classic, XML or JSON messages.\n"
)
"""Shown in a browser that opens a gateway without static files."""

NOT_PASSED_ON: Final = (
    "A WebSocket request came without HTTP/1.1, or without the headers `Upgrade: websocket` and `Connection: "
    "upgrade`. The proxy in front of this gateway must pass them on."
)

_BARE_LINE_FEED: Final = re.compile(rb"(?<!\r)\n")
_ABSOLUTE_FORM: Final = re.compile(rb"([A-Z]+ )(?i:https?|wss?)://([^/?#@\s]+)(?:/|(?=[? ]))")
_HOST_LINE: Final = re.compile(rb"\r\nhost:[^\r]*", re.IGNORECASE)


def response(
    status: HTTPStatus,
    body: str,
    *,
    headers: tuple[tuple[str, str], ...] = (),
    media_type: str = "text/plain; charset=utf-8",
) -> bytes:
    """A complete response that ends the connection."""
    content = body.encode()
    offers_upgrade = any(name == "Upgrade" for name, _ in headers)
    lines = [
        f"HTTP/1.1 {status.value} {status.phrase}",
        f"Date: {formatdate(usegmt=True)}",
        f"Content-Type: {media_type}",
        f"Content-Length: {len(content)}",
        "Cache-Control: no-store",
        "Connection: close, Upgrade" if offers_upgrade else "Connection: close",
        *(f"{name}: {value}" for name, value in headers),
    ]
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + content


def in_origin_form(head: bytes) -> bytes:
    """Rewrite a request with an absolute target, as sent to proxies, to origin form. The target's host
    replaces `Host` (RFC 9112, 3.2.2).
    """
    match = _ABSOLUTE_FORM.match(head)
    if match is None:
        return head
    return match[1] + b"/" + _HOST_LINE.sub(lambda _: b"\r\nHost: " + match[2], head[match.end() :])


def as_get(head: bytes) -> tuple[bytes, str, bool]:
    """Rewrite a request to GET and HTTP/1.1, which the WebSocket library requires. Also returns the original
    method, and whether the version was HTTP/1.0, as from some proxies and health checks.
    """
    line, end, rest = head.partition(b"\r\n")
    method, _, target = line.partition(b" ")
    is_http_1_0 = target.endswith(b" HTTP/1.0")
    if is_http_1_0:
        target = target[:-1] + b"1"
    return b"GET " + target + end + rest, method.decode(), is_http_1_0


def answer(
    request: Request, method: str, pages: origins.Pages, problem: str, *, is_http_1_0: bool
) -> list[FrameEvent] | None:
    """The events that answer a request: an empty list if it may open a WebSocket, and None if it is for a
    file or a plugin. Raises ValueError if a header is invalid.
    """
    headers = request.headers
    path = request.path.partition("?")[0]
    if method == "GET" and ("Sec-WebSocket-Key" in headers or _has(headers, "Upgrade", "websocket")):
        if problem and forwarded.clients(headers):
            return [Send(health(problem))]  # the proxy can try another gateway
        return _refused_websocket(headers, pages, is_http_1_0=is_http_1_0)
    if method == "OPTIONS" and "Access-Control-Request-Method" not in headers:
        allowed = HEALTH_METHODS if path == HEALTH else METHODS
        data = health(problem, headers=(("Allow", allowed),))  # the health check of some load balancers
    elif path == HEALTH:
        data = health(problem)
    elif path == REFUSAL or (path.endswith(REFUSAL) and _is_foreign(headers, pages)):
        # Below a proxy's prefix, the path may also match a route. A page that may connect tries that first.
        anyone = (("Access-Control-Allow-Origin", "*"),)
        data = response(HTTPStatus.OK, refusal(headers, pages), headers=anyone, media_type="application/json")
    else:
        return None
    return [Send(without_body(data) if method == "HEAD" else data)]


def _refused_websocket(headers: Headers, pages: origins.Pages, *, is_http_1_0: bool) -> list[FrameEvent]:
    origin = headers.get("Origin")
    has_upgrade_headers = _has(headers, "Upgrade", "websocket") and _has(headers, "Connection", "upgrade")
    if is_http_1_0 or not has_upgrade_headers:
        advice = NOT_PASSED_ON
        data = upgrade_required(f"{NOT_PASSED_ON}\n")
    elif origin is None or _may_connect(origin, headers, pages):
        return []
    else:
        advice = origins.advice(origin)
        data = response(HTTPStatus.FORBIDDEN, f"{advice}\n")
    return [Send(data)] if origin is None else [Misconfigured(origin, advice), Send(data)]


def refusal(headers: Headers, pages: origins.Pages) -> str:
    """Tell a page why its WebSocket would be refused, if at all. Browsers hide a failed handshake's response
    from pages.
    """
    origin = headers.get("Origin")
    if origin is None and "Referer" in headers:  # browsers send no origin to the page's own host
        page = urlsplit(headers["Referer"])
        origin = f"{page.scheme}://{page.netloc}"
    refused = ""
    if origin is not None and not _may_connect(origin, headers, pages):
        refused = origins.advice(origin)
    return json.dumps({"refused": refused})


def _is_foreign(headers: Headers, pages: origins.Pages) -> bool:
    return "Origin" in headers and not _may_connect(headers["Origin"], headers, pages)


def _may_connect(origin: str, headers: Headers, pages: origins.Pages) -> bool:
    return pages.include(origin, forwarded.hosts(headers), is_proxied=forwarded.is_proxied(headers))


def _has(headers: Headers, name: str, token: str) -> bool:
    return token in (value.strip().lower() for line in headers.get_all(name) for value in line.split(","))


def without_body(answer: bytes) -> bytes:
    """The response to a HEAD request, from the one to the same GET request."""
    return answer[: answer.index(HEAD_END) + len(HEAD_END)]


def method_not_allowed() -> bytes:
    """The response to methods other than METHODS."""
    return response(
        HTTPStatus.METHOD_NOT_ALLOWED, f"Only {METHODS} are supported.\n", headers=(("Allow", METHODS),)
    )


def health(problem: str, *, headers: tuple[tuple[str, str], ...] = ()) -> bytes:
    """The response to /healthz: 200 if the gateway serves clients, else 503 with the reason."""
    if not problem:
        return response(HTTPStatus.OK, "ok", headers=headers)
    return response(HTTPStatus.SERVICE_UNAVAILABLE, f"{problem}\n", headers=headers)


def upgrade_required(body: str) -> bytes:
    """The response to a WebSocket request that is not complete."""
    return response(
        HTTPStatus.UPGRADE_REQUIRED,
        body,
        headers=(("Upgrade", "websocket"), WEBSOCKET_VERSION),
    )


def refused_handshake(request: Request, reason: str) -> bytes:
    """The response to an invalid WebSocket request."""
    if request.headers.get("Sec-WebSocket-Version", "13") != "13":
        return upgrade_required(reason)
    return response(HTTPStatus.BAD_REQUEST, reason, headers=(WEBSOCKET_VERSION,))


def invalid(reason: str = "This is not a valid HTTP/1.1 request.") -> bytes:
    """The response to a request that cannot be read."""
    return response(HTTPStatus.BAD_REQUEST, f"{reason}\n")


def refuse_head(received: bytearray, searched: int, end: int) -> bytes:
    """The response if a request head cannot be accepted; otherwise empty. The bytes before `searched` were
    checked earlier. `end`: the position of HEAD_END, or -1 if it has not arrived."""
    search_until = HEAD_BYTES if end < 0 else end
    if _BARE_LINE_FEED.search(received, searched, search_until):
        # A proxy could disagree about where such a line ends, and so about where the next request begins.
        data = invalid("The lines of a request must end with CR LF.")
    elif end < 0 and len(received) >= HEAD_BYTES:
        has_line = received.find(b"\n", 0, HEAD_BYTES) >= 0
        status = HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE if has_line else HTTPStatus.REQUEST_URI_TOO_LONG
        data = response(status, f"The request line and headers may have at most {HEAD_BYTES} bytes.\n")
    else:
        return b""
    return without_body(data) if received.startswith(b"HEAD ") else data
