"""The address at which the gateways serve a game's page under `cs-cluster dev`."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from connserver import system
from connserver.admin.host.checks.ports import refuse_taken_endpoints
from connserver.config import ClusterConfig, Endpoint
from connserver.config.developer import extra_page_endpoint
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


@contextmanager
def reserve_page(config: ClusterConfig) -> Iterator[None]:
    """Keep other games off the page's address. Raises ClusterError if one has reserved it.

    Two games that start together both find the port free, and Linux would let their gateways share it.
    The locks are abstract unix sockets: like ports, they are machine-wide and end with their process.
    """
    page = extra_page_endpoint(config)
    if page is None or not system.CAN_SHARE_PORTS:
        yield
        return
    with ExitStack() as locks:
        for origin in dict.fromkeys(page_origins(page)):
            lock = locks.enter_context(system.unix_socket(socket.SOCK_STREAM))
            try:
                lock.bind(f"\0connserver-dev {origin}")
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                refuse_taken_endpoints(config)  # names the other game if it listens already
                raise ClusterError(
                    f"the page cannot listen on {page}: another `cs-cluster dev` uses it; stop that game, "
                    "or change --port"
                ) from None
        yield
