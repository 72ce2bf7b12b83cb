"""Proxies and load balancers as they really connect, with the settings that docs/proxies.md gives."""

from __future__ import annotations

import re
import tomllib
from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs

from connserver.limits import Limits
from gateway.admission import ConnectionCounts
from gateway.connection.forwarded import TrustedProxies
from gateway.connection.framer import ListenerSettings
from gateway.connection_problems import ConnectionProblems
from tests.support.docs import DOCS
from tests.support.gateway_connection import (
    PING,
    REQUEST_FRAME,
    UPGRADE,
    Clock,
    Wire,
    connected,
    fake_gateway,
)

PAGE = (DOCS / "proxies.md").read_text() + (DOCS / "reference/proxies.md").read_text()
LIMITS = Limits(connections_per_address=1)


def documented(balancer: str) -> dict[str, Any]:
    """The settings for `[gateway]` in the row of a balancer, or in the section of a proxy."""
    section = re.search(rf"^## {balancer}\n(.*?)^## ", PAGE, flags=re.MULTILINE | re.DOTALL)
    if section is None:
        (row,) = re.findall(rf"^\| [^|]*{balancer}[^|]* \| ([^|]*) \|", PAGE, flags=re.MULTILINE)
        return tomllib.loads("\n".join(re.findall(r"`(\w+ = [^`]+)`", row)))
    text = re.search(r"^```toml\n(.*?)^```", section[1], flags=re.MULTILINE | re.DOTALL)
    assert text is not None, "the section has no settings"
    return dict(tomllib.loads(text[1])["gateway"])


def gateway_behind(balancer: str) -> Any:
    gateway = fake_gateway(Clock())
    settings = documented(balancer)
    gateway.settings = ListenerSettings(
        limits=LIMITS,
        proxy_protocol=settings.get("proxy_protocol", False),
        trusted_proxies=TrustedProxies(settings.get("trusted_proxies", ())),
        allowed_origins=tuple(settings.get("allowed_origins", ())),
    )
    gateway.context = replace(gateway.context, limits=LIMITS)
    gateway.connection_counts = ConnectionCounts(LIMITS)
    gateway.connection_problems = ConnectionProblems()
    return gateway


def answer(gateway: Any, peer: str, said: bytes) -> bytes:
    """The reply to a new connection from this address."""
    wire = Wire(peer)
    client = connected(gateway, wire)
    client.data_received(said)
    client.writer.flush()
    return wire.written


def request(*headers: str) -> bytes:
    """A WebSocket request as a page's browser sends it, with what the proxy adds, and a message."""
    given = b"".join(f"{header}\r\n".encode() for header in headers)
    origin = b"Origin: https://play.example.com\r\n"
    host = b"" if any(header.startswith("Host:") for header in headers) else b"Host: play.example.com\r\n"
    return UPGRADE.replace(b"Host: a\r\n", host + origin + given) + REQUEST_FRAME.replace(
        b'{"msg":"a"}', b'{"msg":"ping"}'
    ).replace(b"\x8b", b"\x8e")


def version_2(client: str, *, more: bytes = b"") -> bytes:
    """A PROXY header of version 2 for TCP over IPv4, with extensions."""
    addresses = bytes(map(int, client.split("."))) + bytes([10, 0, 0, 11]) + b"\x9c\x40\x23\x28"
    body = addresses + more
    return b"\r\n\r\n\0\r\nQUIT\n\x21\x11" + len(body).to_bytes(2, "big") + body


CRC, ENDPOINT = b"\x03\0\x04\xe8\xd6\x89\x2d", b"\xea\0\x17\x01vpce-08d2bf15fac5001c9"
"""Extensions that a Network Load Balancer sends."""

SENT: dict[str, tuple[str, Any]] = {
    # what connects, and from where, for a client; None: from the client's own address
    "nginx": ("10.0.0.5", lambda ip: request("Host: gateways", f"X-Forwarded-For: {ip}")),
    "HAProxy": ("10.0.0.5", lambda ip: version_2(ip) + PING),
    "Caddy": (
        "10.0.0.5",
        lambda ip: request(
            f"X-Forwarded-For: {ip}", "X-Forwarded-Host: play.example.com", "X-Forwarded-Proto: https"
        ),
    ),
    "AWS Application Load Balancer": (
        "10.0.3.4",
        lambda ip: request(
            f"X-Forwarded-For: 192.168.1.7, {ip}",  # the first is from a proxy of the player's company
            "X-Forwarded-Proto: https",
            "X-Forwarded-Port: 443",
            "X-Amzn-Trace-Id: Root=1-67891233-abcdef012345678912345678",
        ),
    ),
    "AWS Network Load Balancer": ("10.0.3.4", lambda ip: version_2(ip, more=CRC + ENDPOINT) + PING),
    "AWS Network Load Balancer, client IP preserved": ("", lambda ip: version_2(ip, more=CRC) + PING),
    "AWS Network Load Balancer, client IP preserved, IPv6 socket": (
        "::ffff:",
        lambda ip: version_2(ip, more=CRC) + PING,
    ),
    "Google Application Load Balancer": (
        "35.191.8.9",
        lambda ip: request(
            f"X-Forwarded-For: {ip},203.0.113.80",
            "X-Forwarded-Proto: https",
            "Via: 1.1 google",
            "X-Cloud-Trace-Context: 105445aa7843bc8bf206b12000100000/1;o=1",
        ),
    ),
    "Google proxy Network Load Balancer": (
        "130.211.1.2",
        lambda ip: f"PROXY TCP4 {ip} 203.0.113.80 40000 443\r\n".encode() + PING,
    ),
    "Azure Application Gateway": (
        "10.0.3.4",
        lambda ip: request(
            f"X-Forwarded-For: {ip}:40000",
            "X-Forwarded-Proto: https",
            "X-Forwarded-Port: 443",
            "X-Original-Host: play.example.com",
        ),
    ),
    "Azure Load Balancer": ("", lambda ip: PING),
    "ingress-nginx": (
        "10.0.3.4",
        lambda ip: request(
            f"X-Real-IP: {ip}",
            f"X-Forwarded-For: {ip}",
            "X-Forwarded-Host: play.example.com",
            "X-Forwarded-Port: 443",
            "X-Forwarded-Proto: https",
            "X-Forwarded-Scheme: https",
            "X-Scheme: https",
        ),
    ),
}


@pytest.mark.parametrize("balancer", SENT)
def test_documented_settings_count_players_by_their_own_addresses(balancer: str) -> None:
    gateway = gateway_behind(balancer.partition(",")[0])
    peer, said = SENT[balancer]

    def play(ip: str) -> bytes:
        return answer(gateway, peer if peer and not peer.endswith(":") else peer + ip, said(ip))

    for ip in ("198.51.100.1", "198.51.100.2"):
        assert b'"status":0' in play(ip), gateway.connection_problems.advice(0.0)
    assert gateway.connection_problems.advice(0.0) == []
    assert b"overloaded" in play("198.51.100.1")


@pytest.mark.parametrize("balancer", ["AWS Network Load Balancer", "Google proxy Network Load Balancer"])
def test_health_checks_need_no_proxy_header(balancer: str) -> None:
    gateway, peer = gateway_behind(balancer), SENT[balancer][0]
    check = b"GET /healthz HTTP/1.1\r\nHost: 10.0.0.11\r\n\r\n"
    local = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"
    for said in (check, local + check):
        assert answer(gateway, peer, said).startswith(b"HTTP/1.1 200 OK")
    assert gateway.connection_problems.advice(0.0) == []
    assert answer(gateway, peer, request()).startswith(b"HTTP/1.1 400 ")
    assert "send-proxy-v2" in gateway.connection_problems.advice(0.0)[0]


def test_a_stranger_cannot_name_another_client_in_a_proxy_header() -> None:
    gateway = gateway_behind("AWS Network Load Balancer")
    assert b"only `trusted_proxies`" in answer(gateway, "198.51.100.1", version_2("198.51.100.2") + PING)
    (advice,) = gateway.connection_problems.advice(0.0)
    assert "not in `trusted_proxies`" in advice and "= true" not in advice
    assert b'"status":0' in answer(gateway, "198.51.100.3", PING), "a client beside the balancer"


@pytest.mark.parametrize(
    ("trusted", "unlisted"),
    [(["35.191.0.0/16"], "203.0.113.80"), (["203.0.113.80"], "35.191.8.9"), ([], "35.191.8.9")],
)
def test_an_alert_names_a_proxy_that_is_not_listed(trusted: list[str], unlisted: str) -> None:
    gateway = gateway_behind("Google Application Load Balancer")
    gateway.settings = structs.replace(gateway.settings, trusted_proxies=TrustedProxies(trusted))
    peer, said = SENT["Google Application Load Balancer"]
    assert b'"status":0' in answer(gateway, peer, said("198.51.100.1"))
    assert gateway.connection_problems.advice(0.0) == []
    assert b"overloaded" in answer(gateway, peer, said("198.51.100.2"))
    (advice,) = gateway.connection_problems.advice(0.0)
    assert f"the address {unlisted}," in advice
