"""Tells a page that was served by a gateway which gateways it can connect to.

The serving gateway comes first, under the name that the browser used. The others are listed only if the page
was opened at a gateway's own port: behind a proxy, the proxy chooses the gateway. The port of `dev`
counts as their own, except under a host name, which may be a tunnel's or missing from `allowed_origins`.
"""

from __future__ import annotations

import json
from dataclasses import replace
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from websockets.datastructures import Headers

from connserver.config import ClusterConfig, Endpoint
from connserver.util.addresses import is_loopback, is_wildcard, packed_address
from gateway.connection import forwarded

KUBERNETES_DOMAIN: Final = ".svc.cluster.local"
"""Only pods can resolve these names."""
DEFAULT_PORTS: Final = (80, 443)
"""Browsers omit these ports from the `Host` header, from origins and from `location.host`."""
SCRIPT: Final = """\
{
  const scheme = location.protocol === "https:" ? "wss://" : "ws://";
  const others = %s.map(([host, port]) => `${host || location.hostname}:${port}`);
  const urls = [location.host, ...others].map(address => new URL(`${scheme}${address}/`).href);
  window.GATEWAYS = [...new Set(urls)];
}
"""


class PageAddresses:
    """The gateways in the configuration of a cluster.

    A `joined` gateway lists none: it is not in the configuration, so they would refuse its page's origin.
    """

    def __init__(self, config: ClusterConfig, node: str, *, joined: bool = False) -> None:
        nodes = () if joined else config.nodes
        self._gateways = [(node.host, endpoint) for node in nodes for endpoint in node.gateways]
        self._own = config.node(node).host
        page = config.local.page_listen
        self._dev_port = Endpoint.parse(page).port if page else None

    def script(self, headers: Headers) -> bytes:
        """The script for a page whose browser has sent these headers."""
        try:
            page = urlsplit(f"//{headers.get('Host', '')}")
            host, port = page.hostname or "", page.port
        except ValueError:
            host, port = "", None
        ports = DEFAULT_PORTS if host and port is None else (port,)
        own_ports = {endpoint.port for _, endpoint in self._gateways}
        if self._dev_port and (is_loopback(host) or packed_address(host)):
            own_ports.add(self._dev_port)
        is_direct = not forwarded.is_proxied(headers) and not own_ports.isdisjoint(ports)
        others = (
            [self._address(node, endpoint, host) for node, endpoint in self._gateways] if is_direct else []
        )
        return (SCRIPT % json.dumps([other for other in others if other])).encode()

    def _address(self, node: str, gateway: Endpoint, page: str) -> tuple[str, int] | None:
        """The host and port at which a page from the host `page` reaches a gateway, or None if it cannot. An
        empty host stands for the page's own.
        """
        if is_loopback(gateway.host):
            return ("", gateway.port) if is_loopback(page) else None
        host = gateway.host
        if is_wildcard(host):
            host = node
            if is_loopback(node) or node == self._own:
                return "", gateway.port
        if host.endswith(KUBERNETES_DOMAIN) and not page.endswith(KUBERNETES_DOMAIN):
            return None
        if packed_address(host) and ip_address(host).is_private and not _is_private(page):
            return None
        return host, gateway.port


def page_hosts(config: ClusterConfig) -> frozenset[str]:
    """Host and port of each gateway, as they are in the origin of its pages; none if gateways serve no
    pages."""
    if config.gateway.files is None:
        return frozenset()
    endpoints = [
        replace(endpoint, host=node.host) if is_wildcard(endpoint.host) else endpoint
        for node in config.nodes
        for endpoint in node.gateways
    ]
    if config.https.domain:
        endpoints.append(Endpoint(config.https.domain, config.https.port))
    without_port = (str(each).rpartition(":")[0] for each in endpoints if each.port in DEFAULT_PORTS)
    return frozenset((*map(str, endpoints), *without_port))


def _is_private(host: str) -> bool:
    return is_loopback(host) or bool(packed_address(host) and ip_address(host).is_private)
