"""Which pages may connect, and what a refused one is told."""

from __future__ import annotations

import json
from typing import Any

import pytest

from connserver.limits import Limits
from connserver.util.addresses import is_origin
from gateway.connection.framer import Framer, ListenerSettings
from gateway.connection.frames import Close, Misconfigured, Send
from gateway.connection.origins import Pages, advice


@pytest.mark.parametrize(
    ("origin", "host", "allowed", "answer"),
    [
        ("https://game.example", "game.example:9000", (), True),
        ("http://GAME.example:8080", "game.example", (), True),
        ("https://game.example.", "game.example", (), True),
        ("http://127.0.0.1:8000", "127.0.0.1:9000", (), True),
        ("http://[::1]:8000", "[::1]:9000", (), True),
        ("http://[2001:db8::1]", "[2001:DB8:0::1]:9000", (), True),
        ("https://evil.example", "game.example", (), False),
        ("https://game.example.evil.example", "game.example", (), False),
        ("null", "game.example", (), False),
        ("", "game.example", (), False),
        ("https://game.example", "", (), False),
        ("null", "", (), False),
        # the machine on which the browser runs
        ("http://localhost:5173", "127.0.0.1:9000", (), True),
        ("http://127.0.0.1:8080", "localhost:9000", (), True),
        ("http://LOCALHOST:8080", "[::1]:9000", (), True),
        ("http://game.localhost:5173", "127.0.0.1:9000", (), True),
        ("http://0.0.0.0:8000", "localhost:9000", (), True),
        ("http://192.0.2.1:8000", "localhost:9000", (), False),
        ("http://localhost.evil.example", "localhost:9000", (), False),
        ("http://localhost:5173", "192.0.2.1:9000", (), False),
        # a list
        ("https://a.example", "b", ("https://a.example/",), True),
        ("https://A.example", "b", ("https://a.EXAMPLE",), True),
        ("https://a.example", "b", ("https://a.example:443",), True),
        ("http://a.example", "b", ("http://a.example:80",), True),
        ("https://a.example:8443", "b", ("https://a.example",), False),
        ("https://a.example", "b", ("wss://a.example",), True),
        ("http://a.example", "b", ("https://a.example",), False),
        ("http://[::1]:5173", "b", ("http://[0:0::1]:5173",), True),
        ("http://localhost:5173", "b", ("http://127.0.0.1:5173",), False),
        ("https://b", "b", ("https://a.example",), False),
        ("https://anything", "b", ("*",), True),
        # pages without a host
        ("null", "b", ("file://",), True),
        ("file://", "b", ("file://",), True),
        ("file://", "b", ("file:///",), True),
        ("file://", "b", ("null",), True),
        ("null", "b", ("https://a.example",), False),
        ("https://a.example", "b", ("null",), False),
        ("capacitor://localhost", "b", ("capacitor://localhost",), True),
        ("capacitor://localhost", "b", ("ionic://localhost",), False),
    ],
)
def test_origins(origin: str, host: str, allowed: tuple[str, ...], answer: bool) -> None:
    assert all(map(is_origin, allowed))
    assert Pages(allowed).include(origin, [host]) is answer


@pytest.mark.parametrize(
    ("more", "is_allowed"),
    [
        ("Origin: https://other.example", False),
        ("Origin: http://localhost:5173", True),
        ("Origin: https://other.example\nX-Forwarded-For: 192.0.2.1", True),
        ("Origin: https://other.example\nX-Forwarded-Host: other.example", True),
    ],
)
@pytest.mark.parametrize("connection", ["upgrade", "Upgrade, keep-alive"])
def test_a_foreign_page_whose_name_resolves_to_this_machine_is_refused(
    more: str, is_allowed: bool, connection: str
) -> None:
    """Its host is the one of the request, too. A proxy on the same machine passes real pages on."""
    host = "localhost" if "localhost" in more else "other.example"
    request = UPGRADE.format(host=f"{host}:9000", more=more).replace("upgrade", connection)
    framer = Framer(ListenerSettings(limits=Limits()), local=True)
    events = list(framer.feed(request.replace("\n", "\r\n").encode(), 0.0))
    assert any(type(event) is Misconfigured for event in events) is not is_allowed
    assert framer.is_websocket is is_allowed


def test_the_advice_is_a_value_that_works() -> None:
    for origin in ("https://play.example", "http://[::1]:80", "null", "file://", "capacitor://localhost"):
        (value,) = (word for word in advice(origin).split('"') if is_origin(word))
        assert Pages([value]).include(origin, [])
    strange = advice("https://a\x1b[1m")
    assert "\x1b" not in strange and "allowed_origins" not in strange


def answered(request: str, *allowed: str) -> list[Any]:
    settings = ListenerSettings(limits=Limits(), allowed_origins=allowed)
    return list(Framer(settings).feed(request.replace("\n", "\r\n").encode(), 0.0))


UPGRADE = """\
GET / HTTP/1.1
Host: {host}
Upgrade: websocket
Connection: upgrade
Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==
Sec-WebSocket-Version: 13
{more}

"""


@pytest.mark.parametrize(
    ("more", "is_allowed"),
    [
        ("", False),
        ("X-Forwarded-Host: play.example:443", True),
        ("X-Forwarded-Host: play.example, inner", True),
        ('Forwarded: for=192.0.2.1;proto=https;host="play.example:443"', True),
        ("Forwarded: for=192.0.2.1;proto=https;Host=play.example, for=10.0.0.1", True),
        ("X-Forwarded-Host: other.example", False),
    ],
)
def test_a_forwarded_host_counts_as_the_same_origin(more: str, is_allowed: bool) -> None:
    request = UPGRADE.format(host="10.0.0.2:9000", more=f"Origin: https://play.example\n{more}".rstrip())
    (first, *_) = answered(request)
    assert isinstance(first, Misconfigured) is not is_allowed
    question = request.replace("GET /", "GET /refusal").replace("Upgrade: websocket\n", "")
    question = "\n".join(line for line in question.split("\n") if "Sec-" not in line)
    assert (refused(question) == "") is is_allowed


def refused(request: str, *allowed: str) -> str:
    """The answer of /refusal."""
    send, close = answered(request, *allowed)
    assert isinstance(send, Send) and isinstance(close, Close)
    head, _, body = send.data.decode().partition("\r\n\r\n")
    status, *headers = head.split("\r\n")
    assert status == "HTTP/1.1 200 OK"
    assert {"Access-Control-Allow-Origin: *", "Content-Type: application/json"} <= set(headers)
    (answer,) = json.loads(body).items()
    assert answer[0] == "refused"
    return str(answer[1])


def test_a_page_can_ask_why_it_is_refused() -> None:
    request = "GET {path} HTTP/1.1\nHost: play.example:9000\n{more}\n\n"
    said = refused(request.format(path="/refusal", more="Origin: https://other.example"))
    assert 'add "https://other.example" to allowed_origins under [gateway] in cluster.toml' in said
    assert "play.example" not in said
    for more in ("Origin: https://play.example", "Accept: */*", "Referer: https://play.example/index.html"):
        assert refused(request.format(path="/refusal?1", more=more)) == ""
    assert refused(request.format(path="/game/refusal", more="Origin: https://other.example")) == said
    # a browser sends no origin to the page's own host, which may be another one for the gateway
    said = refused(request.format(path="/refusal", more="Referer: https://other.example/a?b"))
    assert '"https://other.example"' in said
    assert refused(request.format(path="/refusal", more="Origin: https://b"), "https://b") == ""


def test_a_refused_page_is_reported() -> None:
    report, send, close = answered(UPGRADE.format(host="a", more="Origin: https://b.example"))
    assert report == Misconfigured("https://b.example", advice("https://b.example"))
    assert send.data.startswith(b"HTTP/1.1 403 ") and advice("https://b.example").encode() in send.data
    assert isinstance(close, Close)


@pytest.mark.parametrize(
    "edit",
    [("HTTP/1.1", "HTTP/1.0"), ("Upgrade: websocket\n", ""), ("Connection: upgrade", "Connection: close")],
)
def test_a_proxy_that_does_not_pass_on_websockets_is_reported(edit: tuple[str, str]) -> None:
    report, send, _ = answered(UPGRADE.format(host="a", more="Origin: https://a").replace(*edit))
    assert "proxy" in report.advice and report.advice.encode() in send.data
    assert send.data.startswith(b"HTTP/1.1 426 ")


def test_a_proxy_is_sent_to_another_gateway_by_one_that_cannot_serve() -> None:
    """Clients that come directly are told by a close frame."""
    for more, status in (("X-Forwarded-For: 192.0.2.1", 503), ("Accept: */*", 101)):
        connection = Framer(ListenerSettings(limits=Limits()), problem="cut off")
        request = UPGRADE.format(host="a", more=more).replace("\n", "\r\n").encode()
        (answer, *_) = (event for event in connection.feed(request, 0.0) if isinstance(event, Send))
        assert answer.data.startswith(f"HTTP/1.1 {status} ".encode())


@pytest.mark.parametrize("allowed", [(), ("https://game.example",)])
@pytest.mark.parametrize(
    ("origin", "host", "answer"),
    [
        ("http://laptop.local:8080", "laptop.local:8080", True),
        ("https://tunnel.example", "tunnel.example", True),
        ("http://rebound.example:8080", "rebound.example:8080", False),
        ("http://a.local.example:8080", "a.local.example:8080", False),
        ("https://other.example", "localhost:8080", False),
        ("http://other.local:8080", "laptop.local:8080", False),
    ],
)
def test_origins_on_loopback_under_dev(
    origin: str, host: str, allowed: tuple[str, ...], answer: bool
) -> None:
    dev_page = Pages(allowed, is_local=True, is_dev_page=True)
    assert dev_page.include(origin, [host]) is answer
    assert dev_page.include(origin, [host], is_proxied=True) is answer
    assert not Pages(allowed, is_local=True).include(origin, [host])


def test_a_listed_origin_may_connect_through_a_tunnel_without_forwarding_headers() -> None:
    pages = Pages(["http://tunnel.example"], is_local=True, gateways=frozenset({"127.0.0.1:9000"}))
    assert pages.include("http://tunnel.example", ["tunnel.example"])
