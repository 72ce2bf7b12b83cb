"""Runs the supervisor of this host, and reports its state until all processes have stopped."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from connserver import system
from connserver.admin.copies import enable_detection
from connserver.admin.host.blockers import SETTLE_S, StartupBlockers, read_blockers
from connserver.admin.host.checks.ports import refuse_taken_endpoints
from connserver.admin.host.checks.prerequisites import refuse_new_pooler, refuse_renamed_node, remember_file
from connserver.admin.host.checks.retired_levels import refuse_retired_peers
from connserver.admin.host.held_retentions import hold_retentions
from connserver.admin.host.startup_progress import progress
from connserver.admin.restore.journal import refuse_during_restore
from connserver.cluster.messages import ProcessRecord
from connserver.cluster.states import BACKUP, CERTIFICATES, NOTIFIER
from connserver.errors import ClusterError, ConnServerError
from connserver.runtime import hangup

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations
    from connserver.storage.lock import StateLock
    from connserver.supervisor.interface.process import Supervisor

    Companion = Callable[[Supervisor], Coroutine[Any, Any, None]]

CONSOLE_MODULE: Final = "connserver.console.process"
SQL_MODULE: Final = "connserver.admin.sql.process"
JOB_MODULES: Final = {
    CERTIFICATES: "connserver.supervisor.certificates.process",
    BACKUP: "connserver.admin.backup.scheduled",
    NOTIFIER: "connserver.admin.notifier.process",
}
"""The entry modules of optional processes. They are named here because most are above the supervisor."""
TASK_FAILED: Final = "supervisor.task_failed"
UPDATE_DELAY_S: Final = 0.02
"""Changes to the process table within this time are reported together."""
POLL_INTERVAL_S: Final = 0.5
"""Interval for updating the progress of a start, also without changes."""
FOLDER_CHECK_INTERVAL_S: Final = 2.0
"""Interval for checking that the state directory still exists."""


class Reporter:
    """Receives the state of a supervisor, to show it or pass it on."""

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """Report the process table during the start, and return whether the start is complete."""
        raise NotImplementedError

    def start_failure(self, records: Sequence[ProcessRecord]) -> str:
        """Return a reason to abandon a start that the cluster itself would continue, or ""."""
        return ""

    def cannot_serve(self, records: Sequence[ProcessRecord], blockers: StartupBlockers) -> None:
        """Report that the processes are running, but the start is blocked by something outside this host."""

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """Report that the start is complete: every process is ready or has failed."""

    def note(self, event: str, name: str, detail: str) -> None:
        """Report a log event of the supervisor about a process."""

    def alive(self) -> None:
        """Report that the supervisor is responsive. Called every FOLDER_CHECK_INTERVAL_S after the start."""

    def stopping(self, records: Sequence[ProcessRecord]) -> None:
        """Report the process table during the shutdown."""

    def end(self, failure: str) -> None:
        """Report that all processes have stopped. `failure` is the reason, or "" if the operator stopped
        them.
        """


def run_supervisor(
    config: ClusterConfig,
    reporter: Reporter,
    companion: Companion | None = None,
    tasks: Mapping[str, str] | None = None,
) -> int:
    """Run the supervisor until it is stopped; returns the exit status.

    `companion` is a coroutine that runs beside it; `tasks` has the modules of roles that the companion can
    run with `Supervisor.run_task`.
    """
    from connserver import telemetry
    from connserver.config import Locations
    from connserver.config.memory_folder import provide_memory_folder
    from connserver.storage.lock import StateLock
    from connserver.supervisor.interface.settings import begin_with
    from connserver.system.event_loop import new_standard_loop
    from connserver.telemetry.background_writer import BackgroundWriter

    locations = Locations(config)
    with (
        StateLock(locations.cluster_dir) as lock,
        open(locations.log_file("supervisor"), "ab", buffering=0, opener=system.open_descriptor) as log_file,
        provide_memory_folder(locations.cluster_dir),
    ):
        refuse_during_restore(config)
        refuse_renamed_node(config, locations.cluster_dir)
        refuse_retired_peers(config)
        refuse_new_pooler(config, locations.cluster_dir)
        enable_detection(config)
        config = begin_with(hold_retentions(config), locations)
        locations = Locations(config)
        refuse_taken_endpoints(config)
        remember_file(config, locations.cluster_dir)
        first = config.host_nodes[0].name
        stream = BackgroundWriter(log_file.write, locations.log_spool("supervisor"))

        def log_as(config: ClusterConfig) -> None:
            form = config.log.format
            level = config.log.level
            telemetry.configure(node=first, name="supervisor", format=form, level=level, stream=stream)

        log_as(config)
        try:
            with asyncio.Runner(loop_factory=new_standard_loop) as runner:
                monitor = _Monitor(runner.get_loop(), config, locations, reporter, tasks or {}, log_as)
                failure = runner.run(monitor.run(lock, companion))
        except ConnServerError:
            raise
        except Exception as error:
            failure = _report_crash(error, locations)
        finally:
            stream.flush()
            sys.excepthook = sys.__excepthook__  # telemetry's hook writes to the log, which is about to close
    reporter.end(failure)
    if failure:
        raise ClusterError(failure)
    return 0


def _report_crash(error: BaseException, locations: Locations) -> str:
    """Log the traceback of an exception in the supervisor; returns the message for the user."""
    from connserver import telemetry

    if isinstance(error, ConnServerError):
        return str(error)
    if isinstance(error, BrokenPipeError):
        return "the program that reads the output has exited"
    telemetry.get_logger(__name__).log(logging.ERROR, "process.exception", {}, error)
    return (
        f"the supervisor failed with {type(error).__name__}: {error}; the traceback is in "
        f"{locations.log_file('supervisor')}"
    )


class _Monitor:
    """Runs a supervisor, reports its state, and stops it on signals or if the start fails."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: ClusterConfig,
        locations: Locations,
        reporter: Reporter,
        tasks: Mapping[str, str],
        on_settings: Callable[[ClusterConfig], None],
    ) -> None:
        from connserver.cluster.states import CONSOLE, SQL
        from connserver.supervisor.interface.process import MODULES, Supervisor

        self._reporter = reporter
        self._config = config
        self._locations = locations
        self._is_up = False
        self._has_all_nodes = len(config.host_nodes) == len(config.nodes)
        self._is_stopping = False
        self._failure = ""
        self._loop = loop
        self._update_pending = False
        self._supervisor: Supervisor = Supervisor(
            loop,
            config,
            locations,
            modules={**MODULES, CONSOLE: CONSOLE_MODULE, SQL: SQL_MODULE, **JOB_MODULES, **tasks},
            on_change=self._schedule_update,
            on_note=reporter.note,
            on_settings=on_settings,
        )
        loop.set_exception_handler(self._callback_failed)
        system.on_interrupt(loop, self._interrupt)
        system.on_stop_request(loop, self._stop)
        self._hangup = hangup.Hangup(loop, self._supervisor.read_again, self._stop)

    async def run(self, lock: StateLock, companion: Companion | None) -> str:
        """Run until all processes have stopped; returns the reason, or "" if the user has stopped them."""
        tasks = [asyncio.ensure_future(companion(self._supervisor))] if companion else []
        tasks.append(asyncio.ensure_future(self._poll(lock)))
        for task in tasks:
            task.add_done_callback(self._task_ended)
        try:
            await self._supervisor.run()
        finally:
            self._hangup.close()
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        return self._failure or self._supervisor.removed

    def _task_ended(self, task: asyncio.Future[None]) -> None:
        """Abandon the start if a task fails, because it could never complete. A cluster that is up keeps
        serving.
        """
        error = None if task.cancelled() else task.exception()
        if error is None:
            return
        message = _report_crash(error, self._locations)
        if self._is_up:
            self._reporter.note(TASK_FAILED, "supervisor", message)
        else:
            self._failure = self._failure or message
            self._stop()

    def _callback_failed(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Abort the start after an exception, which may leave a half-started process that a shutdown would
        wait for.
        """
        error = context.get("exception")
        if self._is_up or error is None or "handle" not in context:
            loop.default_exception_handler(context)
        elif isinstance(error, BrokenPipeError):
            self._failure = _report_crash(error, self._locations)
            self._stop()
        else:
            self._supervisor.abort(error)

    async def _poll(self, lock: StateLock) -> None:
        """Update the progress of the start at intervals; after it, check that the state directory exists."""
        blockers = StartupBlockers()
        begun = self._loop.time()
        since = begun
        while not self._is_up:
            await asyncio.sleep(POLL_INTERVAL_S)
            self._update()
            is_soon_up = self._has_all_nodes and self._loop.time() - begun < SETTLE_S
            if self._is_up or is_soon_up:
                continue
            before = blockers
            blockers = await asyncio.to_thread(read_blockers, self._config, self._locations)
            if blockers != before:
                since = self._loop.time()
            elif self._loop.time() - since >= SETTLE_S and not self._is_up:
                self._reporter.cannot_serve(self._supervisor.records(), blockers)
        while lock.in_place:
            self._reporter.alive()
            await asyncio.sleep(FOLDER_CHECK_INTERVAL_S)
        self._failure = (
            f"{lock.path} was deleted while the cluster ran; the next start will have no game data"
        )
        self._stop()

    def _stop(self, *, at_once: bool = False) -> None:
        """Stop all processes. systemd repeats SIGTERM, so a second call changes nothing by itself."""
        self._is_stopping = True
        self._supervisor.stop(at_once=at_once)

    def _interrupt(self) -> None:
        """Handle Ctrl-C. The second one kills the processes that have nothing to save."""
        self._stop(at_once=self._is_stopping)

    def _schedule_update(self) -> None:
        if not self._update_pending:
            self._update_pending = True
            self._loop.call_later(UPDATE_DELAY_S, self._update)

    def _update(self) -> None:
        self._update_pending = False
        records = self._supervisor.records()
        if self._is_stopping:
            self._reporter.stopping(records)
            return
        now = progress(records)
        if self._is_up:
            has_failed = now.nothing_left
        else:
            has_failed = now.hopeless or (self._has_all_nodes and bool(now.unserved))
        if has_failed:
            self._failure = now.reasons
            self._stop()
        elif not self._is_up and (failure := self._reporter.start_failure(records)):
            self._failure = failure
            self._stop()
        elif not self._is_up and self._reporter.starting(records):
            self._reporter.up(records)
            self._is_up = True
