"""Serves port 80: answers the authority's HTTP-01 challenges, and redirects everything else to HTTPS."""

from __future__ import annotations

import socket
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import quote

from connserver import system
from connserver.config import HttpsConfig
from connserver.runtime.acme_challenge import challenge_answer
from connserver.runtime.web_server import WebHandler, WebServer

MAX_CONNECTIONS: Final = 256
TEXT: Final = "text/plain"
PLAIN_ORIGIN: Final = (
    b"The CDN forwards HTTPS requests to this server without encryption. Make it use HTTPS: in Cloudflare, "
    b'set the SSL/TLS encryption mode to "Full (strict)".\n'
)


def serve_http(config: HttpsConfig, certificate_file: Path) -> WebServer:
    """Start serving on all addresses. Raises OSError."""

    class Handler(WebHandler):
        def do_GET(self) -> None:
            if answer := challenge_answer(self.path, certificate_file):
                self.respond(HTTPStatus.OK, TEXT, answer)
                return
            if self.headers.get("X-Forwarded-Proto") == "https":  # a redirect would lead here again
                self.respond(HTTPStatus.BAD_REQUEST, TEXT, PLAIN_ORIGIN)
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
