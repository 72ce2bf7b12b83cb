"""A web server for the page of a game under development (`cs-cluster dev`).

Invariant: it serves only files of one folder (`connserver.runtime.web_files`), and only to this machine,
unless the developer names an address for others. Requests for a host name other than localhost are refused:
it can be that of another site, which resolves to this machine, and whose page could read the files through
the browser.

Each page gets two scripts at its end. One sets `window.GATEWAYS`, before the modules of the page run. The
other (`notes_box.js`) shows what the plugins print and what fails. It receives that from `NOTES_PATH` as
server-sent events. Requests for anything else go to a gateway, whose plugins can answer them.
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
"""Paths of the other script and the events. No file has a path with a name that begins with a dot."""
SCRIPTS: Final = SCRIPT + f'<script type="module" src="{OVERLAY_PATH}"></script>\n'.encode()
EVENT_INTERVAL_S: Final = 0.2
"""Pause between two events, because a plugin can print a lot."""
KEEPALIVE_INTERVAL_S: Final = 15.0
"""Interval of a comment in the events, by which the server notices that the page was closed."""
GATEWAY_TIMEOUT_S: Final = 40.0
"""A gateway answers within this time."""
HOP_BY_HOP_HEADERS: Final = frozenset({"connection", "keep-alive", "transfer-encoding", "host"})
"""Headers that are about one connection."""
MAX_CONNECTIONS: Final = 256
"""Each open page has one for the events."""
NO_STORE: Final = {"Cache-Control": "no-store"}


def page_urls(host: str, port: int) -> list[str]:
    """The addresses of a page that is served at `host`, which can stand for all addresses of this machine."""
    hosts = [host]
    if is_wildcard(host):
        import psutil

        rows = [
            row for rows in psutil.net_if_addrs().values() for row in rows if row.family == socket.AF_INET
        ]
        hosts = [LOOPBACK, *(row.address for row in rows if not is_loopback(row.address))]
    return [f"http://{Endpoint(address, port)}/" for address in hosts]


class Handler(WebHandler):
    """Sends files, and lets plugins answer other requests."""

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
        """Pass the request on to a gateway, and its answer back."""
        gateway = server.gateway
        if gateway is None:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        if "Transfer-Encoding" in self.headers:  # its body would be taken for the next request
            self.send_error(HTTPStatus.LENGTH_REQUIRED)
            return
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {
            name: value for name, value in self.headers.items() if name.lower() not in HOP_BY_HOP_HEADERS
        }
        headers |= {"Host": self.headers["Host"], "X-Forwarded-For": self.client_address[0]}
        connection = http.client.HTTPConnection(gateway.host, gateway.port, timeout=GATEWAY_TIMEOUT_S)
        try:
            connection.request(self.command, self.path, body, headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.send_error(
                HTTPStatus.BAD_GATEWAY, explain=f"The gateway at {gateway} does not answer: {error}"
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
    """Serves `folder` at a port (0: any) of the address `host` in a thread, until closed.

    `notes`: what the pages show of the plugins. `gateways`: to which the pages connect; `tls`: by TLS.
    `config`: the cluster whose headers, fallback page and private files apply.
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
        """The address of a gateway for this process; None if there is none without TLS."""
        if self._tls or not self._gateways:
            return None
        first = self._gateways[0]
        return replace(first, host=LOOPBACK) if is_wildcard(first.host) else first

    @property
    def urls(self) -> list[str]:
        """The addresses for browsers."""
        return page_urls(self._host, self.server_port)

    def gateways_for(self, host: str) -> list[str]:
        """The addresses of the gateways for a page that a browser has opened at `host`."""
        reachable = [
            replace(gateway, host=host) if is_wildcard(gateway.host) else gateway
            for gateway in self._gateways
            if is_loopback(host) or not gateway.loopback
        ]
        return [f"wss://{gateway}/" if self._tls else str(gateway) for gateway in reachable]
