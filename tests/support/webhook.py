"""A local HTTP server that plays a webhook and a heartbeat monitor."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

from connserver.util.files import replace_file

TOKEN = "s3cr3tT0ken"
SETTINGS = '[alerts]\nwebhook_file = "webhook.url"\nheartbeat_file = "heartbeat.url"\n'


class Post(NamedTuple):
    path: str
    headers: dict[str, str]
    text: str


class MockWebhook(ThreadingHTTPServer):
    """Records requests, and answers them with `status`, `reply_headers` and `reply` or their own path."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.posts: list[Post] = []
        self.heartbeats = 0
        self.status = 200
        self.reply = b""
        self.reply_headers: dict[str, str] = {}

    def write_files(self, folder: Path, path: str = f"/{TOKEN}") -> None:
        """Create the files of SETTINGS."""
        replace_file(folder / "webhook.url", f"{self.url}{path}\n", sync=False)
        replace_file(folder / "heartbeat.url", f"{self.url}/ping/{TOKEN}\n", sync=False)

    @property
    def headlines(self) -> list[str]:
        """The messages in the format of ntfy, without the texts of their alerts."""
        return ["; ".join(line.split(": ")[0] for line in post.text.splitlines()) for post in self.posts]


class _Handler(BaseHTTPRequestHandler):
    server: MockWebhook

    def do_POST(self) -> None:
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.posts.append(Post(self.path, dict(self.headers), text))
        self._reply()

    def do_GET(self) -> None:
        self.server.heartbeats += 1
        self._reply()

    def _reply(self) -> None:
        self.send_response(self.server.status)
        for name, value in self.server.reply_headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(self.server.reply or self.path.encode())

    def log_message(self, format: str, *arguments: object) -> None:
        pass


@contextmanager
def mock_webhook() -> Iterator[MockWebhook]:
    with MockWebhook() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
