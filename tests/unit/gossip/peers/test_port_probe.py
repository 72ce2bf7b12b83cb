"""The test of a new group's ports, which precedes its split."""

from __future__ import annotations

import socket
import threading

from gossip.peers.port_probe import PortProbe, connection_problem
from tests.support.cluster import wait_for
from tests.support.ports import free_port


def test_a_port_that_cannot_be_reached_is_named() -> None:
    port = free_port()
    endpoint = f"tcp://127.0.0.1:{port}"
    with socket.create_server(("127.0.0.1", port)):
        assert connection_problem(endpoint) == ""
    assert connection_problem(endpoint).startswith(f"cannot connect to {endpoint} (")


def test_a_slow_connection_does_not_block_the_caller() -> None:
    may_answer, calls = threading.Event(), list[str]()

    def connect(endpoint: str) -> str:
        calls.append(endpoint)
        may_answer.wait()
        return "timed out"

    probe = PortProbe(connect)
    assert [probe.problem("tcp://n2:1") for _ in range(3)] == [None] * 3
    may_answer.set()
    assert wait_for("the result", lambda: probe.problem("tcp://n2:1")) == "timed out" and len(calls) == 1
