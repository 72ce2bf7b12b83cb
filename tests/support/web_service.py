"""A local HTTP server that plays the slow service of docs/jobs.md."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class WebService(ThreadingHTTPServer):
    """Answers a question in upper case while `is_open` is set, after using up the error `statuses`.

    `requests` lists (idempotency key, question).
    """

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/"
        self.requests: list[tuple[str, str]] = []
        self.statuses: list[int] = []
        self.is_open = threading.Event()
        self.is_open.set()


class _Handler(BaseHTTPRequestHandler):
    server: WebService

    def do_POST(self) -> None:
        question = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["question"]
        self.server.requests.append((self.headers["Idempotency-Key"], question))
        self.server.is_open.wait()
        with suppress(ConnectionError):  # the worker was killed
            self.send_response(self.server.statuses.pop(0) if self.server.statuses else 200)
            self.send_header("Retry-After", "3")
            self.end_headers()
            self.wfile.write(json.dumps({"answer": question.upper()}).encode())

    def log_message(self, format: str, *arguments: object) -> None:
        pass


@contextmanager
def web_service() -> Iterator[WebService]:
    with WebService() as service:
        threading.Thread(target=service.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield service
        finally:
            service.is_open.set()
            service.shutdown()
