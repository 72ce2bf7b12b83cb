"""A real gateway process with fake workers: disconnects, shutdown, and hostile or slow clients."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.support.fake_workers import FakeCluster
from tests.support.gateway_process import (
    WAIT_TIMEOUT_S,
    Client,
    GatewayProcess,
    group_of_user,
    running,
    until,
    write_cluster,
)

pytestmark = pytest.mark.integration

Running = tuple[FakeCluster, GatewayProcess]


@pytest.fixture(scope="module")
def cluster_and_gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    """One gateway for all tests that do not change the cluster."""
    with running(tmp_path_factory.mktemp("gateway")) as both:
        yield both


@pytest.fixture
def port(cluster_and_gateway: Running) -> int:
    return cluster_and_gateway[1].port


@pytest.fixture
def cluster(cluster_and_gateway: Running) -> FakeCluster:
    return cluster_and_gateway[0]


def test_the_first_message_has_the_same_size_limit_over_websocket_and_tcp(port: int) -> None:
    text = json.dumps({"msg": "ping", "text": "x" * 50_000})
    with connect(f"ws://127.0.0.1:{port}/", proxy=None) as web, Client(port) as client:
        web.send(text)
        client.write(text.encode() + b"\n")
        assert json.loads(web.recv(WAIT_TIMEOUT_S)) == client.receive()


def test_a_worker_can_close_a_connection_with_a_reason(port: int) -> None:
    with Client(port) as client:
        client.ask(msg="login", user="ann")
        client.send({"msg": "kick", "id": 1})
        assert client.receive()["id"] == 1
        assert client.receive() == {"msg": "goodbye", "code": 4003, "reason": "kicked"}
        assert client.rest() == b""
    with connect(f"ws://127.0.0.1:{port}/") as web:
        web.send('{"msg":"kick"}')
        web.recv(WAIT_TIMEOUT_S)
        with pytest.raises(ConnectionClosed):
            web.recv(WAIT_TIMEOUT_S)
        assert web.close_code == 4003 and web.close_reason == "kicked"


def test_the_worker_is_notified_when_a_client_disconnects(port: int, cluster: FakeCluster) -> None:
    state = cluster.states[group_of_user("leaver")]
    before = len(state.gone)
    with Client(port) as client:
        client.ask(msg="login", user="leaver")
    until(lambda: len(state.gone) > before, "GONE")
    with Client(port) as client:
        client.ask(msg="login", user="leaver")
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    until(lambda: len(state.gone) > before + 1, "GONE after a reset")


# --- hostile and slow clients -------------------------------------------------------------------------------


def test_many_empty_frames_do_not_delay_other_clients(tmp_path: Path) -> None:
    """All bytes have arrived before the gateway reads them; the times in its replies show the order in which
    it answered.
    """
    mask = b"\x80abcd"
    ask_time = b'{"msg":"time"}\n'
    masked = bytes(byte ^ b"abcd"[place % 4] for place, byte in enumerate(ask_time))
    asking = b"\x81" + bytes([0x80 | len(ask_time)]) + b"abcd" + masked
    with (
        running(tmp_path, more="[limits]\nlogin_ms = 60000\n") as (_, gateway),
        connect(f"ws://127.0.0.1:{gateway.port}/") as web,
        Client(gateway.port) as calm,
    ):
        calm.ask(msg="time")
        os.kill(gateway.process.pid, signal.SIGSTOP)
        try:
            web.socket.sendall(asking + (b"\x81" + mask + b"\x89" + mask) * 8_000 + asking)
            calm.write(ask_time * 500)
        finally:
            os.kill(gateway.process.pid, signal.SIGCONT)
        begun, ended = (json.loads(web.recv(WAIT_TIMEOUT_S))["time"] for _ in range(2))
        between = [at for at in (calm.receive()["time"] for _ in range(500)) if begun < at < ended]
        assert len(between) > 200, (begun, ended)


def test_a_message_over_the_limit_is_an_error_and_ends_the_connection(port: int) -> None:
    with Client(port) as client:
        client.ask(msg="login", user="ann")
        client.write(b'{"msg":"echo","text":"' + b"x" * 200_000)
        assert client.receive()["error"] == "too_large"
        assert client.rest() == b""


def test_a_flooding_client_is_throttled_without_affecting_others(tmp_path: Path) -> None:
    more = "[limits]\nmessages_per_s = 50\nburst = 1\n"
    with (
        running(tmp_path, groups=1, more=more) as (cluster, gateway),
        Client(gateway.port) as flood,
        Client(gateway.port) as calm,
    ):
        flood.ask(msg="login", user="flood")
        calm.ask(msg="login", user="calm")
        begin = time.monotonic()
        os.kill(gateway.process.pid, signal.SIGSTOP)
        try:
            flood.send(*[{"msg": "echo", "id": number} for number in range(120)])
            calm.send({"msg": "echo", "id": 1000})
        finally:
            os.kill(gateway.process.pid, signal.SIGCONT)
        assert calm.receive()["id"] == 1000
        assert [flood.receive()["id"] for _ in range(120)] == list(range(120))
        assert time.monotonic() - begin > 1.0
        asked = [call["id"] for call in cluster.states[0].calls]
        assert asked.index(1000) < asked.index(119)


def test_a_client_that_does_not_read_is_disconnected_and_others_are_served(tmp_path: Path) -> None:
    more = "[limits]\nunsent_bytes = 200000\nmessages_per_s = 10000\nbytes_per_s = 100000000\n"
    with (
        running(tmp_path, groups=1, more=more) as (cluster, gateway),
        Client(gateway.port) as deaf,
        Client(gateway.port) as loud,
    ):
        deaf.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.ask(msg="login", user="deaf")
        loud.ask(msg="login", user="loud")
        state = cluster.states[0]
        for number in range(2_000):
            loud.send({"msg": "shout", "text": "x" * 10_000, "id": number})
            assert loud.receive()["id"] == number
            assert loud.receive()["msg"] == "shouted"
            if state.gone:
                break
        assert len(state.gone) == 1
        assert len(deaf.rest()) > 10_000
        assert loud.ask(msg="echo", id=1)["id"] == 1


def test_volatile_values_of_a_slow_client_are_replaced_not_queued(tmp_path: Path) -> None:
    more = "[limits]\nunsent_bytes = 300000\nmessages_per_s = 10000\nbytes_per_s = 100000000\n"
    with (
        running(tmp_path, groups=1, more=more) as (_, gateway),
        Client(gateway.port) as slow,
        Client(gateway.port) as loud,
    ):
        slow.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        slow.ask(msg="login", user="slow")
        loud.ask(msg="login", user="loud")
        rounds = 500
        for number in range(rounds):
            change = {"from": "loud", "key": "pos", "value": [number, "x" * 5_000]}
            loud.send({"msg": "tick", "room": "a", "changes": [change]})
            assert [loud.receive()["msg"], loud.receive()["msg"]] == ["tick", "ticked"]
        loud.send({"msg": "shout", "text": "end"})
        ordered: list[str] = []
        seen: list[int] = []
        while not ordered or seen[-1] != rounds - 1:
            message = slow.receive()
            if message["msg"] == "ticked":
                seen.append(message["changes"][0]["value"][0])
            else:
                ordered.append(message["msg"])
        assert ordered == ["shouted"]
        assert seen == sorted(seen) and len(seen) < rounds
        assert slow.ask(msg="echo", id=1)["status"] == 0


def test_the_connection_limit_per_address_is_enforced_with_a_reason(tmp_path: Path) -> None:
    with (
        running(tmp_path, more="[limits]\nconnections_per_address = 3\n") as (_, gateway),
        contextlib.ExitStack() as stack,
    ):
        for number in range(3):
            client = stack.enter_context(Client(gateway.port))
            assert client.ask(msg="ping", id=number)["status"] == 0
        late = stack.enter_context(Client(gateway.port))
        refused = late.ask(msg="ping")
        assert refused["error"] == "overloaded" and refused["retry_after_ms"] > 0
        assert late.rest() == b""
        late.close()
        client.close()
        until(lambda: _is_served(gateway.port), "room for another connection")


def _is_served(port: int) -> bool:
    with Client(port) as client:
        return bool(client.ask(msg="ping")["status"] == 0)


def test_logins_and_unfinished_messages_have_a_timeout(tmp_path: Path) -> None:
    with (
        running(tmp_path, more="[limits]\nlogin_ms = 500\nmessage_ms = 500\n") as (_, gateway),
        Client(gateway.port) as idle,
        Client(gateway.port) as silent,
        Client(gateway.port) as slow,
    ):
        idle.ask(msg="ping")
        slow.ask(msg="login", user="ann")
        slow.write(b'{"msg":"ec')
        assert idle.receive()["error"] == "timeout"
        assert slow.receive()["error"] == "timeout"
        assert [idle.rest(), slow.rest()] == [b"", b""]
        assert silent.rest() == b"", "a browser would take it for the response to its next request"


def test_keepalive_when_idle(tmp_path: Path) -> None:
    with (
        running(tmp_path, more="[gateway]\nkeepalive_ms = 1000\n") as (_, gateway),
        Client(gateway.port) as client,
        connect(f"ws://127.0.0.1:{gateway.port}/") as web,
    ):
        client.ask(msg="login", user="ann")
        web.send('{"msg":"echo"}')
        web.recv(WAIT_TIMEOUT_S)
        begin = time.monotonic()
        assert client.receive() == {"msg": "keepalive"}
        assert time.monotonic() - begin > 0.5
        assert web.recv(WAIT_TIMEOUT_S) == '{"msg":"keepalive"}'


# --- stopping -----------------------------------------------------------------------------------------------


def test_a_stopping_gateway_answers_open_requests_notifies_clients_and_frees_its_port(tmp_path: Path) -> None:
    with running(tmp_path, groups=1) as (cluster, gateway), contextlib.ExitStack() as stack:
        client = stack.enter_context(Client(gateway.port))
        web = stack.enter_context(connect(f"ws://127.0.0.1:{gateway.port}/"))
        client.ask(msg="login", user="ann")
        client.send({"msg": "hold", "id": 1})
        web.send('{"msg":"echo"}')
        web.recv(WAIT_TIMEOUT_S)
        until(lambda: cluster.states[0].held, "the request")
        gateway.process.send_signal(signal.SIGTERM)
        with pytest.raises(ConnectionClosed):
            web.recv(WAIT_TIMEOUT_S)
        assert web.close_code == 1012
        with pytest.raises(ConnectionRefusedError):
            Client(gateway.port)
        cluster.release(0)
        assert client.receive() == {"msg": "hold", "id": 1, "status": 0}
        assert client.receive()["code"] == 1012
        assert client.rest() == b""
        client.close()
        assert gateway.process.wait(WAIT_TIMEOUT_S) == 0
        assert len(cluster.states[0].gone) == 2


def test_shutdown_has_a_timeout(tmp_path: Path) -> None:
    with (
        running(tmp_path, groups=1, more="[gateway]\ndrain_ms = 500\n") as (cluster, gateway),
        Client(gateway.port) as client,
    ):
        client.ask(msg="login", user="ann")
        client.send({"msg": "sleep"})
        until(lambda: len(cluster.states[0].calls) == 1, "the request")
        begin = time.monotonic()
        assert gateway.stop() == 0
        assert time.monotonic() - begin > 0.4


def test_a_gateway_requests_a_route_update_that_it_missed(tmp_path: Path) -> None:
    """The first route proves that the subscription works, so the gateway has stopped polling for routes."""
    with running(tmp_path) as (cluster, gateway):
        for group, is_published in ((0, True), (1, False)):
            user = next(name for name in map(str, range(100)) if group_of_user(name) == group)
            cluster.fail_over(group, is_published=is_published)
            with Client(gateway.port) as client:
                assert client.ask(msg="login", user=user)["status"] == 0


def test_a_port_in_use_is_an_error(tmp_path: Path) -> None:
    config = write_cluster(tmp_path, groups=1)
    with socket.create_server(("127.0.0.1", config.nodes[0].gateways[0].port)):
        gateway = GatewayProcess(config, tmp_path / "gateway.log")
        try:
            assert gateway.process.wait(WAIT_TIMEOUT_S) == 1
            assert "gateway.cannot_listen" in gateway.log.read_text()
        finally:
            gateway.close()
