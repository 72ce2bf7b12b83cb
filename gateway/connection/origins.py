"""Decides which web pages may open a WebSocket, based on the `Origin` header.

The check protects browser users: any page that they open could otherwise reach a gateway in their private
network. Other programs send no origin, or an arbitrary one.

With DNS rebinding, a page's own host name can resolve to 127.0.0.1. On a loopback address, only the machine's
own names are therefore accepted, unless the request came through a proxy. The address of `dev` makes no such
exception, because a rebound page can add forwarding headers to its HTTP requests.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final
from urllib.parse import SplitResult, urlsplit

from msgspec import Struct

from connserver.util.addresses import is_loopback, is_origin, is_wildcard, packed_address

SHOWN_CHARS: Final = 200
FILE_ORIGINS: Final = ("null", "file://")
"""What browsers and apps send for pages that were opened from a disk."""

_LOCAL: Final = "localhost"
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_PAGE_SCHEMES: Final = {"ws": "http", "wss": "https"}
"""The scheme of pages for that of their WebSockets, which the configuration may name instead."""


class Pages(Struct, frozen=True):
    """The pages that may connect.

    `allowed`: the setting `allowed_origins`. `is_local`: the gateway was reached at a loopback address,
    without TLS. `gateways`: host and port of each gateway, if they serve pages, which may always connect.
    `is_dev_page`: the gateway was reached at the address of `cs-cluster dev`, which serves a page too.
    """

    allowed: Sequence[str] = ()
    is_local: bool = False
    gateways: frozenset[str] = frozenset()
    is_dev_page: bool = False

    def include(self, origin: str, hosts: Iterable[str], *, is_proxied: bool = False) -> bool:
        """Whether a browser may connect from a page of this origin. ValueError if it is invalid.

        Without `allowed`, the page must come from one of `hosts`, on any port. These are the names under
        which the request was sent to a proxy or to this gateway.
        """
        parts = urlsplit(origin)
        page = _host(parts.hostname)
        hosts = [*hosts]
        if "*" in self.allowed:
            return True
        if self.allowed and _normal(origin) in map(_normal, self.allowed):
            return True
        if not page:  # an origin without a host, such as that of a local file, must be listed
            return False
        serves_pages = self.is_dev_page or bool(self.gateways)
        has_gateway_address = parts.netloc in self.gateways or parts.netloc in hosts
        is_own = serves_pages and has_gateway_address
        if self.allowed and not is_own:  # only the cluster's own pages need not be in the list
            return False
        trusts_proxy = is_proxied and not self.is_dev_page
        if self.is_local and not trusts_proxy and self._may_be_rebound(parts):
            return False
        return is_own or any(page == _host(urlsplit(f"//{host}").hostname) for host in hosts)

    def _may_be_rebound(self, origin: SplitResult) -> bool:
        """Whether DNS rebinding can explain that a page of this origin has reached a loopback address."""
        if _host(origin.hostname) == _LOCAL:
            return False
        if not self.is_dev_page:
            return True
        # An HTTPS page cannot open a plain connection, so a tunnel has decrypted this one.
        if origin.scheme == "https":
            return False
        # No site on the internet can own a name of multicast DNS.
        return not (origin.hostname or "").removesuffix(".").endswith(".local")


def advice(origin: str) -> str:
    """What to change so that pages of this origin may connect."""
    if not is_origin(origin):
        return f"Pages from {ascii(origin)[:SHOWN_CHARS]} may not connect to this gateway."
    is_file = origin in FILE_ORIGINS
    pages = "that were opened from a local file" if is_file else f"from {origin}"
    return (
        f"Pages {pages} may not connect to this gateway. If they are yours, add "
        f'"{FILE_ORIGINS[1] if is_file else origin}" to allowed_origins under [gateway] in cluster.toml, and '
        "run `cs-cluster apply`, or restart `dev`."
    )


def _normal(origin: str) -> tuple[str, bytes | str, int | None]:
    """The canonical scheme, host and port of an origin."""
    parts = urlsplit(FILE_ORIGINS[1] if origin == "null" else origin)
    scheme = _PAGE_SCHEMES.get(parts.scheme, parts.scheme)
    return scheme, _address(parts.hostname), parts.port or _DEFAULT_PORTS.get(scheme)


def _host(name: str | None) -> bytes | str:
    """The canonical form of a host. All names of the browser's own machine map to the same value."""
    host = (name or "").removesuffix(".")
    if host and (is_loopback(host) or is_wildcard(host) or host.endswith(".localhost")):
        return _LOCAL
    return _address(host)


def _address(name: str | None) -> bytes | str:
    host = (name or "").removesuffix(".")
    return packed_address(host) or host
