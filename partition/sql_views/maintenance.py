"""The loop that keeps the views up to date. Every host runs it; an advisory lock selects the active one."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

from connserver import telemetry
from connserver.cluster.sql_states import CURRENT, FAILING
from connserver.errors import PluginLoadError, StorageError
from connserver.storage.connection import BoundedConnection, connect, storage_errors
from connserver.storage.ownership import end_stalled, is_owned_by
from connserver.storage.view_schemas import ViewSchemas
from partition.sql_views.declared_kinds import DeclaredKinds
from partition.sql_views.refresh import BOUNDS, Refresher

log = telemetry.get_logger(__name__)

SESSION: Final = "sql views"
MIN_PAUSE_S: Final = 1.0
MAX_PAUSE_S: Final = 30.0
PAUSE_RATIO: Final = 9.0
"""A pause is this many times as long as the refresh before it, which limits the load on PostgreSQL."""
RETRY_S: Final = 5.0


class ViewMaintainer:
    """`cluster_id` returns this host's cluster, or "". `on_state` gets a description for `status`."""

    def __init__(
        self, dsn: str, plugin_folder: Path, cluster_id: Callable[[], str], on_state: Callable[[str], None]
    ) -> None:
        self._dsn = dsn
        self._kinds = DeclaredKinds(plugin_folder)
        self._cluster_id = cluster_id
        self._on_state = on_state

    def run(self) -> NoReturn:
        """Maintain the views until the process exits. Failures are reported and retried."""
        while True:
            try:
                with connect(self._dsn, SESSION, BOUNDS) as connection, storage_errors(self._dsn):
                    self._maintain(connection)
            except (StorageError, PluginLoadError) as error:
                log.warning("sql.delayed", reason=str(error))
                self._on_state(f"{FAILING}{error}")
            time.sleep(RETRY_S)

    def _maintain(self, connection: BoundedConnection) -> None:
        """Wait for the lock, then refresh for as long as the archive belongs to this cluster."""
        while not is_owned_by(connection, cluster_id := self._cluster_id()):
            self._on_state("waiting for the archive")
            time.sleep(MIN_PAUSE_S)
        schemas = ViewSchemas.of(connection)
        while not schemas.try_lock(connection):
            self._on_state("standby")
            # No timeout ends the session of a machine that lost power during a COPY through a pooler.
            end_stalled(connection, SESSION, BOUNDS.idle_in_transaction_ms / 1000)
            time.sleep(RETRY_S)
        schemas.create_reader(connection)
        refresher = Refresher(connection, schemas, self._kinds.views, self._on_progress)
        while is_owned_by(connection, cluster_id):
            started = time.monotonic()
            schemas.create(connection)
            schemas.grant_access(connection)  # an administrator can create the role at any time
            self._on_state(CURRENT + schemas.views if refresher.refresh() else "waiting for the archive")
            time.sleep(min(max(PAUSE_RATIO * (time.monotonic() - started), MIN_PAUSE_S), MAX_PAUSE_S))

    def _on_progress(self, objects: int) -> None:
        self._on_state(f"decoded {objects:,} objects")
