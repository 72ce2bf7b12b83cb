"""The request for a console process, made by `cs-cluster console`.

A file in the cluster directory holds the console's address and the key that signs its logins. The console
touches the file while it is in use. IDLE_S after the last modification the request expires, and the
supervisor stops the process.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import time
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from connserver import system
from connserver.config.schema import Endpoint
from connserver.util.files import replace_file

FILE: Final = "console.json"
IDLE_S: Final = 3_600.0


class ConsoleRequest(Struct, frozen=True):
    """The console's address (`listen`) and the secret that signs its logins (`key`)."""

    listen: str
    key: str


def read_console_request(folder: Path) -> ConsoleRequest | None:
    """Return the current request, or None if there is none or it has expired."""
    file = folder / FILE
    try:
        if abs(time.time() - file.stat().st_mtime) > IDLE_S:
            return None
        row = json.loads(system.read_file(file))
        return ConsoleRequest(str(Endpoint.parse(row["listen"])), str(row["key"]))
    except OSError, ValueError, TypeError, KeyError:  # a damaged file is replaced by the next command
        return None


def want(folder: Path, listen: str) -> ConsoleRequest:
    """Request a console at this address, or renew the existing request."""
    request = read_console_request(folder)
    if request is None or request.listen != listen:
        request = ConsoleRequest(listen, secrets.token_hex(32))
    replace_file(folder / FILE, json.dumps(asdict(request)) + "\n", sync=False)
    return request


def keep(folder: Path) -> None:
    """Postpone the expiry of the request, because the console is in use."""
    with contextlib.suppress(OSError):
        os.utime(folder / FILE)


def end(folder: Path) -> bool:
    """Withdraw the request, which stops the console and logs everyone out. Returns whether there was one."""
    existed = read_console_request(folder) is not None
    system.remove_file(folder / FILE, missing_ok=True)
    return existed


class ConsoleWatcher:
    """Tracks the console request for the supervisor."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._request = read_console_request(folder)

    @property
    def listen(self) -> str:
        """The requested address, or "" if there is no request."""
        return self._request.listen if self._request is not None else ""

    def has_changed(self) -> bool:
        """Read the request again, and return whether it changed."""
        before = self._request
        self._request = read_console_request(self._folder)
        return self._request != before
