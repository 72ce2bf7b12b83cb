"""Hands the history of the databases that this machine has set aside to the current holder."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final

from connserver import telemetry
from connserver.errors import DatabaseUnreachable, StorageError
from connserver.storage import awaited_history
from connserver.storage.connection import connect, storage_errors
from connserver.storage.embedded import EmbeddedPostgres, Stage
from connserver.storage.generations import (
    is_settled,
    mark_handed_over,
    mark_settled,
    set_aside_databases,
    storage_in,
)
from connserver.storage.history_files import MARKER
from connserver.storage.history_handover import hand_over, is_source_damaged
from connserver.storage.history_segments import BOUNDS
from connserver.storage.lock import StateLock
from connserver.supervisor.storage_loop import POLL_INTERVAL_S, STOP_TIMEOUT_S
from connserver.util.backoff import Backoff

CHECK_INTERVAL_S: Final = 2.0
RETRY_S: Final = Backoff(2.0, 300.0)

log = telemetry.get_logger(__name__)


class FormerDatabases:
    """Offers each former database to the current one, which `dsn` reaches.

    A former database is *settled* once it need not be offered again. With `is_only_source`, no other machine
    can have the awaited history, so this one ends the wait if it has nothing that fits.
    """

    def __init__(
        self,
        storage: Path,
        cluster: str,
        dsn: str,
        run_in_thread: Callable[[Callable[[], object]], Awaitable[None]],
        *,
        is_only_source: bool,
    ) -> None:
        self._storage = storage
        self._cluster = cluster
        self._dsn = dsn
        self._run_in_thread = run_in_thread
        self._is_only_source = is_only_source
        self._is_awaited = True
        """Whether the current database still waits for its earlier history; assumed until it answers."""
        self._allowed_bytes: float | None = None
        """How much history it accepts. None if it is unreachable, is still being filled, or awaits none."""

    async def settle(self) -> None:
        """Return when the current database needs nothing more from this machine."""
        attempts = 0
        while self._is_awaited and (self._is_only_source or self._unsettled()):
            if attempts:
                await asyncio.sleep(RETRY_S.delay(attempts))
            attempts += 1
            try:
                await self._attempt()
            except (StorageError, OSError) as error:
                log.warning("history.not_handed_over", reason=str(error))

    async def _attempt(self) -> None:
        await self._wait_until_filled()
        folders = self._unsettled()
        for folder in folders:
            if self._allowed_bytes is not None:
                await self._offer(folder, self._allowed_bytes)
                await self._wait_until_filled()
        # If a folder was settled in this round, another round follows: one that was refused may fit now.
        has_progressed = self._unsettled() != folders
        if self._is_awaited and self._is_only_source and not has_progressed:
            await self._run_in_thread(self._give_up)
        if not self._is_awaited:
            for folder in self._unsettled():
                mark_settled(folder)

    def _unsettled(self) -> list[Path]:
        """Newest first, because each history continues the one before it."""
        return [folder for folder in reversed(set_aside_databases(self._storage)) if not is_settled(folder)]

    async def _wait_until_filled(self) -> None:
        """Wait until the current database says how much history it accepts, or awaits none any more."""
        await self._run_in_thread(self._read_wait)
        while self._is_awaited and self._allowed_bytes is None:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self._run_in_thread(self._read_wait)

    def _read_wait(self) -> None:
        self._allowed_bytes = None
        try:
            connection = connect(self._dsn, "handover", BOUNDS)
        except DatabaseUnreachable:
            return  # the storage process reports it
        with connection, storage_errors(self._dsn):
            self._is_awaited = awaited_history.is_awaited(connection)
            if self._is_awaited:
                self._allowed_bytes = awaited_history.offered_room(connection)

    async def _offer(self, folder: Path, allowed_bytes: float) -> None:
        """Run PostgreSQL on a former database for as long as it takes to copy its history."""
        state = storage_in(folder, self._cluster)
        with StateLock(state) as lock:
            server = EmbeddedPostgres(state, lock=lock, programs_in=self._storage)
            if not server.has_data or (state / MARKER).exists():  # `storage free` has zeroed its rows
                return
            try:
                await self._run_in_thread(lambda: server.install(lambda text: None))
                server.launch()
                while server.poll() is Stage.STARTING:
                    await asyncio.sleep(POLL_INTERVAL_S)
                await self._run_in_thread(partial(self._copy, folder, server.wait_ready(), allowed_bytes))
            finally:
                server.stop(STOP_TIMEOUT_S)

    def _copy(self, folder: Path, dsn: str, allowed_bytes: float) -> None:
        def report(percent: int) -> None:
            log.info("history.handing_over", percent=percent)

        try:
            is_accepted = hand_over(dsn, self._dsn, allowed_bytes, report)
        except StorageError as error:
            if not is_source_damaged(dsn, error):
                raise
            log.warning("history.not_handed_over", reason=f"the database in {folder} has a damaged page")
            mark_settled(folder)
            return
        if is_accepted:
            log.info("history.handed_over", folder=str(folder))
            mark_handed_over(folder)
        else:
            reason = f"the current history does not continue that in {folder}"
            log.warning("history.not_handed_over", reason=reason)

    def _give_up(self) -> None:
        with connect(self._dsn, "handover", BOUNDS) as connection, storage_errors(self._dsn):
            awaited_history.give_up_wait(connection)
        self._is_awaited = False
