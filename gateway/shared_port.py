"""The port of `[https] domain`, on which all gateways of a machine listen.

The kernel spreads new connections over the gateways that have the port open, so one address survives the loss
of any of them. No proxy is involved, and each gateway sees its clients' own addresses. A gateway has the port
open only while it can serve, because a client cannot choose another gateway behind the same address.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from connserver import system, telemetry
from connserver.config import Endpoint, HttpsConfig
from gateway.listening import listen, start_accepting

log = telemetry.get_logger(__name__)


class SharedPort:
    """This gateway's share of the port. `problem` says why it cannot be opened, or is ""."""

    def __init__(self, config: HttpsConfig, keepalive_ms: int) -> None:
        self.problem = ""
        self._config = config
        self._keepalive_ms = keepalive_ms
        self._servers: list[asyncio.Server] = []
        self._is_wanted = False
        self._changed = asyncio.Event()

    def set_open(self, is_wanted: bool) -> None:
        """Open or close the port soon. If opening has failed, this tries again."""
        self._is_wanted = is_wanted and bool(self._config.domain)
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
        port = self._config.port
        try:
            for address in system.wildcard_addresses():
                sock = listen(Endpoint(address, port), self._keepalive_ms, is_shared=True)
                self._servers += await start_accepting(sock, accept)
        except OSError as error:
            self._close()
            if not self.problem:
                log.error("gateway.cannot_listen", endpoint=f"*:{port}", reason=str(error))
            self.problem = (
                f"{self._config.domain} is not served, because port {port} cannot be opened: "
                f"{error.strerror}. Stop the program that uses it, or run `cs-cluster service install` again "
                "to permit a low port."
            )
        else:
            self.problem = ""
            log.info("gateway.listening", endpoint=f"*:{port}", tls=True)

    def _close(self) -> None:
        while self._servers:
            self._servers.pop().close()
