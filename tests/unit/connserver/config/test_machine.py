"""Which node a machine runs, by its addresses."""

from __future__ import annotations

import socket
from types import SimpleNamespace
from typing import Any

import psutil
import pytest

from connserver.config import ClusterConfig, LocalConfig, NodeConfig, node_of_this_machine
from connserver.errors import ConfigError

NAMES = {"alpha": "127.0.1.1", "beta": "10.0.0.2", "gamma": "10.0.0.3", "one": "10.0.0.1"}


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """This machine has 10.0.0.1 and fd00::1."""

    def resolve(host: str, *_: object, **__: object) -> list[Any]:
        address = NAMES.get(host, host)
        if address[0].isalpha() and ":" not in address:
            raise socket.gaierror(-2, "Name or service not known")
        return [(0, 0, 0, "", (address, 0))]

    rows = [SimpleNamespace(address=each) for each in ("127.0.0.1", "10.0.0.1", "fd00::1%e0", "aa:bb:cc")]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"e0": rows})
    monkeypatch.setattr(socket, "getaddrinfo", resolve)


def config(*hosts: str, node: str | None = None) -> ClusterConfig:
    nodes = tuple(NodeConfig(name=f"n{number}", host=host) for number, host in enumerate(hosts, 1))
    return ClusterConfig(nodes=nodes, local=LocalConfig(node=node))


@pytest.mark.parametrize(
    ("hosts", "node"),
    [
        (("10.0.0.2", "10.0.0.1", "10.0.0.3"), "n2"),
        (("fd00::2", "fd00::3", "fd00:0::1"), "n3"),
        (("one", "beta", "gamma"), "n1"),
        (("one", "unknown", "gamma"), "n1"),
        (("127.0.0.1", "127.0.0.1", "127.0.0.1"), None),
        (("127.0.0.1", "127.0.0.2", "10.0.0.1"), None),
        (("10.0.0.9",), "n1"),
    ],
)
def test_the_local_node_is_identified_by_its_address(hosts: tuple[str, ...], node: str | None) -> None:
    assert node_of_this_machine(config(*hosts)) == node
    assert node_of_this_machine(config(*hosts, node="n1")) == "n1"


@pytest.mark.parametrize(
    ("hosts", "words"),
    [
        (("10.0.0.4", "10.0.0.2", "10.0.0.3"), "no node has an address of this machine.*--node: n1, n2, n3"),
        (("unknown", "10.0.0.2", "10.0.0.3"), r"\(unknown cannot be resolved: check /etc/hosts.*--node"),
        (("10.0.0.1", "127.0.0.1", "10.0.0.3"), "n1 and n2 are nodes of this machine.*--node"),
        (("alpha", "beta", "gamma"), "the host of node n1, alpha, is 127.0.1.1 on this machine"),
    ],
)
def test_an_unidentified_node_is_an_error_with_a_remedy(hosts: tuple[str, ...], words: str) -> None:
    with pytest.raises(ConfigError, match=words):
        node_of_this_machine(config(*hosts))
