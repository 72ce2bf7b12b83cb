"""The HTTP client's kept connections. The providers' test_http.py covers misbehaving replies."""

from __future__ import annotations

import gc
import subprocess
import sys
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, ContextVar
from pathlib import Path
from threading import Barrier, Event

import pytest

from connserver.runtime.http_client import Request, Response, TimedOut, Unreachable, find_proxy, pool, send
from connserver.util.resolver import RESOLVER
from tests.support.fake_dns import FakeDns
from tests.support.providers.server import Fault, ProviderServer, Reply

CLOSE = Fault([])


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[ProviderServer]:
    monkeypatch.setattr(pool, "WRITE_IDLE_S", 60.0)  # for slow machines
    with ProviderServer() as server:
        yield server


def call(url: str, method: str = "GET", timeout_s: float = 30) -> Response:
    return send(Request(method, url, {}, timeout_s, 1000))


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_keeps_connections_but_no_cookies(server: ProviderServer, method: str) -> None:
    server.fail_next(Fault(Reply(headers={"Set-Cookie": "player=ann"})))
    for _ in range(2):
        call(f"http://localhost:{server.server_port}", method)
    assert len(server.connections) == 1
    assert "Cookie" not in server.requests[1].headers


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_replaces_a_connection_that_was_closed_while_idle(tmp_path: Path, method: str) -> None:
    server = ProviderServer()
    certificate = str(server.use_tls(tmp_path))
    with server:
        for _ in range(20):
            assert send(Request(method, server.url, {}, 30, 1000, roots=certificate)).ok
            server.close_connections()
    assert len(server.requests) == 20


def test_repeats_a_read_once(server: ProviderServer) -> None:
    call(server.url)
    server.fail_next(CLOSE)
    assert call(server.url).ok
    server.fault = lambda request: CLOSE
    with pytest.raises(Unreachable, match="closed"):
        call(server.url)
    assert len(server.requests) == 5


def test_never_repeats_a_write(server: ProviderServer) -> None:
    call(server.url, "POST")
    server.fail_next(CLOSE)
    with pytest.raises(Unreachable, match="closed"):
        call(server.url, "POST")
    assert len(server.requests) == 2


def test_a_write_avoids_old_connections(server: ProviderServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "WRITE_IDLE_S", 1e-9)
    for method in ("GET", "POST", "POST"):
        call(server.url, method)
    assert len(server.connections) == 3


def test_threads_do_not_wait_for_each_other(server: ProviderServer) -> None:
    paths = [f"/{number}" for number in range(110)]
    all_arrived = Barrier(len(paths), timeout=30)

    def echo(path: str) -> Iterator[bytes]:
        all_arrived.wait()
        yield f"HTTP/1.1 200 OK\r\n\r\n{path}".encode()

    server.fault = lambda request: Fault(echo(request.path))
    with ThreadPoolExecutor(len(paths)) as threads:
        assert list(threads.map(lambda path: call(server.url + path).text, paths)) == paths


def test_a_request_that_timed_out_is_not_sent_later(
    server: ProviderServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    dns, url = FakeDns(monkeypatch), f"http://shop.test:{server.server_port}"
    dns.addresses["shop.test"], dns.held["shop.test"] = ["127.0.0.1"], Event()
    shared_lookup = RESOLVER.look_up("shop.test")
    with pytest.raises(TimedOut):
        call(url, "POST", timeout_s=0.05)
    call(server.url)
    dns.held["shop.test"].set()
    assert shared_lookup.result()
    for _ in range(2):
        call(url)
    assert {request.method for request in server.requests} == {"GET"}


def test_a_connection_does_not_keep_its_callers_context(server: ProviderServer) -> None:
    context, plugin = Context(), Event()
    reference = weakref.ref(plugin)
    context.run(ContextVar("plugin").set, plugin)
    context.run(call, server.url)
    del context, plugin
    gc.collect()
    assert reference() is None


@pytest.mark.slow
def test_a_forked_child_has_its_own_connections_and_both_exit_quietly(tmp_path: Path) -> None:
    code = """
import gc, os, socket, sys, threading
from connserver.runtime.http_client import *
request = Request("GET", sys.argv[1], {}, 20, 1000, roots=sys.argv[2])
send(request)
if not os.fork():
    send(request)
    gc.collect()
    sys.exit()
assert os.wait()[1] == 0
send(request)
socket.getaddrinfo = lambda *arguments, **options: threading.Event().wait()
try:
    send(Request("GET", "http://silent.test", {}, 0.05, 1000))
except TimedOut:
    pass
"""
    server = ProviderServer()
    certificate = server.use_tls(tmp_path)
    with server:
        command = [sys.executable, "-Werror", "-Wignore:This process", "-c", code, server.url, certificate]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (0, "")
    assert (len(server.requests), len(server.connections)) == (3, 2)


def test_no_proxy_can_name_a_network(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "https://[::1]:3128")
    monkeypatch.setenv("no_proxy", "shop.test, 127.0.0.0/24")
    assert find_proxy("https://127.0.0.9", "https") is None
    assert find_proxy("https://127.0.1.9", "https") == "https://[::1]:3128"
