"""The port on which all gateways of a machine listen: that of `[https] domain`, or of the page of `dev`.

The kernel spreads new connections over the gateways that have the port open, so one address survives the loss
of any of them. No proxy is involved, and each gateway sees its clients' own addresses. A gateway has the port
open only while it can serve, because a client cannot choose another gateway behind the same address.

Where ports cannot be shared, the first gateway gets the port of `dev`, and another takes over after a crash.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable

from connserver import system, telemetry
from connserver.config import ClusterConfig, Endpoint
from connserver.config.developer import extra_page_endpoint
from gateway.listening import listen, start_accepting

log = telemetry.get_logger(__name__)


class SharedPort:
    """This gateway's share of the port. `problem` says why it cannot be opened, or is ""."""

    def __init__(self, config: ClusterConfig) -> None:
        self.problem = ""
        self._domain = config.https.domain
        self._endpoints = _endpoints(config)
        self._keepalive_ms = config.gateway.keepalive_ms
        self._servers: list[asyncio.Server] = []
        self._is_wanted = False
        self._changed = asyncio.Event()

    def set_open(self, is_wanted: bool) -> None:
        """Open or close the port soon. If opening has failed, this tries again."""
        self._is_wanted = is_wanted and bool(self._endpoints)
        if self._is_wanted != bool(self._servers):
            self._changed.set()

    async def serve(self, accept: Callable[[], asyncio.Protocol]) -> None:
        """Follow `set_open` until cancelled. Closing the port leaves accepted connections open."""
        try:
            while await self._changed.wait():
                self._changed.clear()
                if self._is_wanted and not self._servers:
                    await self._open(accept)
                if not self._is_wanted:
                    self._close()
        finally:
            self._close()

    async def _open(self, accept: Callable[[], asyncio.Protocol]) -> None:
        port = self._endpoints[0].port
        address = f"*:{port}" if self._domain else str(self._endpoints[0])
        try:
            for endpoint in self._endpoints:
                sock = listen(endpoint, self._keepalive_ms, is_shared=system.CAN_SHARE_PORTS)
                self._servers += await start_accepting(sock, accept)
        except OSError as error:
            self._close()
            if error.errno == errno.EADDRINUSE and not system.CAN_SHARE_PORTS:
                return  # another gateway has it
            if not self.problem:
                log.error("gateway.cannot_listen", endpoint=address, reason=str(error))
            self.problem = self._describe(port, error)
        else:
            self.problem = ""
            log.info("gateway.listening", endpoint=address, tls=bool(self._domain))

    def _describe(self, port: int, error: OSError) -> str:
        cause = f"port {port} cannot be opened: {error.strerror}. Stop the program that uses it"
        if not self._domain:
            return f"The page is not served, because {cause}, or restart `dev` with another --port."
        return (
            f"{self._domain} is not served, because {cause}, or run `cs-cluster service install` again to "
            "permit a low port."
        )

    def _close(self) -> None:
        while self._servers:
            self._servers.pop().close()


def _endpoints(config: ClusterConfig) -> list[Endpoint]:
    if config.https.domain:
        return [Endpoint(address, config.https.port) for address in system.wildcard_addresses()]
    page = extra_page_endpoint(config)
    if page is None:
        return []
    if page.host == "::" and system.CAN_SHARE_PORTS:  # a shared socket for IPv6 does not include IPv4
        return [page, Endpoint("0.0.0.0", page.port)]
    return [page]
