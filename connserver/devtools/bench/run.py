"""Runs one workload: starts the generator processes, collects their reports, and shuts them down.

All generators report on the same schedule, so their reports are read round-robin.
"""

from __future__ import annotations

import contextlib
import json
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, replace
from types import FrameType
from typing import Any, Final

from connserver import system
from connserver.devtools.bench import wire
from connserver.devtools.bench.cost import ServerProcesses
from connserver.devtools.bench.job import Job
from connserver.devtools.bench.reporter import REPORT_INTERVAL_S
from connserver.devtools.bench.result import GAME_FULL_REMEDY, GAME_FULL_TEXT, Result, add, notes
from connserver.errors import ClusterError

WARM_UP_REPORTS: Final = 4
START_DELAY_S: Final = 0.2

Show = Callable[[int, str], None]
"""Receives the number of reports completed since the last call, and a status text."""


class Interruption:
    """A SIGINT handler: the first signal ends the workload gracefully, and the second ends the program."""

    def __init__(self) -> None:
        self.happened = False
        self.stop: Callable[[], None] = lambda: None

    def __call__(self, number: int, frame: FrameType | None) -> None:
        """Handle the signal."""
        if self.happened:
            raise KeyboardInterrupt
        self.happened = True
        self.stop()

    @contextlib.contextmanager
    def handled(self) -> Iterator[None]:
        """Install the handler for the duration of the block."""
        previous_handler = signal.signal(signal.SIGINT, self)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, previous_handler)


class Generators:
    """The processes that run one job's clients.

    They are outside the terminal's process group, so Ctrl-C reaches only this program. They log their clients
    out when their input ends.
    """

    def __init__(self, job: Job, processes: int) -> None:
        module = "script_generator" if job.script else "generator"
        command = [sys.executable, "-P", "-m", f"connserver.devtools.bench.{module}"]
        self._processes: list[subprocess.Popen[str]] = []
        for first in range(processes):
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                encoding="utf-8",
                **system.OWN_PROCESS_GROUP,
            )
            self._processes.append(process)
            part = replace(job, first=first, step=processes, rate=job.rate / processes)
            self._write(process, json.dumps(asdict(part)))
        self._running = self._processes

    def __enter__(self) -> Generators:
        return self

    def __exit__(self, *exception: object) -> None:
        for process in self._processes:
            with contextlib.suppress(OSError):
                process.communicate()

    def broadcast(self, line: str) -> None:
        """Send a command to every process."""
        for process in self._processes:
            self._write(process, line)

    def until(self, key: str) -> Iterator[dict[str, Any]]:
        """Yield each running process's reports, up to and including the first that contains `key`."""
        for process in self._running:
            report: dict[str, Any] = {}
            while key not in report and "end" not in report:
                report = self._next(process)
                yield report

    def interval(self) -> list[dict[str, Any]]:
        """Return the next report of each process that is still running."""
        return [self._next(process) for process in self._running]

    def _next(self, process: subprocess.Popen[str]) -> dict[str, Any]:
        assert process.stdout is not None
        line = process.stdout.readline()
        if not line:
            raise ClusterError("a load generator process failed; see its output above")
        report: dict[str, Any] = json.loads(line)
        if "end" in report:
            self._running = [other for other in self._running if other is not process]
        return report

    @staticmethod
    def _write(process: subprocess.Popen[str], line: str) -> None:
        assert process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            process.stdin.write(f"{line}\n")
            process.stdin.flush()


def reports(seconds: float) -> int:
    """Return how many reports each generator writes during the warm-up and a measurement of this length."""
    return WARM_UP_REPORTS + max(round(seconds / REPORT_INTERVAL_S), 1)


def run(
    job: Job,
    seconds: float,
    servers: ServerProcesses,
    interruption: Interruption,
    show: Show,
    *,
    processes: int = 1,
    limits: Mapping[str, Any] | None = None,
) -> Result:
    """Run a workload and return its result. After SIGINT, the result covers the time until then."""
    processes = min(processes, job.clients)
    result = Result(job.load, job.title, rate=job.rate, generators=processes)
    with Generators(job, processes) as generators:
        interruption.stop = lambda: generators.broadcast("stop")
        if interruption.happened:
            generators.broadcast("stop")
        _wait_for_logins(generators, result, show)
        if result.clients and not interruption.happened:
            _measure(generators, result, reports(seconds), servers, show)
        generators.broadcast("stop")
        for report in generators.until("end"):
            add(result, [report], measured=False)
        interruption.stop = lambda: None
    if not result.clients and not interruption.happened:
        problems = "; ".join(result.errors) or "no reply"
        if GAME_FULL_TEXT in problems:
            problems += f", or {GAME_FULL_REMEDY}"
        raise ClusterError(f"{job.load}: no client could log in and begin: {problems}")
    if job.script and not result.timeline and not interruption.happened:
        problems = "; ".join(result.errors) or "`play` must keep playing until it is cancelled"
        raise ClusterError(f"{job.title}: the bots ended before the measurement began: {problems}")
    if job.load == "rooms" and result.expected > result.received:
        result.errors["room messages that did not arrive"] += result.expected - result.received
    size = len(b"".join(wire.request(job.request("r" * 20)))) if job.load not in ("logins", "script") else 0
    result.notes = notes(result, job, limits or {}, size)
    return result


def _wait_for_logins(generators: Generators, result: Result, show: Show) -> None:
    """Wait until all clients have logged in, or failed to."""
    for report in generators.until("ready"):
        add(result, [report], measured=False)
        result.clients += report.get("ready", 0)
        show(0, f"{result.clients + report.get('entered', 0)} clients have logged in")


def _measure(
    generators: Generators, result: Result, count: int, servers: ServerProcesses, show: Show
) -> None:
    """Start the load, and collect the reports of the warm-up and of the measured time."""
    generators.broadcast(f"go {time.monotonic() + START_DELAY_S}")
    before: dict[str, float] = {}
    started_at = 0.0
    own_cpu = [0.0]
    for number in range(1, count + 1):
        newest = generators.interval()
        add(result, newest, measured=number > WARM_UP_REPORTS)
        show(1, f"{sum(report['done'] for report in newest) / REPORT_INTERVAL_S:,.0f}/s")
        if number == WARM_UP_REPORTS:
            started_at = time.monotonic()
            before = servers.seconds()
            own_cpu = [report["cpu_s"] for report in newest]
        if any("end" in report for report in newest):
            break
    if not result.timeline:
        return
    # Reports are read a little later than they are made, so this is the average over nearly the same time.
    after = servers.seconds()
    share = result.seconds / (time.monotonic() - started_at)
    result.cpu_s = {kind: (after[kind] - before[kind]) * share for kind in after}
    used = [report["cpu_s"] - first for report, first in zip(newest, own_cpu, strict=True)]
    result.generator_cores = max(used) * share / result.seconds
