"""Chooses the addresses at which machines reach each other, by trying their ports in every direction."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final, TypeAlias

from connserver.admin.deploy.roles import Roles
from connserver.admin.deploy.scripts import script
from connserver.admin.deploy.ssh import Server
from connserver.admin.deploy.survey import Survey
from connserver.config import ranges
from connserver.errors import ClusterError

LISTEN_S_PER_MACHINE: Final = 20
"""Ends the listeners of a probe that was interrupted."""

Answers: TypeAlias = Mapping[tuple[str, int], float]
"""The round trip in milliseconds from one machine to each host and port that it has reached."""


@dataclass(frozen=True, slots=True)
class Network:
    """The address of each machine by destination, and the longest round trip between two."""

    hosts: dict[str, str]
    round_trip_ms: float = 0


def candidate_hosts(surveys: Mapping[str, Survey], roles: Roles) -> dict[str, list[str]]:
    """Return the possible addresses of each machine: private before public ones, and IPv4 before IPv6."""
    nodes = {name: each.cluster.node for name, each in surveys.items() if each.cluster.is_networked}
    nodes |= {each.destination: each.replaces for each in roles.newcomers if each.has_same_address}
    nodes |= dict.fromkeys(roles.moved)
    # An address that several machines have, such as Docker's, leads each of them to itself.
    owners = Counter(address for each in surveys.values() for address in each.addresses)
    hosts = {}
    for name, each in surveys.items():
        own = [address for address in each.addresses if owners[address] == 1]
        own.sort(key=lambda address: (ip_address(address).is_global, ":" in address))
        hosts[name] = [node.host] if (node := nodes.get(name)) else own
    return hosts


def probe_all(
    servers: Sequence[Server], candidates: Mapping[str, list[str]], ports: Sequence[int]
) -> dict[str, Answers]:
    """Have each machine listen on those of the ports that are free, and connect to all others."""
    seconds = str(LISTEN_S_PER_MACHINE * len(servers))
    with ExitStack() as listeners:
        for server in servers:
            targets = [f"{host}/{port}" for host in candidates[server.destination] for port in ports]
            output = server.read(script("listen.sh"), seconds, *targets)
            listeners.callback(_end_listener, server, output.decode().removeprefix("listener").strip())
        return {server.destination: _probe(server, candidates, ports) for server in servers}


def _end_listener(server: Server, pid: str) -> None:
    with suppress(ClusterError):
        server.read('kill "$1" 2>/dev/null', pid)


def _probe(server: Server, candidates: Mapping[str, list[str]], ports: Sequence[int]) -> Answers:
    hosts = [host for name, own in candidates.items() if name != server.destination for host in own]
    output = server.read(script("probe.sh"), *(f"{host}/{port}" for host in hosts for port in ports))
    rows = re.findall(r"reached (\S+)/(\d+) (\d+)", output.decode(errors="replace"))
    return {(host, int(port)): int(microseconds) / 1000 for host, port, microseconds in rows}


def choose_network(
    candidates: Mapping[str, list[str]], ports: Sequence[int], answers: Mapping[str, Answers]
) -> Network:
    """Take each machine's first address at which all others reach all ports. Raises ClusterError."""
    hosts = {}
    problems = list[str]()
    round_trips = [0.0]
    for name, own in candidates.items():
        others = {source: reached for source, reached in answers.items() if source != name}
        failures = {
            host: [
                f"{source} cannot reach {name} at {host} on {ranges(closed)}"
                for source, reached in others.items()
                if (closed := [port for port in ports if (host, port) not in reached])
            ]
            for host in own
        }
        if host := next((host for host in own if not failures[host]), ""):
            hosts[name] = host
            round_trips += (min(reached[host, port] for port in ports) for reached in others.values())
        else:
            problems += [lines[0] for lines in failures.values()] or [f"{name} has no address of its own"]
    if problems:
        summary = (
            f"the machines must reach each other on the TCP ports {ranges(ports)}. Allow that in your "
            "provider's firewall and in any on the machines, such as ufw. Nothing was changed"
        )
        raise ClusterError("\n  ".join([f"{summary}:", *problems]))
    return Network(hosts, max(round_trips))
