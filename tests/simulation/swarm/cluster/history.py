"""The change history, in a real PostgreSQL, because undos and erasures query it in SQL.

The simulated archive has no tables. The committed entries are written to the database just before it is
read, so the history is never behind.
"""

from __future__ import annotations

import atexit
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg

from connserver.admin.client import Admin
from connserver.admin.history import reading as history_reading
from connserver.admin.history.declarations import Declarations
from connserver.admin.undo import area, execution, selection
from connserver.protocol.ids import split_base_op
from connserver.storage.connection import BoundedConnection
from connserver.storage.embedded import EmbeddedPostgres
from connserver.storage.lock import StateLock
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.schema import ensure_schema
from partition.archive import purge, sql
from partition.archive.outcomes import Write
from partition.process import promotion
from partition.serving.entry_encoding import causes_of
from tests.simulation.whole.gossip import CLUSTER_ID
from tests.simulation.whole.world import WholeWorld
from tests.support import shared
from tests.support.recorded import reading


@cache
def _start_server() -> str:
    """Start a PostgreSQL that ends with this process, and return its DSN."""
    stack = ExitStack()
    state = Path(stack.enter_context(shared.public_directory()))
    atexit.register(stack.close)
    shared.give_database(state)
    server = EmbeddedPostgres(state, {"fsync": "off"}, lock=stack.enter_context(StateLock(state)))
    stack.callback(server.stop)
    return server.start()


class History:
    """Create it outside the simulated environment."""

    def __init__(self, world: WholeWorld) -> None:
        self._world = world
        self._dsn = _start_server()
        self._access = ArchiveAccess(self._dsn, CLUSTER_ID, has_log=True)
        self._written_ops = dict.fromkeys(world.judge.folded, 0)
        with psycopg.connect(self._dsn, autocommit=True) as connection:
            connection.execute("DROP SCHEMA IF EXISTS connserver, public CASCADE; CREATE SCHEMA public")
        ensure_schema(self._dsn, "simulated", world.settings.groups)

    def patches(self) -> list[tuple[Any, str, Any]]:
        access = SimpleNamespace(connect=self._connect)
        return [
            *(
                (module, "open_history", self._open)
                for module in (history_reading, area, execution, selection)
            ),
            (execution, "SystemRandom", lambda: self._world.random),
            (promotion, "Purger", lambda _, *others: purge.Purger(access, *others)),
        ]

    @contextmanager
    def _open(self, admin: Admin, *, consistent: bool = False) -> Any:
        declarations = Declarations.read(admin)
        self._connect("history", sql.WRITE_BOUNDS).close()
        with reading(self._dsn, declarations, consistent=consistent) as history:
            yield history

    def _connect(self, purpose: str, bounds: Any) -> BoundedConnection:
        connection = self._access.connect(purpose, bounds)
        for group in self._world.judge.folded:
            self._catch_up(connection, group)
        return connection

    def _catch_up(self, connection: BoundedConnection, group: int) -> None:
        judge = self._world.judge
        log = judge.folded[group]
        images, causes = {}, []
        for op in range(self._written_ops.setdefault(group, split_base_op(group)) + 1, log.op + 1):
            entry = log.entries[op]
            images.update((image.oid, image) for image in entry.images)
            causes.append((op, causes_of(entry) or []))
            if op == log.op or judge._split_groups(group, entry):  # a split ends its batch
                batch = Write(op, 1, self._written_ops[group], [*images.values()], False, 0, causes)
                outcome = sql.write(connection, group, sql.read_group(connection, group).era, batch)
                assert isinstance(outcome, sql.Written), outcome
                self._written_ops[group] = op
                images, causes = {}, []
