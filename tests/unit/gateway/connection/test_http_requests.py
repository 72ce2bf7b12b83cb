"""HTTP requests to a gateway: bodies, limits, connections that stay open, tokens, other sites, and files."""

from __future__ import annotations

import gzip
import json
from dataclasses import replace
from pathlib import Path

import pytest

from connserver.config import ClusterConfig, GatewayConfig
from connserver.errors import ClientError
from connserver.limits import Limits
from gateway.connection.connection_machine import HTTP_IDLE_S
from tests.support.gateway_http import Server, site


def test_one_connection_has_many_requests_and_then_a_websocket() -> None:
    server = Server()
    for number in range(3):
        server.send("POST", f"/pay?n={number}", b"x" * number)
        group, call = server.asked.pop()
        assert (call.method, call.target, call.body) == ("POST", f"/pay?n={number}", b"x" * number)
        server.reply(elsewhere=1 - group)
        assert server.asked == [(1 - group, call)]
        server.asked.clear()
        server.reply(result=number)
        assert server.answer()[::2] == (200, b"%d" % number)
    assert server.gateway.http.connections == {server.client.number}
    key = "dGhlIHNhbXBsZSBub25jZQ=="
    server.client.data_received(
        b"GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: connserver.v1.json\r\n"
        b"Sec-WebSocket-Key: " + key.encode() + b"\r\n\r\n"
    )
    assert server.wire.written.startswith(b"HTTP/1.1 101 ") and not server.gateway.http.connections


def test_a_request_for_an_unknown_group_goes_to_the_group_it_was_split_from() -> None:
    server = Server()
    server.send("POST", "/pay")
    (_, call) = server.asked.pop()
    server.reply(elsewhere=2, partition=49_152)
    assert server.asked == [(1, call)] and call.number, "its number shows that it is the same request"


def test_pipelined_requests_are_answered_in_order() -> None:
    server = Server()
    server.client.data_received(b"".join(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % one for one in range(9)))
    for number in range(9):
        server.turn()
        (asked,) = server.asked
        assert asked[1].target == f"/{number}"
        server.asked.clear()
        server.reply(result=f"{number}")
        assert server.wire.written.endswith(b"\r\n\r\n%d" % number)


def test_a_body_can_arrive_slowly_in_chunks() -> None:
    server = Server()
    server.client.data_received(b"POST /pay HTTP/1.1\r\nHost: a\r\nContent-Length: 20000\r\n\r\n")
    for _ in range(20):
        server.clock.now += 9
        server.client.data_received(b"x" * 1_000)
        server.client.check_deadlines(server.clock.now)
        server.turn()
    assert [len(call.body) for _, call in server.asked] == [20_000]
    stalled = Server()
    stalled.client.data_received(b"POST /pay HTTP/1.1\r\nHost: a\r\nContent-Length: 20000\r\n\r\n")
    for _ in range(12):
        stalled.clock.now += 1
        stalled.client.data_received(b"x")
        stalled.client.check_deadlines(stalled.clock.now)
    assert stalled.wire.written.startswith(b"HTTP/1.1 408 ") and not stalled.asked


def test_chunked_bodies_and_expect_100_continue() -> None:
    server = Server()
    server.client.data_received(
        b"POST /pay HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
    )
    assert server.wire.written == b"HTTP/1.1 100 Continue\r\n\r\n"
    for byte in b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n":
        server.client.data_received(bytes([byte]))
    server.turn()
    assert [call.body for _, call in server.asked] == [b"abcde"]


@pytest.mark.parametrize("head", [b"Content-Length: 101", b"Transfer-Encoding: chunked"])
def test_a_body_above_the_limit_is_refused_at_once(head: bytes) -> None:
    server = Server(ClusterConfig(limits=Limits(message_bytes=100, login_message_bytes=100)))
    request = b"POST /pay HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n%b\r\n\r\n" % head
    server.client.data_received(request)
    if head.startswith(b"T"):
        server.client.data_received(b"65\r\n" + b"x" * 101)
    answer = server.wire.written.removeprefix(b"HTTP/1.1 100 Continue\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 413 ") and b"at most 100 bytes (message_bytes" in answer
    assert not server.asked


def test_idle_connections_are_closed_but_not_while_a_worker_answers() -> None:
    server = Server()
    server.send("GET", "/slow")
    server.gateway.worker_availability = lambda binding: None
    server.reply(result="x")
    server.answer()
    server.clock.now += HTTP_IDLE_S - 1
    server.client.check_deadlines(server.clock.now)
    assert not server.client.machine.is_closed
    server.clock.now += 2
    server.client.check_deadlines(server.clock.now)
    assert server.client.machine.is_closed and not server.wire.written


def test_a_request_is_authenticated_by_its_credentials() -> None:
    server = Server()
    server.send("POST", "/call/shop.give", b'{"to":"bob"}', Authorization="Basic YW5uOg==")  # ann
    ((_, call),) = server.asked
    assert (call.call, call.arguments, call.login["user"]) == ("shop.give", {"to": "bob"}, "ann")
    for method, body, status in (("GET", b"", 400), ("POST", b"[1]", 400)):
        other = Server()
        other.send(method, "/call/shop.give", body)
        assert (other.answer()[0], other.asked) == (status, [])


def test_pages_of_other_sites_are_refused() -> None:
    server = Server()
    server.send("POST", "/pay", b"x", Origin="https://evil.example")
    status, _, body = server.answer()
    assert status == 403 and "allowed_origins" in json.loads(body)["reason"] and not server.asked
    server.send("POST", "/pay", b"x", Origin="http://game.example")
    server.reply()
    assert server.answer()[1]["access-control-allow-origin"] == "http://game.example"
    allowed = Server(ClusterConfig(gateway=GatewayConfig(allowed_origins=("https://shop.example",))))
    asks = {"Access_Control_Request_Method": "POST", "Access_Control_Request_Headers": "authorization"}
    allowed.send("OPTIONS", "/pay", Origin="https://shop.example", **asks)
    status, headers, _ = allowed.answer()
    assert (status, headers["access-control-allow-headers"]) == (204, "authorization")


def test_what_a_plugin_answers_cannot_harm_the_gateway() -> None:
    server = Server()
    for given, status in (({"status": 204, "body": "x"}, 204), ({"status": 304, "body": b"x"}, 304)):
        server.send("GET", "/odd")
        server.reply(http_response={"headers": {}, **given})
        assert server.answer()[::2] == (status, b"")
    server.send("GET", "/odd")
    server.reply(http_response={"status": 200, "headers": {"x": "a\r\nb: c"}, "body": "x"})
    assert not server.wire.is_open and b"b: c" not in server.wire.written


def test_without_a_worker_the_response_says_when_to_retry() -> None:
    server = Server()
    server.send("POST", "/pay", b"x")
    assert server.client.http is not None
    server.client.http.refuse(ClientError("unavailable", "partition group 0 has no worker now"))
    server.turn()
    status, headers, _ = server.answer()
    assert (status, headers["retry-after"]) == (503, "1")


# --- files ---


def test_files_are_compressed_and_sent_once(tmp_path: Path) -> None:
    server = Server(site(tmp_path))
    server.send("GET", "/game.js", Accept_Encoding="gzip, br")
    status, headers, body = server.answer()
    assert (status, headers["content-type"], headers["cache-control"]) == (
        200,
        "text/javascript; charset=utf-8",
        "no-cache",
    )
    assert len(body) < 1_000 and gzip.decompress(body) == (tmp_path / "game.js").read_bytes()
    server.send("GET", "/game.js", Accept_Encoding="gzip", If_None_Match=headers["etag"])
    assert server.answer()[::2] == (304, b"")
    (tmp_path / "game.js").write_text("let gems = 1;")
    server.send("GET", "/game.js", If_None_Match=headers["etag"])
    assert server.answer()[::2] == (200, b"let gems = 1;")
    server.send("HEAD", "/game.js")
    status, headers, body = server.answer()
    assert (status, headers["content-length"], body) == (200, "13", b"")
    server.send("GET", "/../secret")
    server.wait(lambda: server.asked)
    assert [call.target for _, call in server.asked] == ["/../secret"]


def test_range_requests_get_partial_content(tmp_path: Path) -> None:
    server = Server(site(tmp_path))
    song = (tmp_path / "song.ogg").read_bytes()
    for wanted, status, part in (
        ("bytes=0-1", 206, song[:2]),
        ("bytes=1000-", 206, song[1000:]),
        ("bytes=-3", 206, song[-3:]),
        (f"bytes={len(song)}-", 416, b""),
        ("bytes=0-1,5-6", 200, song),
    ):
        server.send("GET", "/song.ogg", Range=wanted, Accept_Encoding="gzip")
        assert server.answer()[::2] == (status, part), wanted


def test_deep_links_get_the_fallback_page_unless_a_plugin_answers(tmp_path: Path) -> None:
    config = site(tmp_path)
    server = Server(replace(config, gateway=replace(config.gateway, fallback_page="index.html")))
    no_route = {"status": 1, "error": "unknown_method"}
    for method, target, reply, status, start in (
        ("GET", "/room/K7", no_route, 200, b"<h1>Gems</h1>"),
        ("GET", "/scores", {"result": "ann"}, 200, b"ann"),
        ("GET", "/players/refusal", {"result": "a player"}, 200, b"a player"),
        ("GET", "/game/refusal", no_route, 200, b'{"refused": ""}'),
        ("GET", "/missing.js", no_route, 404, b"{"),
        ("POST", "/room/K7", no_route, 404, b"{"),
    ):
        server.send(method, target)
        server.wait(lambda: server.asked)
        server.asked.clear()
        server.reply(**reply)
        answer = server.answer()
        assert (answer[0], answer[2][: len(start)]) == (status, start), target


@pytest.mark.parametrize("fallback_page", ["", "index.html"])
def test_a_missing_file_gets_the_configured_headers(tmp_path: Path, fallback_page: str) -> None:
    config, rules = site(tmp_path), ("Access-Control-Allow-Origin: *", "Cache-Control: max-age=60")
    gateway = replace(config.gateway, fallback_page=fallback_page, file_headers=rules)
    server = Server(replace(config, gateway=gateway))
    server.send("GET", "/missing.js")
    server.wait(lambda: server.asked)
    server.reply(status=1, error="unknown_method")
    status, headers, _ = server.answer()
    assert (status, headers["access-control-allow-origin"]) == (404, "*")
    assert headers.get("cache-control") != "max-age=60"


def test_pages_know_the_gateways_and_may_connect(tmp_path: Path) -> None:
    config = site(tmp_path)
    server = Server(
        replace(config, gateway=replace(config.gateway, allowed_origins=("https://other.example",)))
    )
    server.send("GET", "/")
    assert b'<script src="/.connserver/gateways.js">' in server.answer()[2]
    server.send("GET", "/.connserver/gateways.js")
    assert b'[["", 9000], ["", 9001]]' in server.answer()[2]
    server.send("GET", "/.connserver/gateways.js", X_Forwarded_For="10.1.1.1")
    assert b"= [].map" in server.answer()[2]
    for origin, status in (("http://game.example:9000", 204), ("http://game.example:8080", 403)):
        server.send("POST", "/pay", b"x", Origin=origin)
        if status == 204:
            server.reply()
        assert server.answer()[0] == status, origin
