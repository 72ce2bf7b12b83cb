"""Assigns the TCP ports on which other machines connect to a node's processes.

A node uses `gossip_port`, the next port, and one port for each partition group's worker. Every process
computes them from cluster.toml alone, and two nodes on one machine never get the same port. A group keeps its
ports when splits add more groups. An embedded PostgreSQL that several machines share needs one more port.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice
from typing import Final

from connserver.config.schema import ClusterConfig

GOSSIP_PORTS: Final = 2
MIN_PORT, MAX_PORT = 1_024, 65_535


def worker_ports(config: ClusterConfig, node: str, groups: int = 0) -> tuple[int, ...]:
    """Return the worker port of each partition group, indexed by group.

    `groups` is the number of groups including splits, by default the initial number. The initial groups'
    ports follow the gossip ports, and later groups come after them. Gateway ports are skipped, and so are the
    ports of nodes with a different `gossip_port`, which may share this machine; nodes with the same one
    cannot. If the ports run out, the last groups get none.
    """
    own = config.node(node).gossip_port
    starts = sorted({other.gossip_port for other in config.nodes})
    taken = {gateway.port for other in config.nodes for gateway in other.gateways}
    taken.update(start + offset for start in starts for offset in range(GOSSIP_PORTS))
    initial_groups = config.cluster.partition_groups
    ports: list[int] = []
    for count in (initial_groups, *[1] * (groups - initial_groups)):
        for start in starts:
            candidates = chain(range(start + GOSSIP_PORTS, MAX_PORT + 1), range(start - 1, MIN_PORT - 1, -1))
            assigned = [*islice((port for port in candidates if port not in taken), count)]
            taken.update(assigned)
            if start == own:
                ports += assigned
    return tuple(ports)


def database_port(config: ClusterConfig, node: str) -> int:
    """The port of a node's embedded PostgreSQL: below its machine's ports for gossip and invitations."""
    own = config.node(node)
    starts = sorted(other.gossip_port for other in config.nodes if other.host == own.host)
    taken = {gateway.port for other in config.nodes if other.host == own.host for gateway in other.gateways}
    free = (port for port in range(starts[0] - 2, 0, -1) if port not in taken)
    return next(islice(free, starts.index(own.gossip_port), None), 0)


def node_ports(config: ClusterConfig, node: str, groups: int = 0) -> list[int]:
    """All ports of a node for other machines, in ascending order. `groups`: see `worker_ports`."""
    start = config.node(node).gossip_port
    database = [database_port(config, node)] if config.shares_embedded else []
    return sorted([*database, *range(start, start + GOSSIP_PORTS), *worker_ports(config, node, groups)])


def ranges(ports: Iterable[int]) -> str:
    """Format ascending port numbers as ranges, such as `9400-9405, 9500`."""
    runs: list[list[int]] = []
    for port in ports:
        if runs and port == runs[-1][1] + 1:
            runs[-1][1] = port
        else:
            runs.append([port, port])
    return ", ".join(f"{first}-{last}" if last > first else f"{first}" for first, last in runs)
