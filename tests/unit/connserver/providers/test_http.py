"""`HttpService` against a local server that misbehaves."""

from __future__ import annotations

import gzip
import logging
import ssl
import tracemalloc
from collections.abc import Iterator
from importlib import import_module
from itertools import chain, repeat
from pathlib import Path
from time import sleep
from types import SimpleNamespace
from typing import Any

import pytest

from connserver.parts import ProviderUnavailable
from connserver.providers import http
from connserver.providers.http import HttpService
from tests.support.certificates import issue
from tests.support.ports import free_port
from tests.support.providers.server import Fault, ProviderServer, Reply

OK = b"HTTP/1.1 200 OK\r\n"


@pytest.fixture
def server() -> Iterator[ProviderServer]:
    with ProviderServer() as server:
        yield server


def outage(service: HttpService, url: str, **options: Any) -> ProviderUnavailable:
    with pytest.raises(ProviderUnavailable) as caught:
        service.json(service.request("GET", f"{url}/?key=hunter2", **options))
    assert "hunter2" not in repr(caught.value)
    assert caught.value.__context__ is caught.value.__cause__ is None
    return caught.value


@pytest.mark.parametrize("status", [200, 302, 404])
def test_returns_replies_without_following_redirects(server: ProviderServer, status: int) -> None:
    body = {"text": "é" * 50_000}
    server.fail_next(Fault(Reply(body, status, {"Location": server.url})))
    response = HttpService("Shop").request("POST", server.url, data={"name": "é&"})
    assert (response.status_code, response.json()) == (status, body)
    assert [request.form for request in server.requests] == [{"name": "é&"}]


@pytest.mark.parametrize(
    ("reply", "problem"),
    [
        (408, "status 408"),
        (503, "status 503"),
        ("drop", "cannot be reached"),
        ([b"hunter2\r\n"], "cannot be reached"),
        (Reply({}, headers={"Content-Length": "9"}), "cannot be reached"),
        (Reply({}, headers={"Content-Encoding": "gzip"}), "cannot be reached"),
        (Reply(b"<p>hunter2"), "invalid reply"),
        (Reply(b"[" * 200_000), "invalid reply"),
        (Reply([]), "invalid reply"),
    ],
)
def test_a_broken_reply_is_an_outage(server: ProviderServer, reply: Any, problem: str) -> None:
    service = HttpService("Shop")
    server.fail_next(Fault(reply))
    assert problem in outage(service, server.url).reason
    assert service.request("GET", server.url).ok


def test_a_request_that_cannot_be_sent_is_not_quoted(server: ProviderServer) -> None:
    outage(HttpService("Shop"), f"http://127.0.0.1:{free_port()}")
    for key in ("hunter2\n", "hunter2€"):
        outage(HttpService("Shop"), server.url, headers={"Key": key})


def test_silence_times_out(server: ProviderServer) -> None:
    server.fail_next(Fault("hang"))
    assert "Timeout" in outage(HttpService("Shop", 0.03), server.url).reason


@pytest.mark.parametrize("start", [OK + b"Header:", OK + b"\r\n"])
def test_a_trickling_reply_times_out(server: ProviderServer, start: bytes) -> None:
    def trickle() -> Iterator[bytes]:
        yield start
        for _ in range(2_000):
            sleep(0.002)
            yield b" "
        yield b"\r\n\r\n{}"

    server.fail_next(Fault(trickle()))
    assert "cannot be reached" in outage(HttpService("Shop", 0.1), server.url).reason


@pytest.mark.parametrize("kind", ["plain", "redirect", "compressed"])
def test_a_huge_reply_is_not_kept(server: ProviderServer, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    monkeypatch.setattr(http, "MAX_REPLY_BYTES", 100_000)
    megabyte = b" " * 2**20
    start, chunk = {
        "plain": (OK, megabyte),
        "redirect": (b"HTTP/1.1 302 Found\r\nLocation: /\r\n", megabyte),
        "compressed": (OK + b"Content-Encoding: gzip\r\n", gzip.compress(megabyte)),
    }[kind]
    server.fail_next(Fault(chain([start + b"\r\n"], repeat(chunk, 50))))
    import_module("connserver.runtime.http_client.pool")
    tracemalloc.start()
    try:
        assert "more than 100,000 bytes" in outage(HttpService("Shop"), server.url).reason
        assert tracemalloc.get_traced_memory()[1] < 10 * 2**20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("header", "wait_s"), [("30", 30), ("1e9", 3600), ("nan", 5), ("soon", 5)])
def test_sends_nothing_while_rate_limited(
    server: ProviderServer, monkeypatch: pytest.MonkeyPatch, header: str, wait_s: int
) -> None:
    now = 100.0
    monkeypatch.setattr(http, "time", SimpleNamespace(monotonic=lambda: now))
    service = HttpService("Shop")
    server.fail_next(Fault(Reply(status=429, headers={"Retry-After": header})))
    assert outage(service, server.url).retry_after_ms == 1000 * wait_s
    now += wait_s - 1
    assert outage(service, server.url).retry_after_ms == 1000
    assert len(server.requests) == 1
    now += 1
    assert service.request("GET", server.url).ok


def test_urls_are_not_logged(server: ProviderServer, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    server.fail_next(Fault([OK + b"an invalid header\r\n\r\n{}"]))
    outage(HttpService("Shop"), server.url)
    HttpService("Shop").request("GET", server.url, params={"ticket": "hunter2"})
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("variable", ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"])
def test_verifies_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    service, server, bundle = HttpService("Shop"), ProviderServer(), tmp_path / "bundle"
    certificate = server.use_tls(tmp_path)
    monkeypatch.delenv("REQUESTS_CA_BUNDLE", raising=False)
    with server:
        assert "certificate verify failed" in outage(service, server.url).reason
        monkeypatch.setenv(variable, str(bundle))
        assert "CA bundle is missing" in outage(service, server.url).reason
        bundle.write_bytes(certificate.read_bytes())
        for _ in range(3):
            assert HttpService("Shop").request("GET", server.url).ok  # as after a reload of the plugin
        assert len(server.connections) == 1
        assert "mismatch" in outage(service, server.url.replace("localhost", "127.0.0.1")).reason
        bundle.write_text(ssl.DER_cert_to_PEM_cert(issue(tmp_path, "another")))
        assert "certificate verify failed" in outage(service, server.url).reason
        assert service.request("GET", server.url, verify=str(certificate)).ok


def test_a_limit_for_one_user_pauses_nobody(server: ProviderServer) -> None:
    service = HttpService("Shop")
    for scope in ("user", "global", "user"):
        server.fail_next(Fault(Reply(status=429, headers={"Scope": scope, "Retry-After": "3600"})))
        outage(service, server.url, is_per_user=lambda response: response.headers["scope"] == "user")
    assert len(server.requests) == 2


def test_encodes_options(server: ProviderServer) -> None:
    options: dict[str, Any] = {"params": {"b": "+ &é", "c": None}, "json": {}, "auth": ("ann", "pw")}
    HttpService("Shop").request("POST", f"{server.url}/x%3Ay%2F:z?a=1", **options)
    (request,) = server.requests
    assert (request.path, request.query, request.body) == ("/x%3Ay%2F:z", {"a": "1", "b": "+ &é"}, b"{}")
    assert request.headers["Content-Type"] == "application/json"
    assert request.headers["Authorization"] == "Basic YW5uOnB3"
