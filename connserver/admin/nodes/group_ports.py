"""The TCP ports of a partition group that a split will create. Firewalls must allow them beforehand."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from connserver.admin.status import live_nodes
from connserver.cluster.admin_api.status import Status
from connserver.config import ClusterConfig
from connserver.errors import ClusterError
from connserver.util.resolver import RESOLVER
lazy from connserver.config import is_one_machine, ranges, worker_ports

CONNECT_TIMEOUT_S: Final = 5.0


def next_ports(config: ClusterConfig, group: int) -> dict[str, int]:
    """Return the port of this group's worker on each node that has a port left; none on a single machine."""
    if is_one_machine(config.nodes):
        return {}
    ports = {node.name: worker_ports(config, node.name, group + 1) for node in config.nodes}
    return {name: node_ports[group] for name, node_ports in ports.items() if len(node_ports) > group}


def check_ports(config: ClusterConfig, status: Status, groups: range) -> dict[str, list[int]]:
    """Return each node's ports for these new groups. Raises ClusterError if one is taken or blocked."""
    if not groups or is_one_machine(config.nodes):
        return {}
    ports = {}
    for node in config.nodes:
        ports[node.name] = [*worker_ports(config, node.name, groups.stop)[groups.start :]]
        if len(ports[node.name]) < len(groups):
            raise ClusterError(f"{node.name} has no TCP ports for {groups.stop} groups; name fewer groups")
        if node.name in live_nodes(status):
            _refuse_unusable(node.name, node.host, ports[node.name])
    return ports


def _refuse_unusable(node: str, host: str, ports: list[int]) -> None:
    for port in ports:
        try:
            RESOLVER.connect(host, port, CONNECT_TIMEOUT_S).close()
        except ConnectionRefusedError:
            continue  # the packet has arrived, and nothing listens yet
        except OSError as error:
            raise ClusterError(
                f"nothing was split: TCP port {port} of {node} cannot be reached ({error}); allow "
                f"{ranges(ports)} between the nodes in the firewall"
            ) from None
        raise ClusterError(
            f"nothing was split: a new worker needs TCP port {port} of {node}; stop the program that uses it"
        )


def describe_ports(ports: Mapping[str, int]) -> str:
    """Format ports for a message, such as `9406 of each node`."""
    if len(numbers := {*ports.values()}) == 1:
        return f"{numbers.pop()} of each node"
    return ", ".join(f"{port} of {name}" for name, port in ports.items())
