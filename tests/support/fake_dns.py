"""A replacement for the system's DNS resolver, whose answers and timing the test controls."""

from __future__ import annotations

import socket
from threading import Event
from typing import Any

import pytest

from connserver.util.resolver import RESOLVER


class FakeDns:
    """`addresses`: by name; all others do not exist. A name in `held` is answered once its event is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.addresses: dict[str, list[str]] = {}
        self.held: dict[str, Event] = {}
        self.asked: list[str] = []
        self._system = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self._resolve)
        monkeypatch.setattr(RESOLVER, "folder", None)  # an earlier test can have set it

    def _resolve(self, host: str, port: int | None, *arguments: Any, **more: Any) -> list[Any]:
        if not host.endswith(".test"):
            return self._system(host, port, *arguments, **more)
        self.asked.append(host)
        if host in self.held:
            self.held[host].wait()
        if host not in self.addresses:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(0, 0, 0, "", (address, 0)) for address in self.addresses[host]]
