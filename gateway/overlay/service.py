"""Serves the overlay's files to anyone, and its notes to a browser that has the key, by long polling."""

from __future__ import annotations

import asyncio
from hashlib import blake2b
from http import HTTPStatus
from pathlib import Path
from typing import Final

from connserver.errors import ClientError
from connserver.plugin.http import path_of
from connserver.plugin.http_answers import HttpAnswer
from connserver.runtime.overlay_files import UNLOCK_PATH, OverlayFiles
from connserver.runtime.web_files import media_type
from gateway.connection.exchange import Exchange
from gateway.connection.http_client import HttpClient

SCRIPT_PATH: Final = "/.connserver/notes_box.js"
NOTES_PATH: Final = "/.connserver/notes"
OVERLAY_PATHS: Final = (SCRIPT_PATH, NOTES_PATH, UNLOCK_PATH)
"""They cannot collide with a file, because names that begin with a dot are never served."""
OVERLAY_SCRIPT: Final = f'<script type="module" src="{SCRIPT_PATH}"></script>\n'.encode()
FILES: Final = {SCRIPT_PATH: "notes_box.js", UNLOCK_PATH: "unlock.html"}
CHECK_INTERVAL_S: Final = 0.2
MAX_WAIT_S: Final = 20.0
"""How long a request waits for a change. Proxies give up on a response after 30 s or more."""

NO_KEY: Final = ClientError(
    "forbidden", "only the developer may read plugin output: open the `output` address that `dev` prints"
)


class OverlayService:
    """Answers the requests for OVERLAY_PATHS. `game` is the cluster's name."""

    def __init__(self, loop: asyncio.AbstractEventLoop, files: OverlayFiles, game: str) -> None:
        self._loop = loop
        self._files = files
        self._game = game

    def answer(self, client: HttpClient, exchange: Exchange) -> None:
        """Answer a request, now or when the notes have changed."""
        exchange.page = ""  # no CORS headers, even for the pages that may play
        key = exchange.plain_headers().get("authorization", "").removeprefix("Bearer ")
        if name := FILES.get(path_of(exchange.target)):
            client.respond(self._file(name))
        elif self._files.is_key(key):
            self._send_notes(client, exchange, self._loop.time() + MAX_WAIT_S)
        else:
            client.refuse(NO_KEY)

    def _file(self, name: str) -> HttpAnswer:
        file = Path(__file__).with_name(name)
        # A developer's games share one origin, so each stores its key under its own name.
        body = file.read_bytes().replace(b"GAME_NAME", self._game.encode())
        return HttpAnswer(HTTPStatus.OK, {"content-type": media_type(file)}, body)

    def _send_notes(self, client: HttpClient, exchange: Exchange, until: float) -> None:
        if client.exchange is not exchange:
            return
        notes = self._files.read_notes()
        etag = f'"{blake2b(notes, digest_size=8).hexdigest()}"'
        if etag not in exchange.plain_headers().get("if-none-match", ""):
            client.respond(
                HttpAnswer(HTTPStatus.OK, {"content-type": "application/json", "etag": etag}, notes)
            )
        elif self._loop.time() >= until or client.connection.machine.is_draining:
            client.respond(HttpAnswer(HTTPStatus.NOT_MODIFIED, {"etag": etag}))
        else:
            self._loop.call_later(CHECK_INTERVAL_S, self._send_notes, client, exchange, until)
