"""Identifies this machine's nodes in cluster.toml by its network addresses."""

from __future__ import annotations

from connserver.config.checks import is_one_machine
from connserver.config.schema import ClusterConfig, NodeConfig
from connserver.errors import ConfigError, Fault
from connserver.util.addresses import is_loopback, packed_address
from connserver.util.resolver import RESOLVER, UNKNOWN_HOST, is_address


def node_of_this_machine(config: ClusterConfig) -> str | None:
    """Return the node that this machine runs, or None if it runs all of them.

    A node selected with `--node`, CS_NODE or local.toml takes precedence. Raises ConfigError if the addresses
    are ambiguous, or if other machines could not connect to the node.
    """
    if config.local.node is not None or is_one_machine(config.nodes):
        return config.local.node
    if len(config.nodes) == 1:
        return config.nodes[0].name  # others can be added on other machines
    own = _own_addresses()
    for node in config.nodes:
        if not is_address(node.host):
            RESOLVER.look_up(node.host)  # start all lookups concurrently
    resolved = {node.name: RESOLVER.find(node.host) for node in config.nodes}
    here = [
        name for name, addresses in resolved.items() if any(_is_own(address, own) for address in addresses)
    ]
    if len(here) == len(config.nodes):
        return None
    if len(here) == 1:
        node = config.node(here[0])
        if not is_loopback(node.host) and all(map(is_loopback, resolved[node.name])):
            raise _fault(
                config,
                f"the host of node {node.name}, {node.host}, is {resolved[node.name][0]} on this machine, to "
                "which other machines cannot connect; correct /etc/hosts, or write the IP address as `host`",
            )
        return node.name
    names = " and ".join(here)
    problem = (
        f"{names} are nodes of this machine" if here else "no node has an address of this machine as `host`"
    )
    if unknown := [node.host for node in config.nodes if not resolved[node.name]]:
        problem += f" ({' and '.join(unknown)} cannot be resolved: {UNKNOWN_HOST})"
    raise _fault(config, f"{problem}; choose the one that it runs with --node: {', '.join(resolved)}")


def has_moved(before: NodeConfig, now: NodeConfig) -> bool:
    """Whether a node's `host` has changed, and only the new one is an address of this machine."""
    if before.host == now.host:
        return False
    own = _own_addresses()
    was_here, is_here = (
        any(_is_own(address, own) for address in RESOLVER.find(node.host)) for node in (before, now)
    )
    return is_here and not was_here


def _own_addresses() -> set[bytes | None]:
    import psutil

    # A link-local address ends with %INTERFACE.
    addresses = [row.address.partition("%")[0] for rows in psutil.net_if_addrs().values() for row in rows]
    return {packed_address(address) for address in addresses} - {None}


def _is_own(address: str, own: set[bytes | None]) -> bool:
    return is_loopback(address) or packed_address(address) in own


def _fault(config: ClusterConfig, message: str) -> ConfigError:
    return ConfigError([Fault(config.file.name, 0, message)])
