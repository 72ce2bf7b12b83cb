"""A real gateway process with tokens, TLS and proxies."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
from joserfc import jwt
from joserfc.jwk import OctKey
from websockets.sync.client import connect

from tests.support.certificates import REQUEST_CERTIFICATE, threaded_client_context
from tests.support.gateway_process import (
    WAIT_TIMEOUT_S,
    Client,
    running,
    until,
)
from tests.support.identity_provider import IdentityProvider

pytestmark = pytest.mark.integration


# --- login providers and TLS --------------------------------------------------------------------------------


def test_tokens_are_verified_and_not_sent_to_workers(tmp_path: Path) -> None:
    secret = os.urandom(32).hex().encode()
    (tmp_path / "secret").write_bytes(secret)
    (tmp_path / "secret").chmod(0o600)
    more = f'[auth]\nprovider = "hmac"\nsecret_file = "{tmp_path / "secret"}"\n'
    with running(tmp_path, groups=1, more=more) as (cluster, gateway), Client(gateway.port) as client:
        assert client.ask(msg="echo", id=1)["error"] == "unauthorized"
        assert client.ask(msg="login", user="ann", id=2)["error"] == "unauthorized"
        claims = {"sub": "ann", "exp": int(time.time()) + 60, "roles": ["gm"]}
        token = jwt.encode({"alg": "HS256"}, claims, OctKey.import_key(secret))
        assert client.ask(msg="login", token=token, id=3)["status"] == 0
        assert client.ask(msg="echo", id=4)["status"] == 0
        (login,) = cluster.states[0].logins
        assert (login["user"], login["roles"]) == ("ann", ["gm"])
        assert token not in repr(cluster.states[0]) and token not in gateway.log.read_text()


def test_tokens_are_verified_while_the_identity_provider_rotates_keys_and_hangs(tmp_path: Path) -> None:
    with IdentityProvider() as provider, contextlib.ExitStack() as stack:
        more = f'[auth]\nprovider = "jwt"\njwks = "{provider.address}"\njwt_audience = "*"\n'
        _, gateway = stack.enter_context(running(tmp_path, groups=1, more=more))
        long = json.dumps({"msg": "login", "token": provider.token(sub="u" * 255)})
        claims = "c" * ((16_384 - len(long)) * 3 // 4 - 16)
        long = json.dumps({"msg": "login", "token": provider.token(sub="u" * 255, claims=claims)})
        assert 16_300 < len(long) <= 16_384
        tcp = stack.enter_context(Client(gateway.port))
        tcp.write(long.encode() + b"\n")
        assert tcp.receive()["status"] == 0
        web = stack.enter_context(connect(f"ws://127.0.0.1:{gateway.port}/"))
        web.send(long)
        assert json.loads(web.recv(WAIT_TIMEOUT_S))["status"] == 0

        provider.rotate()
        provider.hangs.set()
        waiting, other = (stack.enter_context(Client(gateway.port)) for _ in range(2))
        waiting.send({"msg": "login", "token": provider.token()})
        until(lambda: provider.requests == 2, "a request for the new key")
        assert other.ask(msg="ping")["status"] == 0 and tcp.ask(msg="echo")["status"] == 0
        provider.go_on()
        assert waiting.receive()["status"] == 0


def test_sighup_makes_a_gateway_read_a_changed_secret(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text("a" * 32)
    file.chmod(0o600)
    more = f'[auth]\nprovider = "hmac"\nsecret_file = "{file}"\n'
    claims = {"sub": 4711, "exp": int(time.time()) + 60}
    old, new = (jwt.encode({"alg": "HS256"}, claims, OctKey.import_key(key * 32)) for key in "ab")
    with running(tmp_path, groups=1, more=more) as (_, gateway), Client(gateway.port) as client:
        assert "signature is invalid" in client.ask(msg="login", token=new)["reason"]
        file.write_text("b" * 32)
        gateway.process.send_signal(signal.SIGHUP)
        until(lambda: "auth.keys_changed" in gateway.log.read_text(), "a new key")
        assert "signature is invalid" in client.ask(msg="login", token=old)["reason"]
        assert client.ask(msg="login", token=new)["status"] == 0


def test_tls_and_plain_text_share_the_port(tmp_path: Path) -> None:
    program = shutil.which("openssl")
    if program is None:
        pytest.skip("openssl is not installed")
    certificate, key = tmp_path / "certificate.pem", tmp_path / "key.pem"
    subprocess.run(
        [program, *REQUEST_CERTIFICATE, "-keyout", str(key), "-out", str(certificate)],
        check=True,
        capture_output=True,
    )
    key.chmod(0o600)
    more = f'[gateway]\ntls_certificate_file = "{certificate}"\ntls_key_file = "{key}"\n'
    context = ssl.create_default_context(cafile=str(certificate))
    with (
        running(tmp_path, groups=1, more=more) as (_, gateway),
        Client(gateway.port) as plain,
    ):
        assert plain.ask(msg="echo", id=1)["status"] == 0
        with Client(gateway.port) as secure:
            secure.socket = context.wrap_socket(secure.socket, server_hostname="localhost")
            assert secure.ask(msg="login", user="ann", id=1)["status"] == 0
            big = "x" * 60_000
            for number in range(5):
                assert secure.ask(msg="echo", id=number, text=big)["text"] == big
            secure.send({"msg": "kick"})
            assert [secure.receive()["msg"], secure.receive()["msg"]] == ["kick", "goodbye"]
            assert secure.rest() == b""
        context = threaded_client_context(certificate)
        with connect(f"wss://localhost:{gateway.port}/", ssl=context, sock=_connected(gateway.port)) as web:
            web.send('{"msg":"echo","id":1}')
            assert web.recv(WAIT_TIMEOUT_S) == '{"msg":"echo","id":1,"status":0}'
        with Client(gateway.port) as broken:
            broken.write(b"\x16\x03\x01\x00\x05hello" + b"\0" * 100)
            broken.rest()
        with Client(gateway.port) as plain:
            assert plain.ask(msg="echo", id=1)["status"] == 0
        assert not re.search(r"Traceback|client\.failed", gateway.log.read_text())


def _connected(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), WAIT_TIMEOUT_S)


def test_limits_behind_a_proxy_use_the_clients_addresses(tmp_path: Path) -> None:
    more = "[gateway]\nproxy_protocol = true\n[limits]\nconnections_per_address = 2\n"
    with running(tmp_path, groups=1, more=more) as (_, gateway), contextlib.ExitStack() as stack:
        answers: list[dict[str, Any]] = []
        for host in ("192.0.2.1", "192.0.2.1", "192.0.2.2", "192.0.2.1"):
            client = stack.enter_context(Client(gateway.port))
            client.write(f"PROXY TCP4 {host} 192.0.2.9 1111 9000\r\n".encode())
            answers.append(client.ask(msg="ping"))
        assert [answer.get("error") for answer in answers] == [None, None, None, "overloaded"]


def test_the_gateway_serves_large_requests_half_closed_sockets_and_websockets(tmp_path: Path) -> None:
    with running(tmp_path, groups=1) as (cluster, gateway), contextlib.ExitStack() as stack:
        client = stack.enter_context(Client(gateway.port))
        client.ask(msg="login", user="ann")
        big = "x" * 60_000
        client.send(*[{"msg": "echo", "id": number, "text": big} for number in range(4)])
        assert [client.receive()["id"] for _ in range(4)] == [0, 1, 2, 3]
        client.socket.shutdown(socket.SHUT_WR)
        assert client.rest() == b""
        until(lambda: cluster.states[0].gone, "GONE")
        web = stack.enter_context(connect(f"ws://127.0.0.1:{gateway.port}/"))
        web.send('{"msg":"echo"}')
        assert web.recv(WAIT_TIMEOUT_S) == '{"msg":"echo","status":0}'
        assert gateway.stop() == 0
