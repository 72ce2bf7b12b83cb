"""The web server for a game's client during development (`cs-cluster dev`).

Invariant: it serves only the files in one folder (see `connserver.runtime.web_files`), and only to this
machine unless the developer passes another address. Host names other than localhost are rejected to prevent
DNS rebinding, with which another site could read the files through the browser.

Two scripts are appended to each page. One sets `window.GATEWAYS` before the page's modules run. The other,
`notes_box.js`, is an overlay with plugin output and errors, which it receives from NOTES_PATH as server-sent
events. All other requests are proxied to a gateway, so that plugins can handle them.
"""

from __future__ import annotations

import http.client
import json
import socket
import time
from collections.abc import Sequence
from dataclasses import replace
from http import HTTPStatus
from importlib.resources import files
from pathlib import Path
from typing import Final

from connserver.config import ClusterConfig, Endpoint
from connserver.devtools.plugin_output import PageNotes
from connserver.errors import ClusterError
from connserver.runtime.web_files import GATEWAYS, SCRIPT, TYPES
from connserver.runtime.web_files.site import FileRequest, FileResponse, Site
from connserver.runtime.web_server import WebHandler, WebServer
from connserver.util.addresses import is_loopback, is_wildcard

LOOPBACK: Final = "127.0.0.1"

OVERLAY_PATH: Final = "/.connserver/notes_box.js"
NOTES_PATH: Final = "/.connserver/notes"
"""These paths cannot collide with a file, because names that begin with a dot are never served."""
SCRIPTS: Final = SCRIPT + f'<script type="module" src="{OVERLAY_PATH}"></script>\n'.encode()
EVENT_INTERVAL_S: Final = 0.2
"""The minimum time between two events, because a plugin can print a lot."""
KEEPALIVE_INTERVAL_S: Final = 15.0
"""Writing a comment to the event stream lets the server detect that the page was closed."""
GATEWAY_TIMEOUT_S: Final = 40.0
HOP_BY_HOP_HEADERS: Final = frozenset({"connection", "keep-alive", "transfer-encoding", "host"})
MAX_CONNECTIONS: Final = 256
"""Each open page holds one connection for its event stream."""
NO_STORE: Final = {"Cache-Control": "no-store"}


def page_urls(host: str, port: int) -> list[str]:
    """Return the URLs of a page served at `host`, expanding a wildcard to this machine's addresses."""
    hosts = [host]
    if is_wildcard(host):
        import psutil

        rows = [
            row for rows in psutil.net_if_addrs().values() for row in rows if row.family == socket.AF_INET
        ]
        hosts = [LOOPBACK, *(row.address for row in rows if not is_loopback(row.address))]
    return [f"http://{Endpoint(address, port)}/" for address in hosts]


class Handler(WebHandler):
    """Serves files, and proxies other requests to the plugins."""

    protocol_version = "HTTP/1.1"
    server: PageServer

    def do_GET(self) -> None:
        """Send a file, or let a plugin answer."""
        if not self.is_for_this_machine:
            self.send_error(HTTPStatus.MISDIRECTED_REQUEST)
            return
        if self.path == NOTES_PATH and self.command == "GET":
            self._send_notes(self.server.notes)
            return
        if self.path == OVERLAY_PATH:
            body, media_type = files(__package__).joinpath("notes_box.js").read_bytes(), TYPES[".js"]
        elif self.path == GATEWAYS:
            gateways = json.dumps(self.server.gateways_for(self.host))
            body, media_type = f"window.GATEWAYS = {gateways};\n".encode(), TYPES[".js"]
        else:
            self._send_file(self.server)
            return
        self.respond(HTTPStatus.OK, media_type, body, NO_STORE)

    do_HEAD = do_GET

    def do_POST(self) -> None:
        """Let a plugin answer."""
        if self.is_for_this_machine:
            self._proxy_to_gateway(self.server)
        else:
            self.send_error(HTTPStatus.MISDIRECTED_REQUEST)

    do_PUT = do_PATCH = do_DELETE = do_POST

    def _send_file(self, server: PageServer) -> None:
        """Answer as a gateway does. Deep links go to the gateway first, because plugins take precedence."""
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = FileRequest(self.command, self.path, headers)
        try:
            response = server.site.answer(request)
            if response is None and server.gateway is None:
                response = server.site.answer_deep_link(request)
        except OSError as error:
            self.send_error(
                HTTPStatus.INTERNAL_SERVER_ERROR, explain=f"The file cannot be read: {error.strerror}"
            )
            return
        if response is None:
            self._proxy_to_gateway(server)
        else:
            self._stream(response)

    def _stream(self, response: FileResponse) -> None:
        self.send_response(response.status)
        for name, value in response.headers.items():
            self.send_header(name, value)
        if response.status is not HTTPStatus.NOT_MODIFIED:
            self.send_header("Content-Length", str(len(response.body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.writelines(response.body)

    def _proxy_to_gateway(self, server: PageServer) -> None:
        """Forward the request to a gateway, and relay its response."""
        gateway = server.gateway
        if gateway is None:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        if "Transfer-Encoding" in self.headers:  # the unread body would be parsed as the next request
            self.send_error(HTTPStatus.LENGTH_REQUIRED)
            return
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {
            name: value for name, value in self.headers.items() if name.lower() not in HOP_BY_HOP_HEADERS
        }
        headers |= {"Host": self.headers["Host"], "X-Forwarded-For": self.client_address[0]}
        connection = http.client.HTTPConnection(gateway.host, gateway.port, timeout=self.server.timeout_s)
        try:
            connection.request(self.command, self.path, body, headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.send_error(
                HTTPStatus.BAD_GATEWAY, explain=f"The gateway at {gateway} is not responding: {error}"
            )
            return
        finally:
            connection.close()
        self.send_response(response.status, response.reason)
        for name, value in response.getheaders():
            if name.lower() not in HOP_BY_HOP_HEADERS:
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def _send_notes(self, notes: PageNotes) -> None:
        """Send all notes whenever they have changed, until the page is closed."""
        self.begin_response(HTTPStatus.OK, "text/event-stream", None, NO_STORE)
        version = -1
        try:
            while True:
                previous = version
                version, rows = notes.wait(previous, KEEPALIVE_INTERVAL_S)
                text = ":\n\n" if version == previous else f"data: {json.dumps(rows)}\n\n"
                self.wfile.write(text.encode())
                time.sleep(EVENT_INTERVAL_S)
        except OSError:
            pass


class PageServer(WebServer):
    """Serves `folder` on `host` and `port` (0 picks a free one) in a thread, until it is closed.

    Pages display `notes`, and connect to `gateways`, with TLS if `tls` is set. `config` supplies the response
    headers, the fallback page and the list of private files.
    """

    def __init__(
        self,
        folder: Path,
        host: str,
        port: int,
        notes: PageNotes,
        gateways: Sequence[Endpoint] = (),
        *,
        tls: bool = False,
        config: ClusterConfig | None = None,
    ) -> None:
        self.timeout_s = None if config and config.local.debug else GATEWAY_TIMEOUT_S
        self.site = Site(folder, config or ClusterConfig(), SCRIPTS)
        self.notes = notes
        self._host, self._gateways, self._tls = host, gateways, tls
        try:
            super().__init__(host, port, Handler, MAX_CONNECTIONS)
        except OSError as error:
            raise ClusterError(
                f"the page cannot be served at {Endpoint(host, port)} ({error.strerror}); choose another "
                "port with --port, or another address of this machine with --host"
            ) from None
        self.start()

    @property
    def gateway(self) -> Endpoint | None:
        """The gateway to proxy requests to, or None if there is none without TLS."""
        if self._tls or not self._gateways:
            return None
        first = self._gateways[0]
        return replace(first, host=LOOPBACK) if is_wildcard(first.host) else first

    @property
    def urls(self) -> list[str]:
        """The URLs at which browsers can open the page."""
        return page_urls(self._host, self.server_port)

    def gateways_for(self, host: str) -> list[str]:
        """Return the gateway addresses that a browser can reach if it opened the page at `host`."""
        reachable = [
            replace(gateway, host=host) if is_wildcard(gateway.host) else gateway
            for gateway in self._gateways
            if is_loopback(host) or not gateway.loopback
        ]
        return [f"wss://{gateway}/" if self._tls else str(gateway) for gateway in reachable]
