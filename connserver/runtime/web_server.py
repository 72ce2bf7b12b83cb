"""A small HTTP server for operators and tools, built on `http.server` with one thread per connection.

Invariant: a slow or idle client cannot block others for long. The number of threads is limited, a request
must arrive within REQUEST_TIMEOUT_S, and the client must accept each write of the response within the same
time.
"""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BufferedReader, RawIOBase
from threading import BoundedSemaphore, Thread
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from connserver import system, telemetry
from connserver.util.addresses import is_loopback, packed_address

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

MAX_CONNECTIONS: Final = 32
"""Default limit on concurrent connections. Further ones are closed immediately."""
REQUEST_TIMEOUT_S: Final = 10.0

log = telemetry.get_logger(__name__)


class WebServer(ThreadingHTTPServer):
    """Listens from its creation, and serves from `start` until `close`. Raises OSError if it cannot listen.

    `connections` limits the number of concurrent connections.
    """

    daemon_threads = True
    block_on_close = False
    request_queue_size = MAX_CONNECTIONS

    def __init__(
        self, address: str, port: int, handler: type[WebHandler], connections: int = MAX_CONNECTIONS
    ) -> None:
        self.address_family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._slots = BoundedSemaphore(connections)
        self._thread = Thread(target=self.serve_forever, name="web", daemon=True)
        super().__init__((address, port), handler)

    def start(self) -> None:
        """Serve in a thread of its own."""
        self._thread.start()

    def close(self) -> None:
        """Stop serving."""
        with suppress(OSError):  # macOS and Windows refuse it; there the thread's poll times out
            self.socket.shutdown(socket.SHUT_RDWR)  # so that the thread notices it at once
        self.shutdown()
        self.server_close()
        self._thread.join()

    def server_bind(self) -> None:
        """Bind without looking up the name of the address, which HTTPServer does and which can take long."""
        system.bind_port(self.socket, str(self.server_address[0]), self.server_address[1])
        self.server_address = self.socket.getsockname()
        self.server_name, self.server_port = self.socket.getsockname()[:2]

    def process_request(self, request: Any, client_address: Any) -> None:
        """Start a thread for a connection, if one is free."""
        if self._slots.acquire(blocking=False):
            super().process_request(request, client_address)
        else:
            self.shutdown_request(request)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        """Serve a connection."""
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._slots.release()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log errors, but not that a client has closed the connection or was too slow."""
        error = sys.exception()
        if error is not None and not isinstance(error, OSError):
            log.error("web.failed", **telemetry.describe(error))


class _DeadlineReader(RawIOBase):
    """Reads from a connection with an overall deadline, so that a trickle of bytes cannot extend it."""

    def __init__(self, connection: socket.socket) -> None:
        self.deadline = 0.0
        self._connection = connection

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        self._connection.settimeout(max(0.001, self.deadline - time.monotonic()))
        return self._connection.recv_into(buffer)


class WebHandler(BaseHTTPRequestHandler):
    """The requests of one connection. Subclasses have `do_GET` and the like, which call `respond`."""

    disable_nagle_algorithm = True

    def setup(self) -> None:
        """Prepare the connection."""
        super().setup()
        self.rfile.close()
        self._reader = _DeadlineReader(self.connection)
        self.rfile = BufferedReader(self._reader)

    def handle_one_request(self) -> None:
        """Receive a request and respond."""
        self._reader.deadline = time.monotonic() + REQUEST_TIMEOUT_S
        super().handle_one_request()

    @property
    def host(self) -> str:
        """The host for which the request was sent; "" if it names none."""
        try:
            return urlsplit(f"//{self.headers.get('Host', '')}").hostname or ""
        except ValueError:
            return ""

    @property
    def is_for_this_machine(self) -> bool:
        """Whether the `Host` header is localhost or an IP address.

        Any other name could be a DNS rebinding attack, in which another site reads responses through the
        browser.
        """
        return is_loopback(self.host) or packed_address(self.host) is not None

    def respond(
        self, status: HTTPStatus, kind: str, content: bytes, more: Mapping[str, str] | None = None
    ) -> None:
        """Send a response. `kind`: its content type; `more`: further headers."""
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("X-Content-Type-Options", "nosniff")
        for name, value in (more or {}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    def flush_headers(self) -> None:
        """Send the headers, and give the client REQUEST_TIMEOUT_S to accept each further write."""
        self.connection.settimeout(REQUEST_TIMEOUT_S)
        super().flush_headers()

    def version_string(self) -> str:
        """For the header `Server`."""
        return "ConnServer"

    def log_message(self, format: str, *args: Any) -> None:
        """Log no requests."""
