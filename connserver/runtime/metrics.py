"""The metrics of a process, and the local socket from which the metrics process reads them.

Metrics are read only when /metrics is requested, and most are computed from the process's state at that time.
The socket exists only if `[metrics] listen` is set.
"""

from __future__ import annotations

import asyncio
import contextlib
from bisect import bisect_left
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

from connserver.protocol.records import Row, field, pack_record
from connserver.runtime.metric_catalogue import METRICS
from connserver.telemetry import logs
from connserver.telemetry.background_writer import MissingLines
from connserver.transport.streams import StreamServer
lazy from connserver.config import Locations
lazy from connserver.runtime.process import ProcessOptions

LOOP_PROBE_INTERVAL_S: Final = 1.0
"""Interval of the timer that measures how late the event loop runs."""

Value = float | list[float]
"""A number or, for a histogram, the sum followed by the count of each bucket."""
Sample = tuple[str, tuple[str, ...], Value]
"""The name of a metric in the catalogue, the values of its labels, and its value."""


class Answer(Row):
    """A process's reply on its metrics socket. `problem` says why it cannot serve, or is ""."""

    problem: str = ""
    samples: list[Sample] = field(default_factory=list)


log = logs.get_logger(__name__)


class Histogram:
    """Counts durations in the buckets that the catalogue has for the metric `name`."""

    __slots__ = ("_bounds", "_counts", "_sum")

    def __init__(self, name: str) -> None:
        self._bounds = METRICS[name].bounds
        self._counts = [0] * (len(self._bounds) + 1)
        self._sum = 0.0

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self._counts[bisect_left(self._bounds, seconds) if seconds > self._bounds[0] else 0] += 1
        self._sum += seconds

    def value(self) -> list[float]:
        """Return the histogram as the value of a `Sample`."""
        return [self._sum, *self._counts]


def metrics_socket(locations: Locations, process: str) -> Path:
    """The socket at which the metrics of a process can be read."""
    return Path(locations.run_dir(), f"m-{process}.sock")


class MetricsSocket:
    """Answers each connection with the metrics of this process, and closes it.

    `collect()` returns them, `problem()` why this process cannot serve, or "".
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        options: ProcessOptions,
        collect: Callable[[], Iterable[Sample]],
        problem: Callable[[], str] = lambda: "",
    ) -> None:
        self._loop = loop
        self._collect = collect
        self._problem = problem
        self._delay = Histogram("connserver_loop_delay_seconds")
        self._server: StreamServer | None = None
        self._timer: asyncio.Handle | None = None
        if options.config.metrics.listen:
            self._due = loop.time()
            self._measure_delay()
            self._open(metrics_socket(options.locations, options.name))

    def close(self) -> None:
        """Close the socket."""
        if self._timer is not None:
            self._timer.cancel()
        if self._server is not None:
            self._server.close()

    def _open(self, path: Path) -> None:
        try:
            self._server = StreamServer(self._loop, str(path), lambda: _ReplyProtocol(self._answer))
        except OSError as error:
            log.error("metrics.cannot_listen", path=str(path), reason=str(error))

    def _measure_delay(self) -> None:
        now = self._loop.time()
        self._delay.observe(max(0.0, now - self._due))
        self._due = now + LOOP_PROBE_INTERVAL_S
        self._timer = self._loop.call_at(self._due, self._measure_delay)

    def _answer(self) -> bytes:
        common: list[Sample] = [
            ("connserver_loop_delay_seconds", (), self._delay.value()),
            ("connserver_log_lines_suppressed_total", (), MissingLines.suppressed),
            ("connserver_log_lines_lost_total", (), MissingLines.lost),
        ]
        return pack_record(Answer(self._problem(), [*common, *self._collect()]))


class _ReplyProtocol(asyncio.Protocol):
    def __init__(self, answer: Callable[[], bytes]) -> None:
        self._answer = answer

    def connection_made(self, transport: Any) -> None:
        with contextlib.closing(transport):
            try:
                transport.write(self._answer())
            except Exception as error:  # metrics must not end the process
                log.error("metrics.failed", **logs.describe(error))
