"""Runs a host's periodic job, such as backups, as a process of the supervisor.

The process is always ready, so that neither a start nor a rolling restart waits for the job. A job decides
from the wall clock and its own files whether it is due, so it catches up after downtime or a clock change.
"""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress
from typing import Final, Protocol, runtime_checkable

import psutil
from msgspec import to_builtins

from connserver.cluster.backup_progress import BackupProgress
from connserver.cluster.states import CHECKING
from connserver.runtime.hangup import Hangup
from connserver.runtime.process import SUPERVISOR_GONE, Lifeline, ProcessOptions

POLL_INTERVAL_S: Final = 30.0


class PeriodicJob(Protocol):
    """Work that is due from time to time. Its attributes are read while `run` is in progress."""

    last_success: str
    """Shown as the endpoint of the process."""
    problem: str
    """Why the job fails and what to do, or "". It raises an alert."""
    problem_code: str
    """Identifies a `problem` that programs must recognize, or is ""."""
    stall_s: float
    stall_problem: str
    """Reported while a run takes longer than `stall_s`."""

    def run(self, now: float, *, retry_now: bool) -> None:
        """Do the work if it is due. With `retry_now`, the delay after a failure is over."""


@runtime_checkable
class ReportsProgress(Protocol):
    """A `PeriodicJob` that also tells `status` how recent the backups are."""

    @property
    def progress(self) -> BackupProgress:
        """Read after each run."""


@runtime_checkable
class Finishes(Protocol):
    """A `PeriodicJob` that has work to do at a graceful stop."""

    def finish(self) -> None:
        """Must return within the supervisor's grace period."""


async def _repeat(job: PeriodicJob, lifeline: Lifeline, retry: asyncio.Event, interval_s: float) -> None:
    while True:
        retry_now = retry.is_set()
        retry.clear()
        finished = _start_run(job, retry_now=retry_now)
        while not (await asyncio.wait([finished], timeout=job.stall_s))[0]:
            lifeline.ready(job.last_success, job.stall_problem)
        finished.result()
        lifeline.ready(job.last_success, job.problem, job.problem_code)
        if isinstance(job, ReportsProgress):
            lifeline.measured({"backup": to_builtins(job.progress)})
        with suppress(TimeoutError):
            await asyncio.wait_for(retry.wait(), interval_s)


def _start_run(job: PeriodicJob, *, retry_now: bool) -> asyncio.Future[None]:
    """Run the job in a daemon thread, so that the process can exit in the middle of it."""
    loop = asyncio.get_running_loop()
    finished: asyncio.Future[None] = loop.create_future()

    def run() -> None:
        try:
            job.run(time.time(), retry_now=retry_now)
        except Exception as error:
            loop.call_soon_threadsafe(finished.set_exception, error)
        else:
            loop.call_soon_threadsafe(finished.set_result, None)

    threading.Thread(target=run, name="job", daemon=True).start()
    return finished


async def _serve(
    loop: asyncio.AbstractEventLoop, options: ProcessOptions, job: PeriodicJob, interval_s: float
) -> None:
    retry = asyncio.Event()
    is_graceful = False

    def stop(reason: str) -> None:
        nonlocal is_graceful
        is_graceful = reason != SUPERVISOR_GONE
        repeating.cancel()

    lifeline, hangup = Lifeline(loop, options, stop), Hangup(loop, retry.set, None)
    lifeline.ready(f"{job.last_success} {CHECKING}".strip(), job.problem)
    repeating = loop.create_task(_repeat(job, lifeline, retry, interval_s))
    try:
        with suppress(asyncio.CancelledError):
            await repeating
        if is_graceful and isinstance(job, Finishes):
            job.finish()
    finally:
        for program in psutil.Process().children(recursive=True):
            with suppress(psutil.Error):
                program.kill()
        hangup.close()
        lifeline.close()


def run_periodically(options: ProcessOptions, job: PeriodicJob, interval_s: float = POLL_INTERVAL_S) -> int:
    """Run a job until the supervisor stops this process; returns the exit status. SIGHUP retries it."""
    loop = asyncio.new_event_loop()
    loop.run_until_complete(_serve(loop, options, job, interval_s))
    return 0
