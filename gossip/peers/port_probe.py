"""Tests whether this machine can connect to other nodes' TCP ports, without blocking the event loop."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from connserver.config import Endpoint
from connserver.util.resolver import RESOLVER

CONNECT_TIMEOUT_S: Final = 3.0
MAX_AGE_S: Final = 5.0
"""An older result is not used, because the operator may have changed a firewall since."""


def connection_problem(endpoint: str) -> str:
    """Connect to `tcp://HOST:PORT`, and return why that fails or "". Blocks."""
    try:
        _connect(endpoint)
    except (OSError, ValueError) as error:
        return f"cannot connect to {endpoint} ({error}); allow the port in the firewall"
    return ""


def refuses_connections(endpoint: str) -> bool:
    """Whether the host of an endpoint whose connection has failed answers that nothing listens. Blocks."""
    if not endpoint.startswith("tcp://"):
        return True  # no network can explain the failure
    try:
        _connect(endpoint)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _connect(endpoint: str) -> None:
    address = Endpoint.parse(endpoint.removeprefix("tcp://"))
    RESOLVER.connect(address.host, address.port, CONNECT_TIMEOUT_S).close()


class PortProbe:
    """Runs `connect` in background threads, and caches the results."""

    def __init__(self, connect: Callable[[str], str] = connection_problem) -> None:
        self._connect = connect
        self._results: dict[str, tuple[float, str]] = {}
        self._running: set[str] = set()

    def problem(self, endpoint: str) -> str | None:
        """Return why the endpoint cannot be reached, "" if it can, or None until a test has ended."""
        tested_at, problem = self._results.get(endpoint, (float("-inf"), ""))
        if time.monotonic() - tested_at <= MAX_AGE_S:
            return problem
        if endpoint not in self._running:
            self._running.add(endpoint)
            threading.Thread(target=self._test, args=(endpoint,), daemon=True).start()
        return None

    def _test(self, endpoint: str) -> None:
        problem = self._connect(endpoint)
        self._results[endpoint] = time.monotonic(), problem
        self._running.discard(endpoint)
