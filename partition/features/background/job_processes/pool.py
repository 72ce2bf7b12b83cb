"""Assigns jobs to processes, and kills those that time out, stay idle or have outdated code.

A process starts only if its plugin has no idle one, so the queues' limits on running jobs bound the pool.

Invariant: every job has exactly one result, unless the pool is stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
lazy import asyncio

from msgspec import Struct

from connserver.errors import ClientError
from connserver.limits import JOB_PROCESS_IDLE_S, JOB_PROCESS_START_S
from connserver.plugin.results import Result
from connserver.protocol.model import Value
from connserver.system import IMPORT_TIME_FACTOR
from partition.features.background.job_attempts import report_failure
from partition.features.background.job_processes.child import Child, Event, Exited
from partition.features.background.job_processes.messages import Finished, NearTimeout, Run, Settings, Started
from partition.kernel.handlers.effects import Background
from partition.kernel.handlers.log_attribution import log_as
from partition.kernel.handlers.methods import BackgroundFunction

OnResult = Callable[[Value, ClientError | None], None]


class _Job(Struct):
    function: BackgroundFunction
    work: Background
    on_result: OnResult
    reuses_process: bool
    """Whether it was given to an idle process, instead of a new one."""
    has_started: bool = False
    stack: str = ""
    """Where it was shortly before its timeout, or ""."""


class ProcessPool:
    """The job processes of a primary. `report` records an incident, and returns its number.

    A worker that can stop in a debugger clears `has_timeouts`.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, settings: Settings, report: Callable[[str], str]
    ) -> None:
        self.has_timeouts = True
        self._loop = loop
        self._settings = settings
        self._report = report
        self._folders: set[str] = set()
        """The code folders of the current plugins. A process runs the code of only one folder."""
        self._children: dict[Child, _Job | None] = {}
        """The job of each process, or None while it is idle.

        The oldest process comes first and is preferred, so that surplus ones stay idle and exit.
        """
        self._timers: dict[Child, asyncio.TimerHandle] = {}
        """Each process has exactly one timeout: for its start, for its job, or for being idle."""

    def use(self, functions: Iterable[BackgroundFunction]) -> None:
        """Keep only the processes with the code of these functions. Others finish their jobs first."""
        self._folders = {function.folder for function in functions}
        for child in self._idle():
            if child.folder not in self._folders:
                self._kill(child)

    def start(self, function: BackgroundFunction, work: Background, on_result: OnResult) -> None:
        """Begin a job. `on_result` is called later, in the event loop."""
        idle = next((child for child in self._idle() if child.folder == function.folder), None)
        child = idle or Child(function.folder, self._settings, self._post)
        self._children[child] = _Job(function, work, on_result, reuses_process=idle is not None)
        self._set_timer(child, JOB_PROCESS_START_S * IMPORT_TIME_FACTOR)
        child.run(Run(function.folder, function.name, work.arguments, work.is_login))

    def stop(self) -> None:
        """Kill all processes. Their jobs get no result."""
        for child in list(self._children):
            self._kill(child)

    def _idle(self) -> list[Child]:
        return [child for child, job in self._children.items() if job is None]

    def _kill(self, child: Child) -> None:
        del self._children[child]
        self._timers.pop(child).cancel()
        child.kill()

    def _post(self, child: Child, event: Event) -> None:
        with suppress(RuntimeError):  # the worker's event loop is closed
            self._loop.call_soon_threadsafe(self._on_event, child, event)

    def _on_event(self, child: Child, event: Event) -> None:
        if (job := self._children.get(child)) is None:  # it was killed while the event was in flight
            return
        match event:
            case Started():
                job.has_started = True
                self._set_timer(child, job.function.process_timeout_s)
            case NearTimeout():
                job.stack = event.stack
            case Finished():
                if event.is_reusable and child.folder in self._folders:
                    self._children[child] = None
                    self._set_timer(child, JOB_PROCESS_IDLE_S)
                else:
                    self._kill(child)
                self._deliver(job, event)
            case Exited() if job.reuses_process and not job.has_started:  # it had died while it was idle
                self._kill(child)
                self.start(job.function, job.work, job.on_result)
            case Exited():
                verb = "has ended" if job.has_started else "could not start"
                details = f"Its process {verb}: {event.reason}. The worker's log has its output."
                self._fail(child, job, details, is_timeout=False)

    def _set_timer(self, child: Child, delay_s: float) -> None:
        if child in self._timers:
            self._timers[child].cancel()
        self._timers[child] = self._loop.call_later(delay_s, partial(self._on_timer, child))

    def _on_timer(self, child: Child) -> None:
        if (job := self._children[child]) is None:
            self._kill(child)
        elif self.has_timeouts:
            problem = (
                f"no result within timeout_s={job.function.process_timeout_s:g}"
                if job.has_started
                else f"the plugin was not imported within {JOB_PROCESS_START_S * IMPORT_TIME_FACTOR} s"
            )
            self._fail(child, job, f"{job.stack}TimeoutError: {problem}", is_timeout=True)

    def _fail(self, child: Child, job: _Job, details: str, *, is_timeout: bool) -> None:
        self._kill(child)
        error = report_failure(
            job.function, lambda what: self._report(f"{what}\n{details}"), is_timeout=is_timeout
        )
        job.on_result(None, error)

    def _deliver(self, job: _Job, finished: Finished) -> None:
        with log_as(job.function.plugin, job.function.version):
            incident = self._report(finished.incident) if finished.incident else None
        result = Result.from_message({**finished.result, "incident": incident})
        job.on_result(result.value, result.failure())
