"""Logins are limited per address, on all connections and by HTTP, and the operator learns what to set."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from connserver.limits import NEW_USER_LIMIT, Limits
from connserver.runtime.clock import ClusterClock
from gateway.connection import client_address
from gateway.connection.forwarded import TrustedProxies
from gateway.connection.framer import ListenerSettings
from tests.support.gateway_connection import Passwords, Wire, connected
from tests.support.gateway_http import Server

SCHOOL, HOME = "203.0.113.7", "198.51.100.9"


class LimitedServer(Server):
    """A gateway that allows two logins a minute. Its HTTP connection comes from 10.0.0.1."""

    def __init__(self, **context: Any) -> None:
        super().__init__()
        self.now = 0.0
        self.gateway.context = replace(
            self.gateway.context,
            limits=Limits(logins_per_minute=2),
            clock=ClusterClock(float, lambda: self.now),
            **context,
        )
        self.gateway.assign_group = self.gateway.forward = lambda client, given: None

    def error_of(self, address: str, **message: Any) -> dict[str, Any]:
        """The gateway's own answer to a message on a new connection; empty if it went to a worker."""
        wire = Wire(address)
        client = connected(self.gateway, wire)
        client.data_received(json.dumps(message).encode() + b"\n")
        client.writer.flush()
        return dict(json.loads(wire.written or b"{}"))

    def guess(self, **headers: str) -> int:
        """The status of an HTTP call with a wrong token."""
        self.send("POST", "/call/game.dig", authorization="Bearer wrong", **headers)
        if self.asked:
            self.asked.clear()
            self.reply(status=1, error="unauthorized", reason="wrong token")
        return self.answer()[0]


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    lines: list[str] = []
    for log in (client_address._limit_log, client_address._local_proxy_log):
        monkeypatch.setattr(log, "warning", lambda event, advice: lines.append(f"{event} {advice}"))
    return lines


def test_failed_logins_count_on_every_connection_of_an_address(logged: list[str]) -> None:
    server = LimitedServer(authenticator=Passwords())
    assert server.error_of(SCHOOL, msg="login", token="wrong")["error"] == "unauthorized"
    assert server.error_of(SCHOOL, msg="login", token="ann's") == {}
    refusal = server.error_of(SCHOOL, msg="login", token="ann's")
    assert (refusal["error"], refusal["retry_after_ms"]) == ("rate_limited", 30_000)
    (line,) = logged
    assert "`logins_per_minute`" in line and "`trusted_proxies`" in line
    assert server.gateway.connection_problems.advice(0.0) == [], "a player cannot raise an alert like this"
    assert server.error_of(HOME, msg="login", token="ann's") == {}
    assert server.error_of(SCHOOL, msg="session.resume", resume="0000000000100000.secret") == {}
    server.now += 30
    assert server.error_of(SCHOOL, msg="login", token="ann's") == {}


@pytest.mark.parametrize(("address", "error"), [(SCHOOL, "rate_limited"), ("127.0.0.1", None), ("::1", None)])
def test_implicit_guests_count_except_on_loopback(address: str, error: str | None) -> None:
    server = LimitedServer()
    errors = [server.error_of(address, msg="game.dig").get("error") for _ in range(3)]
    assert errors == [None, None, error]


def test_only_wrong_credentials_of_http_requests_count() -> None:
    server = LimitedServer(authenticator=Passwords())
    for _ in range(5):
        server.send("POST", "/call/game.dig", authorization="Bearer ann's")
        assert server.asked.pop()[1].login["address"] == "10.0.0.1"
        server.reply()
        assert server.answer()[0] < 300
    assert [server.guess() for _ in range(3)] == [401, 401, 429]


def test_clients_of_a_trusted_proxy_count_separately_on_one_connection() -> None:
    server = LimitedServer(authenticator=Passwords())
    server.gateway.settings = ListenerSettings(limits=Limits(), trusted_proxies=TrustedProxies(["10.0.0.1"]))
    server.client = connected(server.gateway, server.wire)
    statuses = [server.guess(x_forwarded_for=address) for address in (SCHOOL, SCHOOL, HOME, SCHOOL)]
    assert statuses == [401, 401, 401, 429]


def test_a_proxy_that_is_not_trusted_becomes_an_alert_when_its_clients_are_refused() -> None:
    server = LimitedServer()
    server.send("POST", "/call/game.dig", authorization="Bearer new", x_forwarded_for=SCHOOL)
    assert server.gateway.connection_problems.advice(0.0) == []
    server.reply(status=1, error="rate_limited", reason="too many", code=NEW_USER_LIMIT)
    (alert,) = server.gateway.connection_problems.advice(0.0)
    assert "10.0.0.1" in alert and "`trusted_proxies`" in alert


def test_a_local_proxy_that_is_not_trusted_is_logged(logged: list[str]) -> None:
    server = LimitedServer()
    server.client = connected(server.gateway, Wire("127.0.0.1"))
    server.send("POST", "/pay", x_forwarded_for=SCHOOL)
    assert [line.split()[0] for line in logged] == ["proxy.not_trusted"]
