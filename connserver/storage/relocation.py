"""Copies the archive of a running cluster to another database, and makes the original read-only.

The replicated log is truncated up to what the archive has, so a worker can only start from a copy that lacks
nothing. Writes to the original therefore wait during the copy. The cluster treats that like any outage of
PostgreSQL: it keeps serving, and keeps its log.

Invariant: triggers that reject all writes are created in the transaction that reads the original, and commit
only after the copy has. Either the original is still the archive and is writable, or the copy is complete and
the original never changes again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import psycopg

from connserver.errors import StorageError
from connserver.storage.awaited_history import give_up_wait, is_awaited
from connserver.storage.change_log import drop_change_log
from connserver.storage.connection import BoundedConnection, Bounds, connect, describe_dsn, storage_errors
from connserver.storage.schema import VERSION_TABLE, ensure_schema
from connserver.storage.tables import own_tables
from connserver.util.quantities import counted

DAY_MS: Final = 86_400_000
BOUNDS: Final = Bounds(
    statement_ms=DAY_MS, lock_ms=30_000, idle_in_transaction_ms=DAY_MS, transaction_ms=DAY_MS
)
"""Long, because one statement copies a whole table. TCP keepalives detect a lost server."""
LOCK_ATTEMPTS: Final = 5
PROGRESS_ROWS: Final = 10_000
FENCE: Final = "connserver_moved"
CREATE_FENCE: Final = (
    f"CREATE FUNCTION {FENCE}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE EXCEPTION 'the archive "
    "has moved to another database; if no move is in progress, run `cs-cluster storage move` again'; END $$"
)

Positions = dict[int, tuple[int, int]]
"""The era and the archived op of each group."""


def relocate(source_dsn: str, target_dsn: str, level: int, show: Callable[[str], None]) -> None:
    """Move the archive, unless an earlier call has done so. `level` is the cluster's feature level.

    Raises StorageError, for example if the target has other game data.
    """
    with connect(source_dsn, "move", BOUNDS) as source:
        with storage_errors(source_dsn):
            row = source.execute("SELECT name, partition_groups, id FROM cluster").fetchone()
            is_fenced = source.execute("SELECT to_regproc(%s)", (FENCE,)).fetchone() != (None,)
        if row is None or row[2] is None:
            raise StorageError("the cluster has not written to its archive yet; try again in a few seconds")
        name, groups, cluster_id = row
        ensure_schema(target_dsn, name, groups, level=level)
        with connect(target_dsn, "move", BOUNDS) as target, storage_errors(target_dsn):
            _check_target(source, target, cluster_id, describe_dsn(target_dsn), is_fenced=is_fenced)
            if not is_fenced:
                _end_wait(source, target)
                tables = own_tables(source)
                del tables[VERSION_TABLE]
                _begin_fence(source, tables)
                _copy(source, target, tables, show)
                source.execute("COMMIT")


def _check_target(
    source: BoundedConnection, target: BoundedConnection, cluster_id: str, where: str, *, is_fenced: bool
) -> None:
    """Accept an empty archive or an abandoned copy; once the original is fenced, only the complete copy."""
    (owner,) = target.execute("SELECT id FROM cluster").fetchone() or (None,)
    original, copy = _positions(source), _positions(target)
    if is_fenced:
        if owner != cluster_id or any(copy.get(group, (0, 0)) < at for group, at in original.items()):
            raise StorageError(f"the archive was moved to a database other than {where}; name that one")
        return
    is_empty = owner is None and not any(op for _, op in copy.values())
    is_older = owner == cluster_id and all(at <= original.get(group, (0, 0)) for group, at in copy.items())
    if not is_empty and not is_older:
        raise StorageError(f"PostgreSQL ({where}) has other game data; move the archive to an empty database")
    query = f"SELECT version_num FROM {VERSION_TABLE}"
    if source.execute(query).fetchone() != target.execute(query).fetchone():
        raise StorageError(f"PostgreSQL ({where}) has tables of another release; use an empty database")


def _end_wait(source: BoundedConnection, target: BoundedConnection) -> None:
    """Give up an awaited history unless the target has inherited the wait, which guards unpurged rows."""
    if not is_awaited(source) or is_awaited(target):
        return
    try:
        give_up_wait(source)
    except psycopg.errors.LockNotAvailable:
        raise StorageError(
            "the earlier change history is being copied; try again when it has arrived"
        ) from None


def _positions(connection: BoundedConnection) -> Positions:
    rows = connection.execute("SELECT group_id, era, archived_op FROM partition_groups")
    return {group: (era, op) for group, era, op in rows}


def _begin_fence(source: BoundedConnection, tables: dict[str, str]) -> None:
    """Begin the transaction that fences the original. Its locks block writers, but not readers."""
    # Archivers lock partition_groups first. Other writers may use another order, and deadlock with this.
    names = ", ".join([tables["partition_groups"], *tables.values()])
    for _ in range(LOCK_ATTEMPTS):
        source.execute("BEGIN")
        try:
            source.execute(f"LOCK TABLE {names} IN SHARE ROW EXCLUSIVE MODE")
            break
        except psycopg.errors.DeadlockDetected:
            source.execute("ROLLBACK")
    else:
        raise StorageError("the archive is too busy to be locked; run the command again")
    source.execute(CREATE_FENCE)
    for table in tables.values():
        source.execute(
            f"CREATE TRIGGER {FENCE} BEFORE INSERT OR UPDATE OR DELETE ON {table} EXECUTE FUNCTION {FENCE}()"
        )


def _copy(
    source: BoundedConnection, target: BoundedConnection, tables: dict[str, str], show: Callable[[str], None]
) -> None:
    targets = own_tables(target)
    total = sum(
        (source.execute(f"SELECT count(*) FROM {table}").fetchone() or (0,))[0] for table in tables.values()
    )
    rows = 0
    with target.transaction():
        drop_change_log(target)
        target.execute(f"TRUNCATE {', '.join(targets[name] for name in tables)}")
        for name, table in tables.items():
            with (
                source.cursor().copy(f"COPY (TABLE {table}) TO STDOUT (FORMAT binary)") as reader,
                target.cursor().copy(f"COPY {targets[name]} FROM STDIN (FORMAT binary)") as writer,
            ):
                for data in reader:  # one row at a time
                    writer.write(data)
                    if (rows := rows + 1) % PROGRESS_ROWS == 0:
                        show(f"copied {min(100, 100 * rows // total)}% of {counted(total, 'row')}")
            target.execute(f"ANALYZE {targets[name]}")
