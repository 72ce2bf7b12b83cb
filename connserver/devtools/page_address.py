"""The address at which the gateways serve a game's page under `cs-cluster dev`."""

from __future__ import annotations

import socket

from connserver import system
from connserver.config import Endpoint
from connserver.errors import ClusterError
from connserver.util.addresses import is_loopback, is_wildcard


def page_endpoint(host: str, port: int) -> Endpoint:
    """Return the address for `--host` and `--port`, with a free port instead of 0. Raises ClusterError."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
            return Endpoint(host, port or probe.getsockname()[1])
    except OSError as error:
        raise ClusterError(
            f"the game cannot be served at {host} ({error.strerror}); give --host an address of this "
            "machine, or 0.0.0.0 for all of them"
        ) from None


def page_origins(page: Endpoint) -> list[str]:
    """Return the origins of the page, expanding a wildcard to this machine's addresses."""
    hosts = [page.host]
    if is_wildcard(page.host):
        import psutil

        rows = [
            row for rows in psutil.net_if_addrs().values() for row in rows if row.family == socket.AF_INET
        ]
        hosts = [system.LOOPBACK, *(row.address for row in rows if not is_loopback(row.address))]
    return [f"http://{Endpoint(address, page.port)}" for address in hosts]
