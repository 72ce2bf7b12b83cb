"""Reads the forwarding headers of HTTP proxies: the client's address, and the host that it requested.

A proxy appends its peer's address to `X-Forwarded-For` or `Forwarded` (RFC 7239). Earlier entries came with
the request, and are believed only if that peer is also a trusted proxy.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

from websockets.datastructures import Headers

from connserver.util.addresses import packed_address

HEADERS: Final = frozenset({b"forwarded", b"x-forwarded-for", b"x-real-ip"})
"""The headers with addresses."""


def clients(headers: Headers) -> list[list[str]]:
    """One list of addresses for each of HEADERS in the request. The nearest proxy's peer comes last."""
    listed = _values(headers, "X-Forwarded-For"), _parameters(headers, "for"), _values(headers, "X-Real-IP")
    return [nodes for nodes in listed if nodes]


def is_proxied(headers: Headers) -> bool:
    """Whether the request has forwarding headers. A page can set them only in plain HTTP requests."""
    return "X-Forwarded-Host" in headers or bool(clients(headers))


def hosts(headers: Headers) -> list[str]:
    """The hosts for which the request was sent to this gateway and to the proxies before it.

    They need no trust: they are compared with the origin of a page, and a page cannot set these headers.
    """
    own = [*headers.get_all("Host"), *_values(headers, "X-Forwarded-Host"), *_parameters(headers, "host")]
    return [host for host in own if host]


def unlisted(proxy: str) -> str:
    """Advice for the operator when clients share a limit because their proxy is not in `trusted_proxies`."""
    return (
        f"Too many clients share the address {proxy}, which forwards them. If it belongs to your proxy or "
        "load balancer, add it to `trusted_proxies` under [gateway] in cluster.toml, and run `cs-cluster "
        "apply`."
    )


def is_same(first: str, second: str) -> bool:
    """Whether two strings denote the same IP address, allowing for IPv4-mapped IPv6 addresses."""
    if first == second:
        return True
    return packed_address(first) is not None and _ip(first) == _ip(second)


class TrustedProxies:
    """The setting `trusted_proxies`: addresses and networks of proxies that name the client truthfully."""

    def __init__(self, networks: Iterable[str]) -> None:
        self._networks = [ip_network(network, strict=False) for network in networks]

    def __bool__(self) -> bool:
        return bool(self._networks)

    def __contains__(self, address: str) -> bool:
        if not self._networks or packed_address(address) is None:
            return False
        ip = _ip(address)
        return any(ip in network for network in self._networks)

    def client(self, peer: str, headers: Iterable[Sequence[str]]) -> str:
        """The client of a request from `peer`: the last address that is not a trusted proxy. `headers`: from
        `clients`.

        A proxy sets one header and may pass on others as the client has written them. So if the headers name
        different clients, none of them counts.
        """
        candidates = {self._nearest(peer, nodes) for nodes in headers}
        untrusted = {address for address in candidates if address not in self}
        if untrusted:  # a header that names only proxies does not contradict one that names a client
            candidates = untrusted
        if len(candidates) != 1:
            return peer
        return candidates.pop()

    def _nearest(self, peer: str, nodes: Sequence[str]) -> str:
        """Follow one header's addresses back from `peer`, as long as a trusted proxy has added each."""
        for node in reversed(nodes):
            address = address_of(node)
            if peer not in self or not address:
                break
            peer = address
        return peer


def _values(headers: Headers, name: str) -> list[str]:
    return [value.strip() for line in headers.get_all(name) for value in line.split(",")]


def _parameters(headers: Headers, name: str) -> list[str]:
    """A parameter of each element of `Forwarded`, "" where it is missing.

    Quotes are removed first: none of these values needs them, and a client could leave one open.
    """
    values = []
    for element in _values(headers, "Forwarded"):
        pairs = (pair.partition("=") for pair in element.replace('"', "").split(";"))
        values.append(next((value.strip() for key, _, value in pairs if key.strip().lower() == name), ""))
    return values


def address_of(node: str) -> str:
    """The address in `192.0.2.1:80`, `[2001:db8::1]:80` or without a port; "" if there is none."""
    if node.startswith("["):
        node = node[1:].partition("]")[0]
    elif node.count(":") == 1:
        node = node.partition(":")[0]
    return node if packed_address(node) else ""


def _ip(address: str) -> IPv4Address | IPv6Address | None:
    """Parse an address, converting an IPv4-mapped one to IPv4; None if it is invalid."""
    try:
        ip = ip_address(address)
    except ValueError:
        return None
    if isinstance(ip, IPv6Address) and ip.ipv4_mapped is not None:
        return ip.ipv4_mapped
    return ip
