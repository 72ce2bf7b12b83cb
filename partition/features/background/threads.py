"""Runs the background functions of plugins (`ctx.background`) in threads or processes.

They may block, for example on a disk or another server, while the group's single thread continues. The result
comes back as an internal call. Each queue is bounded; further jobs fail with `overloaded`. The default queue
is first come, first served, and named queues are fair between addresses and users. Durable jobs are queued
by their group instead, so their attempts start at once.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple
lazy import asyncio

from msgspec.structs import replace

from connserver.errors import ClientError
from connserver.limits import BACKGROUND_JOBS, BACKGROUND_QUEUE_JOBS, BACKGROUND_THREADS, LOGIN_THREADS
from connserver.protocol.model import Value
from partition.features.background.fair_queue import FairQueue
from partition.features.background.job_attempts import JobAttempts, report_failure, without_message
from partition.features.background.job_processes.pool import ProcessPool
from partition.kernel.handlers.effects import Background
from partition.kernel.handlers.hang_guard import HangGuard, JobNote
from partition.kernel.handlers.log_attribution import log_as
from partition.kernel.handlers.methods import BackgroundFunction, DurableFunction
from partition.messages.callers import Caller

OnResult = Callable[[Background, Caller, Value, ClientError | None], None]


class _Job(NamedTuple):
    function: BackgroundFunction
    work: Background
    caller: Caller
    note: JobNote


class _Pool:
    """A queue and the threads that serve it. A job in a process takes the place of a thread."""

    def __init__(self, threads: int, capacity: int) -> None:
        self.executor = ThreadPoolExecutor(threads, "background")
        self.idle_threads = threads
        self.waiting = FairQueue[_Job](capacity)


class BackgroundWork:
    """Runs `Background` effects and passes each result to `on_result`, in the event loop."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        functions: Mapping[str, BackgroundFunction],
        on_result: OnResult,
        on_incident: Callable[[str, BaseException], str],
        hang_guard: HangGuard,
        processes: ProcessPool,
    ) -> None:
        self.processes = processes
        self._hang_guard = hang_guard
        self.attempts = JobAttempts(loop, on_incident)
        self._loop = loop
        self.folders: dict[int, str] = {}
        """The code of each unfinished job, by the identity of its work. Reloads must not delete it."""
        self._deliver = on_result
        self._on_incident = on_incident
        self._pools: dict[tuple[str, int], _Pool] = {}
        """By the name of the queue and its declared threads. The default queue has the name ""."""
        self._is_stopped = False
        self.use(functions)

    def use(self, functions: Mapping[str, BackgroundFunction]) -> None:
        """Adopt the attached plugins' functions, by full name."""
        self.functions = functions
        self.processes.use(functions.values())

    def start(self, work: Background, caller: Caller) -> None:
        """Run the function as soon as a thread is free."""
        function = self.functions.get(work.function)
        if function is None or (work.job and not isinstance(function, DurableFunction)):
            error = ClientError(
                "unknown_method", f"no attached plugin has the background function {work.function}"
            )
            self._loop.call_soon(self._on_result, work, caller, None, error)
            return
        try:
            note = self._hang_guard.admit_job(function, caller, work.address)
        except ClientError as quarantined:
            self._loop.call_soon(self._on_result, work, caller, None, quarantined)
            return
        self.folders[id(work)] = function.folder
        if isinstance(function, DurableFunction):
            on_result = partial(self._on_result, work, caller)
            if function.process_timeout_s:
                self.processes.start(function, work, on_result)
            else:
                self.attempts.start(function, work.arguments, note, on_result)
            return
        if work.is_login and not function.queue:
            # Anyone can send logins, so they need a short, fair queue that no other work depends on.
            function = replace(function, queue=f"login {function.name}", threads=LOGIN_THREADS)
        pool = self._pool(function)
        # The default queue gives all jobs the same sender, which makes it first come, first served.
        address, user = (work.address, caller.user) if function.queue else ("", 0)
        dropped = pool.waiting.push(address, user, _Job(function, work, caller, note))
        if dropped is not None:
            reason = f"too many background jobs are waiting for {dropped.function.name}; retry later"
            error = ClientError("overloaded", reason, retry_after_ms=1000)
            self._loop.call_soon(self._on_result, dropped.work, dropped.caller, None, error)
        self._start_next(pool)

    def _on_result(self, work: Background, caller: Caller, value: Value, error: ClientError | None) -> None:
        self.folders.pop(id(work), None)
        self._deliver(work, caller, value, error)

    def stop(self) -> None:
        """Cancel the jobs that have not started, and kill the processes."""
        self._is_stopped = True
        self.folders.clear()
        self.attempts.stop()
        self.processes.stop()
        for pool in self._pools.values():
            pool.executor.shutdown(wait=False, cancel_futures=True)

    def _pool(self, function: BackgroundFunction) -> _Pool:
        key = (function.queue, function.threads)
        if key not in self._pools:
            if function.queue:
                self._pools[key] = _Pool(function.threads, BACKGROUND_QUEUE_JOBS)
            else:
                self._pools[key] = _Pool(BACKGROUND_THREADS, BACKGROUND_JOBS - BACKGROUND_THREADS)
        return self._pools[key]

    def _start_next(self, pool: _Pool) -> None:
        if pool.idle_threads and pool.waiting and not self._is_stopped:
            pool.idle_threads -= 1
            job = pool.waiting.pop()
            if job.function.process_timeout_s:
                function = self._reloaded(job.function)
                self.folders[id(job.work)] = function.folder
                self.processes.start(function, job.work, partial(self._finish, pool, job))
            else:
                pool.executor.submit(self._run, pool, job)

    def _reloaded(self, function: BackgroundFunction) -> BackgroundFunction:
        """Prefer the current version for a job that has waited, so that it can reuse a process."""
        current = self.functions.get(function.name, function)
        return current if current.process_timeout_s and not isinstance(current, DurableFunction) else function

    def _run(self, pool: _Pool, job: _Job) -> None:
        """Run a job on a thread of the pool, and pass its result to the event loop."""
        with job.note(), log_as(job.function.plugin, job.function.version):
            value, error = self._call(job.function, job.work)
        self._loop.call_soon_threadsafe(self._finish, pool, job, value, error)

    def _call(self, function: BackgroundFunction, work: Background) -> tuple[Value, ClientError | None]:
        try:
            return function.call(work.arguments), None
        except ClientError as refusal:
            return None, refusal
        except BaseException as failure:  # including SystemExit, which would end the thread without a result
            shown = without_message(failure) if work.is_login else failure
            return None, report_failure(function, lambda what: self._on_incident(what, shown))

    def _finish(self, pool: _Pool, job: _Job, value: Value, error: ClientError | None) -> None:
        pool.idle_threads += 1
        self._start_next(pool)
        self._on_result(job.work, job.caller, value, error)
