"""The settings of a node that is added to a cluster. Pure."""

from __future__ import annotations

from itertools import count

from connserver.config.ports import node_ports
from connserver.config.schema import ClusterConfig, Endpoint, NodeConfig
from connserver.util.addresses import is_loopback, is_wildcard


def new_node(config: ClusterConfig, name: str, host: str, port: int | None, groups: int) -> NodeConfig:
    """Return a node on `host` with gateways like the first node's. `groups` is the current number of groups.

    `port` is its `gossip_port`. The default is the standard port or, if the host has other nodes, the port
    after theirs.
    """
    first = config.nodes[0]
    neighbours = [node for node in config.nodes if node.host == host]
    taken = {port for node in neighbours for port in node_ports(config, node.name, groups)}
    taken |= {gateway.port for node in neighbours for gateway in node.gateways}
    gateways = []
    for gateway in first.gateways:
        # A gateway accepts plaintext, so one that is private on the first machine must be so on all.
        is_private = gateway.loopback and not is_loopback(host)
        keeps_address = is_private or is_wildcard(gateway.host)
        free_port = next(number for number in count(gateway.port) if number not in taken)
        gateways.append(Endpoint(gateway.host if keeps_address else host, free_port))
        taken.add(free_port)
    default_port = max(taken, default=0) + 1 if neighbours else NodeConfig(name=name).gossip_port
    return NodeConfig(
        name=name,
        host=host,
        gossip_port=port or default_port,
        gateways=tuple(gateways),
    )
