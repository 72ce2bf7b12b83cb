"""The socket that clients connect to, and the number of files that the process may open."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from connserver import system, telemetry
from connserver.config import Endpoint
from connserver.util.resolver import RESOLVER

BACKLOG: Final = 4_096
"""Connections that may wait to be accepted: after a failover all clients connect at once."""

ACCEPTS_PER_TURN: Final = 16
"""The number of descriptors with which the gateway listens on its socket, because uvloop accepts one
connection per descriptor and event loop iteration. With only one, each of many simultaneous clients would
cost an iteration here and in its worker.
"""

NOTSENT_LOWAT_BYTES: Final = 16_384
"""Unsent bytes in the kernel. Volatile values beyond it are still here and can be replaced by newer ones."""

SPARE_DESCRIPTORS: Final = 512
"""File descriptors for everything but clients: ZeroMQ, libraries, logs."""

log = telemetry.get_logger(__name__)


def listen(endpoint: Endpoint, keepalive_ms: int, *, is_shared: bool = False) -> socket.socket:
    """A socket for clients. They inherit its options: send at once, keep little unsent in the kernel, and
    detect dead clients. With `is_shared`, the other gateways of this machine listen on the same port."""
    address = RESOLVER.own_address(endpoint.host)
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        system.tune_client_socket(sock, ack_timeout_ms=2 * keepalive_ms, unsent_bytes=NOTSENT_LOWAT_BYTES)
        sock.setblocking(False)
        if is_shared:
            system.share_port(sock)
        if is_shared and family == socket.AF_INET6:  # IPv4 has a socket of its own
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        system.bind_port(sock, address, endpoint.port)
    except OSError:
        sock.close()
        raise
    return sock


async def start_accepting(
    sock: socket.socket, accept: Callable[[], asyncio.Protocol]
) -> list[asyncio.Server]:
    """Accept clients on a socket from `listen`, until the returned servers are closed."""
    loop, copies = asyncio.get_running_loop(), system.listener_copies(sock, ACCEPTS_PER_TURN)
    return [await loop.create_server(accept, sock=copy, backlog=BACKLOG) for copy in copies]


def raise_descriptor_limit(connections: int) -> None:
    """Raise the limit of open files to what the configured connections need, if the system allows it."""
    required = connections + SPARE_DESCRIPTORS
    allowed = system.raise_open_files_limit(required)
    if allowed < required:
        log.warning("gateway.few_descriptors", wanted=required, allowed=allowed)
