"""Serves port 80: answers the authority's HTTP-01 challenges, and redirects everything else to HTTPS.

The answer to a challenge is its token with the account's thumbprint (RFC 8555, 8.3), so it needs no state.
Machines that share an account can therefore answer for each other, whichever of them the DNS names.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

from connserver import system
from connserver.config import HttpsConfig
from connserver.runtime.web_server import WebHandler, WebServer

CHALLENGE: Final = re.compile(r"/\.well-known/acme-challenge/([\w-]{1,128})", re.ASCII)
MAX_CONNECTIONS: Final = 256
TEXT: Final = "text/plain"


def serve_http(config: HttpsConfig, thumbprint: Callable[[], str]) -> WebServer:
    """Start serving on all addresses. Raises OSError."""

    class Handler(WebHandler):
        def do_GET(self) -> None:
            if challenge := CHALLENGE.fullmatch(self.path):
                self.respond(HTTPStatus.OK, TEXT, f"{challenge[1]}.{thumbprint()}".encode())
                return
            # The target has the configured host, so that no request can be redirected to another site.
            path = self.path if self.path.startswith("/") else "/"
            location = config.origin + quote(path, safe="/?&=%+:;,@!$'()*[]", encoding="latin-1")
            self.respond(HTTPStatus.PERMANENT_REDIRECT, TEXT, b"", {"Location": location})

        do_HEAD = do_GET

    server = _DualStackServer(system.wildcard_addresses()[-1], config.http_port, Handler, MAX_CONNECTIONS)
    server.start()
    return server


class _DualStackServer(WebServer):
    request_queue_size = MAX_CONNECTIONS

    def server_bind(self) -> None:
        if self.address_family == socket.AF_INET6:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()
