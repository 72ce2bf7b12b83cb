"""The ports of groups that `cs-cluster group split` makes: what is printed, and that they are tried."""

from __future__ import annotations

import socket

import pytest

from connserver.admin.group_ports import describe_ports, next_ports, refuse_blocked_ports
from connserver.config import ClusterConfig, ClusterSection, NodeConfig
from connserver.errors import ClusterError
from tests.support.ports import free_port


def config(**starts: int) -> ClusterConfig:
    """One node on each of these ports, on addresses of their own."""
    nodes = [
        NodeConfig(name=name, host=f"127.0.0.{number}", gossip_port=start)
        for number, (name, start) in enumerate(starts.items(), 1)
    ]
    return ClusterConfig(cluster=ClusterSection(partition_groups=2), nodes=tuple(nodes))


def test_the_port_of_the_next_group_is_known_before() -> None:
    assert describe_ports(next_ports(config(n1=9400, n2=9400), 2)) == "9404 of each node"
    assert describe_ports(next_ports(config(n1=9400, n2=9500), 2)) == "9404 of n1, 9504 of n2"
    assert next_ports(config(n1=9400), 2) == {}, "one machine needs none"


def test_a_port_that_a_firewall_blocks_is_named() -> None:
    port = free_port()
    with socket.create_server(("127.0.0.2", port)):
        made = config(n1=port - 4, n2=port - 4)
        assert next_ports(made, 2)["n2"] == port
        refuse_blocked_ports(made, 2, ["n2"])
    with pytest.raises(ClusterError, match=rf"cannot connect to 127.0.0.2, TCP port {port}"):
        refuse_blocked_ports(made, 2, ["n2"])
