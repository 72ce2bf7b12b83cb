"""Selects a request's proxy from environment variables such as HTTPS_PROXY and NO_PROXY."""

from __future__ import annotations

import re
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.parse import quote, unquote_to_bytes, urlsplit
from urllib.request import getproxies, proxy_bypass

_PROXY: Final = re.compile(
    r"(?:(?P<scheme>https?:)?//|(?!\w+:/))(?:(?P<login>.*)@)?"
    r"(?P<address>(?:[\w.-]+|\[[\w:.%]+\])(?::\d+)?)(?:/[^@]*)?",
    re.IGNORECASE,
)
"""More lenient than a URL parser: people omit the scheme, and do not escape passwords."""


def find_proxy(url: str, *prefixes: str) -> str | None:
    """Return the URL in the first variable `PREFIX_proxy` that is set, unless NO_PROXY exempts `url`.

    Raises ValueError, without the variable's value, if that is malformed.
    """
    proxies, target = getproxies(), urlsplit(url)
    prefix = next((prefix for prefix in prefixes if prefix in proxies), None)
    if prefix is None or proxy_bypass(target.netloc):
        return None
    for network in proxies.get("no", "").split(","):  # urllib compares only names
        with suppress(ValueError):
            if ip_address(target.hostname or "") in ip_network(network.strip(), strict=False):
                return None
    if not (proxy := _PROXY.fullmatch(proxies[prefix].strip())):
        raise ValueError(f"{prefix.upper()}_PROXY must have the form http://user:password@host:port")
    # aiohttp encodes the login as Latin-1, which then restores these bytes.
    login = quote(unquote_to_bytes(proxy["login"] or "").decode("latin-1"), safe=":")
    return f"{(proxy['scheme'] or 'http:').lower()}//{login and f'{login}@'}{proxy['address']}"
