"""A static web server for a folder, whose pages can post reports to the test."""

from __future__ import annotations

import json
import queue
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any


class FolderSite:
    """Serves a folder on loopback, and keeps in `told` what its pages post as JSON."""

    def __init__(self, folder: Path) -> None:
        self.told: queue.Queue[Any] = queue.Queue()
        told = self.told

        class Handler(SimpleHTTPRequestHandler):
            def __init__(self, *arguments: Any) -> None:
                super().__init__(*arguments, directory=str(folder))

            def do_POST(self) -> None:
                told.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response(204)
                self.end_headers()

            def log_message(self, format: str, *arguments: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def url(self, page: str) -> str:
        """The address of a file."""
        return f"http://127.0.0.1:{self._server.server_address[1]}/{page}"

    def close(self) -> None:
        """Stop serving."""
        self._server.shutdown()
        self._server.server_close()
