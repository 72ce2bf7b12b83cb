"""Tells a page that was served by a gateway which gateways it can connect to.

The serving gateway comes first, under the name that the browser used. The others are listed only if the page
was opened at a gateway's own port: behind a proxy, the proxy chooses the gateway.

A page of `dev` that was opened at localhost or an IP address gets the gateways' own addresses instead, as
`host:port` unless they use TLS.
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
DEV_SCRIPT: Final = r"""
if (/^(localhost|[\d.]+|\[.*\])$/.test(location.hostname)) window.GATEWAYS = %s;
"""
"""The browser checks its address too, because a tunnel can rewrite `Host` without leaving a trace."""


class PageAddresses:
    """The gateways in the configuration of a cluster.

    A `joined` gateway lists none: it is not in the configuration, so they would refuse its page's origin.
    """

    def __init__(self, config: ClusterConfig, node: str, *, joined: bool = False) -> None:
        nodes = () if joined else config.nodes
        self._gateways = [(node.host, endpoint) for node in nodes for endpoint in node.gateways]
        self._own = config.node(node).host
        self._has_tls = config.gateway.tls_certificate_file is not None

    def script(self, headers: Headers, *, is_dev_page: bool = False) -> bytes:
        """The script for a page whose browser has sent these headers."""
        host, ports = _requested_address(headers)
        is_proxied = forwarded.is_proxied(headers)
        is_gateway_port = any(endpoint.port in ports for _, endpoint in self._gateways)
        others = []
        if is_gateway_port and not is_proxied:
            others = [self._address(node, endpoint, host) for node, endpoint in self._gateways]
        script = SCRIPT % json.dumps([other for other in others if other])
        if is_dev_page and not is_proxied:
            addresses = self._dev_addresses(host)
            if addresses:
                script += DEV_SCRIPT % json.dumps(addresses)
        return script.encode()

    def _dev_addresses(self, page: str) -> list[str]:
        """The gateways that a page of `dev` reaches from the host `page`; none if that may be a tunnel."""
        if not is_loopback(page) and not packed_address(page):
            return []
        reachable = []
        for _, gateway in self._gateways:
            if gateway.loopback and not is_loopback(page):
                continue  # the browser may be on another machine
            reachable.append(replace(gateway, host=page) if is_wildcard(gateway.host) else gateway)
        return [f"wss://{gateway}/" if self._has_tls else str(gateway) for gateway in reachable]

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
        is_page_private = is_loopback(page) or _is_private_address(page)
        if _is_private_address(host) and not is_page_private:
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


def _requested_address(headers: Headers) -> tuple[str, tuple[int, ...]]:
    """The name in the `Host` header and the ports that it can mean. Both are empty if it is invalid."""
    try:
        page = urlsplit(f"//{headers.get('Host', '')}")
        host = page.hostname or ""
        port = page.port
    except ValueError:
        return "", ()
    if port is not None:
        return host, (port,)
    if host:
        return host, DEFAULT_PORTS
    return "", ()


def _is_private_address(host: str) -> bool:
    return packed_address(host) is not None and ip_address(host).is_private
