"""Checks before a start that the ports of this host are free, and says which program has the others."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from errno import EADDRINUSE
from typing import TYPE_CHECKING, Final

from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Endpoint

TAKEN: Final = "another program uses it"


def refuse_taken_endpoints(config: ClusterConfig, running: Iterable[ClusterConfig] = ()) -> None:
    """ClusterError if processes of this host cannot listen on their addresses; names all of them.

    `running`: the configurations of nodes that run. What these use is theirs.
    """
    from connserver.cli.host.neighbours import neighbours
    from connserver.config import Locations

    own = {(who, endpoint.port) for each in running for who, endpoint, _ in _endpoints(each)}
    wanted = [each for each in _endpoints(config) if (each[0], each[1].port) not in own]
    found = [(who, endpoint, key, why) for who, endpoint, key in wanted if (why := why_taken(endpoint))]
    if found:
        others = neighbours(Locations(config).cluster_dir.parent)
        faults, stops = [], []
        for who, endpoint, _, why in found:
            name, down = others.get(endpoint.port, ("", "")) if why == TAKEN else ("", "")
            faults.append(
                f"{who} cannot listen on {endpoint}: {f'the cluster {name!r} uses it' if name else why}"
            )
            stops.append(f"stop it with {down}" if name else "stop that program")
        keys = dict.fromkeys(f"`{key}`" for _, _, key, _ in found)
        advice = f"{', '.join(dict.fromkeys(stops))}, or change {' and '.join(keys)} in {config.file}"
        raise ClusterError("\n".join([*faults, advice]))


def _endpoints(config: ClusterConfig) -> list[tuple[str, Endpoint, str]]:
    """The addresses of this host's processes: which process, its address, and the setting that has it."""
    from connserver.config import Endpoint, is_one_machine, node_ports
    from connserver.config.groups import present_groups

    wanted: list[tuple[str, Endpoint, str]] = []
    for node in config.host_nodes:
        wanted += [(f"a gateway of node {node.name}", endpoint, "gateways") for endpoint in node.gateways]
        if not is_one_machine(config.nodes):
            ports = node_ports(config, node.name, present_groups(config))
            wanted += [(f"node {node.name}", Endpoint(node.host, port), "gossip_port") for port in ports]
    if config.metrics.listen:
        wanted.append(("the process for metrics", Endpoint.parse(config.metrics.listen), "[metrics] listen"))
    return wanted


def why_taken(endpoint: Endpoint) -> str:
    """Why no process can listen on this address now, or ""."""
    from connserver.util.resolver import RESOLVER

    try:
        address = RESOLVER.own_address(endpoint.host)
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((address, endpoint.port))
    except OSError as error:
        return TAKEN if error.errno == EADDRINUSE else error.strerror or str(error)
    return ""
