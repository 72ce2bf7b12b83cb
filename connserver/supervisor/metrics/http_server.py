"""The HTTP endpoints of the `metrics` process: /metrics, /healthz and /readyz."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from http import HTTPStatus
from threading import Lock
from typing import TYPE_CHECKING, Final

from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import Metric
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from connserver.cluster.messages import ProcessRecord
from connserver.config import Endpoint
from connserver.runtime.metrics import Answer
from connserver.runtime.web_server import WebHandler, WebServer
from connserver.supervisor.metrics.exposition import families, left_down, why_not_ready
from connserver.util.resolver import RESOLVER

if TYPE_CHECKING:
    from connserver.supervisor.metrics.process import HostView

CACHE_S: Final = 1.0
"""Collected metrics are cached for this long."""
TEXT: Final = "text/plain; charset=utf-8"

Response = tuple[HTTPStatus, str, bytes]
"""Status, content type and content."""


class Pages:
    """Produces the three responses. All methods run in the server's threads."""

    def __init__(self, host: HostView, loop: asyncio.AbstractEventLoop) -> None:
        self._host = host
        self._loop = loop
        self._lock = Lock()
        self._metrics = _StaticCollector([])
        self._read_at = float("-inf")
        self._pid = 0
        self._system = ProcessCollector(pid=lambda: self._pid, registry=None)

    def page(self, path: str, accept: str) -> Response:
        """Return the response for a path. `accept` is the request's Accept header."""
        match path:
            case "/metrics":
                encode, kind = choose_encoder(accept)
                return HTTPStatus.OK, kind, encode(self._current())
            case "/healthz":
                return self._health(left_down(self._read()[0]))
            case "/readyz":
                return self._health(why_not_ready(*self._read("gossip", "gateway")))
        return HTTPStatus.NOT_FOUND, TEXT, b"there are /metrics, /healthz and /readyz\n"

    def _read(self, *roles: str) -> tuple[list[ProcessRecord], dict[str, Answer]]:
        return asyncio.run_coroutine_threadsafe(self._host.read(*roles), self._loop).result()

    def _health(self, problems: list[str]) -> Response:
        if not self._host.is_current:
            problems = ["the supervisor does not report its processes"]
        if problems:
            return HTTPStatus.SERVICE_UNAVAILABLE, TEXT, "".join(f"{text}\n" for text in problems).encode()
        return HTTPStatus.OK, TEXT, b"ok\n"

    def _current(self) -> Collector:
        """Return the cached metrics, refreshed if stale. Concurrent requests share one refresh."""
        with self._lock:
            if time.monotonic() - self._read_at >= CACHE_S:
                processes, answers = self._read("gossip", "worker", "gateway")
                systems = {
                    process.name: self._system_metrics(process.pid) for process in processes if process.pid
                }
                self._metrics = _StaticCollector(families(processes, answers, systems))
                self._read_at = time.monotonic()
            return self._metrics

    def _system_metrics(self, pid: int) -> list[Metric]:
        """CPU time, memory and open files of a process, from /proc."""
        self._pid = pid
        return list(self._system.collect())


class _StaticCollector(Collector):
    def __init__(self, metrics: list[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


class MetricsServer(WebServer):
    """Serves these pages; see WebServer."""

    def __init__(self, listen: Endpoint, pages: Pages) -> None:
        self.pages = pages
        super().__init__(RESOLVER.own_address(listen.host), listen.port, _Handler)


class _Handler(WebHandler):
    server: MetricsServer

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        self.respond(*self.server.pages.page(path, self.headers.get("Accept", "")))

    do_HEAD = do_GET

    def _refuse(self) -> None:
        content = b"only GET and HEAD are possible\n"
        self.respond(HTTPStatus.METHOD_NOT_ALLOWED, TEXT, content, {"Allow": "GET, HEAD"})

    do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = _refuse
