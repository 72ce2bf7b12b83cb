"""The files through which `cs-cluster dev` gives plugin output to the gateways, for the overlay in its pages.

Invariant: only a request with the key may read the output. Neither its address nor its other headers prove
anything, because a tunnel delivers visitors from loopback, and can rewrite `Host`.
"""

from __future__ import annotations

import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver import system
from connserver.util.files import replace_file

UNLOCK_PATH: Final = "/.connserver/output"
"""The page that stores the key from its URL's fragment in the developer's browser."""
KEY_BYTES: Final = 16


class OverlayFiles:
    """The key and the notes in a cluster's state directory. The game runs even if they cannot be written."""

    def __init__(self, folder: Path) -> None:
        self._key = folder / "overlay.key"
        self._notes = folder / "overlay.json"

    def ensure_key(self) -> str:
        """Return the key, or "" if the disk is full. It outlasts `dev`, so that browsers stay unlocked."""
        if not _read(self._key):
            _write(self._key, secrets.token_hex(KEY_BYTES))
        return _read(self._key).decode(errors="replace")

    def is_key(self, candidate: str) -> bool:
        """Whether this is the key. Without a key file, nothing is."""
        key = _read(self._key)
        return bool(key) and secrets.compare_digest(key, candidate.encode())

    def write_notes(self, document: str) -> None:
        """Replace the notes with this JSON array."""
        _write(self._notes, document)

    def read_notes(self) -> bytes:
        """Return the notes as a JSON array."""
        return _read(self._notes) or b"[]"


def _read(file: Path) -> bytes:
    try:
        return system.read_file(file)
    except OSError:
        return b""


def _write(file: Path, text: str) -> None:
    with suppress(OSError):
        replace_file(file, text, sync=False)
