"""The main loop of the storage process: runs the embedded PostgreSQL, or monitors an external one.

It is ready once the tables exist, so that workers can load their groups. If the embedded server exits, this
process exits with an error and the supervisor restarts it. A full disk, or an unreachable external server, is
reported and retried.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from math import inf
from typing import Final

from msgspec import to_builtins

from connserver import system, telemetry
from connserver.cluster.feature_levels import stored_feature_level
from connserver.errors import ConfigError, DatabaseUnreachable, StorageError
from connserver.runtime.free_space import disk_full_problem
from connserver.runtime.process import Lifeline, ProcessOptions
from connserver.storage.embedded import EmbeddedPostgres, Stage
from connserver.storage.history_files import MARKER, truncate_history
from connserver.storage.lock import LOCK_FILE, StateLock
from connserver.storage.replacement import external_dsn
from connserver.supervisor import disk_watch
from connserver.util.backoff import Backoff

POLL_INTERVAL_S: Final = 0.01
"""The polling interval while the server starts."""
LOCK_TIMEOUT_S: Final = 5.0
"""A killed storage process releases its lock within this time; a lock held longer is another cluster's."""
STOP_TIMEOUT_S: Final = 9.0
"""Time for the server to stop; the supervisor kills this process after ten seconds."""
CHECK_INTERVAL_S: Final = 5.0
"""The interval between health checks of an external server, and between start attempts on a full disk."""
DATA_CHECK_INTERVAL_S: Final = 2.0
"""The interval between checks that the embedded server's data directory still exists."""
NO_SPACE: Final = os.strerror(errno.ENOSPC)
NO_SHARED_MEMORY: Final = "could not resize shared memory segment"
"""The C library's text for a full disk. initdb and postgres report one only by printing it."""
RETRY_S: Final = Backoff(0.25, CHECK_INTERVAL_S)
"""The delay between attempts to reach an external server."""

log = telemetry.get_logger(__name__)


class Stopped(Exception):
    """The process was asked to stop while it waited for something."""


class StorageProcess:
    """The main loop of the storage process."""

    def __init__(self, loop: asyncio.AbstractEventLoop, options: ProcessOptions) -> None:
        self._loop = loop
        self._options = options
        self._stopped = asyncio.Event()
        self._lifeline = Lifeline(loop, options, self._on_stop)
        self._disks = disk_watch.DiskWatch(options.config, options.locations)

    async def run(self) -> int:
        """Run until asked to stop (returns 0) or until the embedded server fails (returns 1)."""
        _start_daemon_thread(self._watch_disks)
        try:
            if dsn := external_dsn(self._options.config):
                await self._watch(dsn)
            else:
                await self._run_embedded()
        except Stopped:
            return 0
        except (StorageError, OSError) as error:
            log.error("storage.failed", reason=str(error))
            return 1
        finally:
            self._lifeline.close()
        return 0

    def _on_stop(self, reason: str) -> None:
        log.info("process.stopping", reason=reason)
        self._stopped.set()

    def _watch_disks(self) -> None:
        while True:
            time.sleep(disk_watch.CHECK_INTERVAL_S)
            try:
                if usage := self._disks.check(time.time()):
                    fields = {"disks": usage.disks, "database": usage.database}
                    self._loop.call_soon_threadsafe(self._lifeline.measured, to_builtins(fields))
            except (OSError, ConfigError) as error:
                log.info("storage.not_measured", reason=str(error))

    # --- the embedded server --------------------------------------------------------------------

    async def _run_embedded(self) -> None:
        state = self._options.locations.storage_dir
        lock = await self._lock(StateLock(state))
        server = EmbeddedPostgres(state, lock=lock)
        try:
            await self._use_server(server)
        finally:
            server.stop(STOP_TIMEOUT_S)
            lock.release()

    async def _use_server(self, server: EmbeddedPostgres) -> None:
        """Run the server for this machine alone. Ends only with an exception."""
        await self._start(server)
        log.info("storage.ready", pid=server.pid)
        self._lifeline.ready("embedded")
        await self._wait_for_exit(server)

    async def _launch(self, server: EmbeddedPostgres) -> str:
        await self._run_in_thread(lambda: server.install(self._report_waiting))  # can take minutes
        self._require_state_directory()
        server.launch(self._lifeline.waiting)
        while server.poll() in (Stage.INITDB, Stage.STARTING):
            await self._pause(POLL_INTERVAL_S)
        return server.wait_ready()

    def _require_state_directory(self) -> None:
        """The workers of a deleted cluster would fill a new database, which the next cluster refuses."""
        folder = self._options.locations.cluster_dir
        if not (folder / LOCK_FILE).exists():
            raise StorageError(f"{folder} was deleted, so PostgreSQL is not started again")

    async def _start(self, server: EmbeddedPostgres) -> None:
        """Start the server, and wait for space if its disk is full."""
        while True:
            try:
                dsn = await self._launch(server)
                if (server.state / MARKER).exists():
                    await self._run_in_thread(lambda: truncate_history(server.state, server.dsn))
                await self._ensure_schema(dsn)
                return
            except StorageError as error:
                # Check the error too: a failed initdb frees its space, so the disk no longer looks full.
                # PostgreSQL's programs report a full disk only as text.
                if NO_SHARED_MEMORY in str(error):
                    raise StorageError(
                        f"{system.SHARED_MEMORY} is full; free up space there, or enlarge it: {error}"
                    ) from None
                if NO_SPACE not in str(error) and not disk_full_problem(server.state):
                    raise
                log.error("storage.disk_full", reason=str(error))
                self._lifeline.waiting(
                    f"PostgreSQL cannot start, because the disk of {server.state} is full: free up space, "
                    "for example with `cs-cluster storage free`. The start is retried automatically"
                )
                server.stop(STOP_TIMEOUT_S)
                await self._pause(CHECK_INTERVAL_S)

    async def _lock(self, lock: StateLock) -> StateLock:
        deadline = self._loop.time() + LOCK_TIMEOUT_S
        while True:
            try:
                return lock.acquire()
            except StorageError:
                if self._loop.time() >= deadline:
                    raise
                await self._pause(POLL_INTERVAL_S)

    async def _wait_for_exit(self, server: EmbeddedPostgres) -> None:
        watch = asyncio.ensure_future(self._run_in_thread(server.wait_for_exit))
        while not (await asyncio.wait([watch], timeout=DATA_CHECK_INTERVAL_S))[0]:
            self._require_data(server)  # its open connections would keep accepting writes for about a minute
        await watch
        server.poll()
        self._require_data(server)  # a server that loses its files can crash before the check above
        raise StorageError(
            f"PostgreSQL exited with status {server.exit_status}; see its log in {server.state}"
        )

    @staticmethod
    def _require_data(server: EmbeddedPostgres) -> None:
        if not server.has_data:
            raise StorageError(
                f"the database in {server.state} was deleted or moved. The workers refill an empty one, "
                "without the change history"
            )

    # --- monitoring -----------------------------------------------------------------------------

    async def _watch(self, dsn: str, description: str = "", max_failures: float = inf) -> None:
        """Report whether a server answers. `description` is given for an embedded one.

        Raises StorageError after `max_failures` in a row.
        """
        from connserver.storage.connection import describe_dsn

        ensured = False
        failures = 0
        while True:
            try:
                if ensured:
                    await self._run_in_thread(lambda: check_database(dsn))
                else:
                    await self._ensure_schema(dsn)
                    log.info("storage.ready", where=describe_dsn(dsn))
                    ensured = True
                failures = 0
                self._lifeline.ready(description or describe_dsn(dsn))
                if self._options.config.storage.idle_s and not description:
                    # Each check would wake the server. The archivers report an outage.
                    await self._stopped.wait()
                    return
                await self._pause(CHECK_INTERVAL_S)
            except StorageError as error:
                log.warning("storage.unreachable", reason=str(error))
                self._lifeline.waiting(
                    str(error), error.code if isinstance(error, DatabaseUnreachable) else ""
                )
                ensured = False  # the server may come back as a different one, without tables
                if (failures := failures + 1) >= max_failures:
                    raise
                await self._pause(RETRY_S.delay(failures))

    # --- waiting --------------------------------------------------------------------------------

    async def _ensure_schema(self, dsn: str) -> None:
        from connserver.storage.schema import ensure_schema

        config = self._options.config
        level = self._level()
        cluster = config.cluster
        await self._run_in_thread(
            lambda: ensure_schema(dsn, cluster.name, cluster.partition_groups, self._report_waiting, level)
        )
        self._disks.dsn = dsn
        if external_dsn(config) and config.replication.durability == "power":
            await self._run_in_thread(lambda: _warn_unless_durable(dsn))
        if not config.storage.sql_views:
            _start_daemon_thread(lambda: _remove_sql_views(dsn))

    def _level(self) -> int | None:
        nodes = self._options.config.host_nodes
        return stored_feature_level(self._options.locations.node_dir(node.name) for node in nodes)

    def _report_waiting(self, text: str) -> None:
        """Report from another thread what this process waits for."""
        self._loop.call_soon_threadsafe(self._lifeline.waiting, text)

    async def _run_in_thread(self, work: Callable[[], object]) -> None:
        """Run blocking work in a thread, which is abandoned if this process is asked to stop."""
        done: Future[object] = Future()
        done.set_running_or_notify_cancel()

        def run() -> None:
            try:
                done.set_result(work())
            except Exception as error:
                done.set_exception(error)

        _start_daemon_thread(run)
        await self._or_stopped(asyncio.wrap_future(done))

    async def _or_stopped(self, awaitable: Awaitable[object]) -> None:
        work = asyncio.ensure_future(awaitable)
        stop = asyncio.ensure_future(self._stopped.wait())
        await asyncio.wait({work, stop}, return_when=asyncio.FIRST_COMPLETED)
        stop.cancel()
        if self._stopped.is_set():
            work.cancel()
            raise Stopped
        await work

    async def _pause(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), seconds)
            raise Stopped


def check_database(dsn: str) -> None:
    """Raise StorageError unless the database answers, and has its tables."""
    from connserver.storage.connection import Bounds, connect, storage_errors

    with connect(dsn, "supervisor", Bounds()) as connection, storage_errors(dsn):
        connection.execute("SELECT FROM cluster")


def _warn_unless_durable(dsn: str) -> None:
    from connserver.storage.durability import durability_warning

    if warning := durability_warning(dsn):
        log.warning("storage.not_durable", reason=warning)


def _remove_sql_views(dsn: str) -> None:
    """Drop views that nothing updates any more, because they would keep the data of erased users.

    Waits while they are in use, or while a host that has yet to apply the setting maintains them.
    """
    from connserver.storage.view_schemas import remove_views

    while True:
        with contextlib.suppress(StorageError):  # the main loop reports an outage
            if remove_views(dsn):
                return
        time.sleep(CHECK_INTERVAL_S)


def _start_daemon_thread(work: Callable[[], object]) -> None:
    # A daemon, so that the process can exit while the thread waits for PostgreSQL.
    threading.Thread(target=work, daemon=True).start()
