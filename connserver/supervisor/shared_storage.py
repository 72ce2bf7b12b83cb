"""The storage process of a machine that shares the embedded PostgreSQL with others.

The holder of the archive (`gossip.archive_choice`) runs the server, and every machine monitors it. The
supervisor restarts this process when the holder changes. In a planned move, the former holder keeps serving
its database until the new one has copied it. After a failover, it hands over its history when it returns.

A *rank* identifies one database, and orders it among the others: `(generation, name of its holder)`.
"""

from __future__ import annotations

import asyncio
import shutil
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from connserver import system, telemetry
from connserver.cluster.feature_levels import KNOWN
from connserver.config.active_settings import active_config
from connserver.config.ports import database_port
from connserver.errors import ConfigError, DatabaseUnreachable, StorageError
from connserver.runtime.process import ProcessOptions
from connserver.storage import network
from connserver.storage.embedded import DATA_FOLDER, EmbeddedPostgres
from connserver.storage.generations import begin_generation, set_aside, stored_generation
from connserver.storage.lock import StateLock
from connserver.storage.replacement import stored_replacement
from connserver.supervisor.storage_loop import (
    CHECK_INTERVAL_S,
    RETRY_S,
    STOP_TIMEOUT_S,
    StorageProcess,
    check_database,
)
from connserver.util.files import make_directory
from connserver.util.resolver import RESOLVER

INCOMING: Final = "incoming"
"""The state directory of a database that is being prepared, which no other process can find."""
COPY_ATTEMPTS: Final = 10
"""About half a minute, in which the former holder restarts its server."""
MAX_FAILURES: Final = 6
"""After these failed checks, the holder restarts its hung server. That precedes a failover, and keeps the
history."""
COUNT_DAMAGE: Final = "SELECT sum(checksum_failures)::int FROM pg_stat_database"
DAMAGED_PAUSE_S: Final = 120.0
"""How long a damaged database stays stopped, so that another machine takes over if one can."""
REFRESH_INTERVAL_S: Final = 2.0

log = telemetry.get_logger(__name__)


class SharedStorageProcess(StorageProcess):
    """Runs the embedded server only while this machine has the archive."""

    def __init__(self, loop: asyncio.AbstractEventLoop, options: ProcessOptions) -> None:
        super().__init__(loop, options)
        self._archive = stored_replacement(options.config)
        self._disks.is_local = self._archive.node in ("", options.node)

    async def _use_server(self, server: EmbeddedPostgres) -> None:
        """Hold the archive, or monitor its holder. Ends only with an exception."""
        archive = self._archive
        node = self._options.node
        if not archive.node and server.has_data:  # the cluster has just grown, or was restored here
            await super()._use_server(server)  # never returns
        server.prepare()
        while (address := self._address(archive.node)) is None:
            reason = "the nodes have yet to agree on the machine that runs the embedded PostgreSQL"
            self._lifeline.waiting(reason, DatabaseUnreachable.code)
            await self._pause(REFRESH_INTERVAL_S)
        credentials = self._credentials(server, archive.rank)
        credentials.redirect(*address)
        own_rank = stored_generation(server.state), node
        if own_rank == archive.source:
            await self._offer_for_copy(server, own_rank)
        # A machine that becomes the holder again may still have the database of its earlier turn.
        is_replaced = archive.node != node or own_rank < archive.rank
        if server.has_data and is_replaced:
            folder = set_aside(server.state, self._options.config.cluster.name)
            log.warning("storage.set_aside", generation=own_rank[0], folder=str(folder))
        if archive.node != node:
            await _until_first(
                self._refresh(server, credentials),
                self._watch(server.dsn, archive.description),
                self._return_history(server),
            )
            return
        await self._hold(server, credentials)
        await _until_first(
            self._refresh(server, credentials),
            self._watch(server.dsn, archive.description, MAX_FAILURES),
            self._wait_for_exit(server),
            self._wait_for_damage(server),
            self._return_history(server),
        )
        # Of these, only `_wait_for_damage` returns; the others raise.
        # The workers still have what the database has lost, but only until the cluster stops.
        log.error("storage.damaged")
        server.stop(STOP_TIMEOUT_S)
        reason = f"the database in {server.state} has a damaged page; check this machine's disk"
        self._lifeline.waiting(reason, DatabaseUnreachable.code)
        await self._pause(DAMAGED_PAUSE_S)
        raise StorageError(reason)

    async def _return_history(self, server: EmbeddedPostgres) -> None:
        """Hand over the history of replaced databases. Ends only with an exception."""
        from connserver.supervisor.former_databases import FormerDatabases

        await FormerDatabases(
            server.state,
            self._options.config.cluster.name,
            server.dsn,
            self._run_in_thread,
            is_only_source=self._archive.former_holders == (self._options.node,),
        ).settle()
        await self._or_stopped(self._stopped.wait())

    async def _wait_for_damage(self, server: EmbeddedPostgres) -> None:
        """Return when any session, such as that of a backup, has read a page with a wrong checksum."""
        from connserver.storage.connection import Bounds, connect, storage_errors

        counts: set[int] = set()

        def count() -> None:
            with connect(server.dsn, "supervisor", Bounds()) as connection, storage_errors(server.dsn):
                counts.update(total for (total,) in connection.execute(COUNT_DAMAGE))

        while len(counts) < 2:  # until the number of failures differs from the first reading
            with suppress(StorageError):  # `_watch` reports it
                await self._run_in_thread(count)
            await self._pause(CHECK_INTERVAL_S)

    async def _hold(self, server: EmbeddedPostgres, credentials: network.Credentials) -> None:
        """Start the server of the current generation. Without a copy, the workers fill its database."""
        self._let_workers_start()
        if stored_generation(server.state) != self._archive.generation:
            begin_generation(server.state, self._archive.generation)
        if not server.has_data and self._archive.source is not None:
            await self._copy(server, self._archive.source)
        shutil.rmtree(server.state / INCOMING, ignore_errors=True)  # what a failed attempt has left
        if not server.has_data and self._archive.former_holders:
            # This counts as progress, so the time of a failed copy does not lead to another failover.
            self._lifeline.waiting("creating a database for the workers to fill")
            await self._create(server, self._await_history)
        self._listen(server, credentials)
        await self._start(server)

    async def _offer_for_copy(self, server: EmbeddedPostgres, rank: tuple[int, str]) -> None:
        """Serve the former generation until the current one answers."""
        self._let_workers_start()
        self._listen(server, self._credentials(server, rank))
        while True:
            with suppress(StorageError):
                await self._run_in_thread(lambda: check_database(server.dsn))
                break
            if not server.alive:
                await self._launch(server)
            await self._pause(REFRESH_INTERVAL_S)
        server.stop(STOP_TIMEOUT_S)

    async def _copy(self, server: EmbeddedPostgres, source: tuple[int, str]) -> None:
        """Give the server a copy of the former generation with its history, if that is still possible."""
        from psycopg.conninfo import make_conninfo

        if (address := self._address(source[1])) is None:
            return
        dsn = make_conninfo(server.dsn, **self._credentials(server, source).client_options(*address))
        for attempt in range(1, COPY_ATTEMPTS + 1):
            try:
                await self._create(server, partial(self._relocate, dsn))
                return
            except StorageError as error:
                log.warning("storage.not_copied", reason=str(error))
                await self._pause(RETRY_S.delay(attempt))

    def _relocate(self, source_dsn: str, dsn: str) -> None:
        from connserver.storage.awaited_history import inherit_wait
        from connserver.storage.connection import Bounds, connect, storage_errors
        from connserver.storage.relocation import relocate

        # First, because the source may be gone once the copy is complete.
        self._create_tables(dsn)
        with (
            connect(source_dsn, "move", Bounds()) as source,
            connect(dsn, "move", Bounds()) as target,
            storage_errors(dsn),
        ):
            inherit_wait(source, target)
        relocate(source_dsn, dsn, self._level() or KNOWN, self._report_waiting)

    def _await_history(self, dsn: str) -> None:
        from connserver.storage.awaited_history import begin_wait
        from connserver.storage.connection import Bounds, connect, storage_errors

        self._create_tables(dsn)
        with connect(dsn, "move", Bounds()) as connection, storage_errors(dsn):
            begin_wait(connection)

    def _create_tables(self, dsn: str) -> None:
        from connserver.storage.schema import ensure_schema

        cluster = self._options.config.cluster
        ensure_schema(dsn, cluster.name, cluster.partition_groups, level=self._level() or KNOWN)

    async def _create(self, server: EmbeddedPostgres, fill: Callable[[str], None]) -> None:
        """Give the server a database that `fill` has prepared before any archiver can write to it."""
        folder = server.state / INCOMING
        make_directory(folder, 0o711)
        with StateLock(folder) as lock:
            incoming = EmbeddedPostgres(folder, lock=lock, programs_in=server.state)
            try:
                dsn = await self._launch(incoming)
                await self._run_in_thread(lambda: fill(dsn))
            finally:
                incoming.stop(STOP_TIMEOUT_S)
            system.replace(folder / DATA_FOLDER, server.state / DATA_FOLDER)
            system.sync_directory(server.state)
        shutil.rmtree(folder, ignore_errors=True)

    async def _refresh(self, server: EmbeddedPostgres, credentials: network.Credentials) -> None:
        """Follow a rotation of the cluster secret, and a new address of the holder."""
        while True:
            await self._pause(REFRESH_INTERVAL_S)
            with suppress(ConfigError, StorageError):  # other processes report an unusable secret or disk
                if credentials.refresh():
                    server.reload()
                is_current = stored_replacement(self._options.config) == self._archive
                if is_current and (address := self._address(self._archive.node)):
                    credentials.redirect(*address)

    def _let_workers_start(self) -> None:
        """A database that cannot start must not keep this machine's workers from loading from the others."""
        reason = f"the embedded PostgreSQL of {self._archive.node} is starting"
        self._lifeline.waiting(reason, DatabaseUnreachable.code)

    def _listen(self, server: EmbeddedPostgres, credentials: network.Credentials) -> None:
        config, node = self._options.config, self._options.node
        host = RESOLVER.own_address(config.node(node).host)
        port = database_port(config, node)
        try:
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                system.bind_port(probe, host, port)
        except OSError as error:
            raise StorageError(
                f"PostgreSQL cannot listen on {host} port {port}: {error.strerror}; free that port"
            ) from None
        server.settings |= credentials.server_settings(host, port)

    def _address(self, name: str) -> tuple[str, int] | None:
        """Where a node's server listens, or None if the node is unknown."""
        own = self._options.config
        configs = [own]
        if name != self._options.node:
            configs.insert(0, active_config(own))  # that node may have joined since this process started
        for config in configs:
            if any(node.name == name for node in config.nodes):
                return config.node(name).host, database_port(config, name)
        return None

    def _credentials(self, server: EmbeddedPostgres, rank: tuple[int, str]) -> network.Credentials:
        config = self._options.config
        assert config.cluster_secret_file is not None
        return network.Credentials(server.sockets, config.cluster_secret_file, config.cluster.name, rank)


async def _until_first(*watches: Awaitable[None]) -> None:
    """Run these until one returns or raises."""
    done, pending = await asyncio.wait(
        map(asyncio.ensure_future, watches), return_when=asyncio.FIRST_COMPLETED
    )
    for task in pending:
        task.cancel()
    await asyncio.gather(*pending, return_exceptions=True)  # one may have a server to stop
    await asyncio.gather(*done)
