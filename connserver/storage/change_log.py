"""The change log: which rows of `objects` have changed lately. Continuous backups read it.

While its two tables exist, every transaction that changes `objects` appends the IDs to `connserver_changes`,
or else drops the log. Triggers could do that, but pg_dump would copy them into every backup.

A *cut* moves those IDs into a row of `connserver_cuts`, and reads the objects from the same snapshot. Its
*position* is the database's time in milliseconds. Cuts hold a lock that writers do not need, so positions
have the order of their snapshots. Reading consumes nothing: every machine continues from its own last cut,
and the increments of different machines fit together.

A *chain* is a sequence of cuts that has missed no change. A new, rewound or refilled database starts another.
"""

from __future__ import annotations

import secrets
from collections.abc import Generator
from typing import Final, NamedTuple

from connserver.errors import StorageError
from connserver.storage.connection import BoundedConnection, Bounds
from connserver.storage.increment_file import Header, Position, Row, SmallTable

BOUNDS: Final = Bounds(
    statement_ms=600_000, lock_ms=2_000, idle_in_transaction_ms=60_000, transaction_ms=3_600_000
)
"""A cut can have millions of rows. Archivers queue behind HOLD_WRITERS, so it must time out first."""
KEPT_MS: Final = 900_000
"""A machine that falls further behind the others needs a new full backup."""
MAX_CLOCK_STEP_MS: Final = 60_000
"""Positions cannot decrease, so a clock that is set back further starts a new chain."""
MAX_UNREAD_BYTES: Final = 256 << 20
FETCH_ROWS: Final = 200
SMALL_TABLES: Final = ("cluster", "partition_groups")

EXISTS: Final = "to_regclass(quote_ident(current_schema()) || '.connserver_changes') IS NOT NULL"
"""Stays true or false for a transaction that has written to one of the tables in HOLD_WRITERS."""
HOLD_WRITERS: Final = "LOCK TABLE partition_groups, cluster IN EXCLUSIVE MODE"
CREATE: Final = """
CREATE TABLE IF NOT EXISTS connserver_changes (oids bigint[]);
ALTER TABLE connserver_changes REPLICA IDENTITY FULL;
CREATE TABLE IF NOT EXISTS connserver_cuts (
    position bigint PRIMARY KEY, chain text NOT NULL, label text NOT NULL, oids bigint[]
)
"""
"""Without a replica identity, a database that publishes all its tables would refuse deletions."""
APPEND: Final = "INSERT INTO connserver_changes VALUES (%b::bigint[])"
APPEND_ROUNDS: Final = "INSERT INTO connserver_changes SELECT array_agg(oid) FROM newer WHERE round <= %s"
READ_ARCHIVE: Final = """
SELECT id, round = 0 OR complete >= exact,
    CASE WHEN round > 0 AND changed > complete
        THEN extract(epoch FROM now() - coalesce(complete_at, round_at)) ELSE 0 END::float8,
    ceil(extract(epoch FROM clock_timestamp()) * 1000)::bigint
FROM cluster, (SELECT max(exact) AS exact, max(changed) AS changed FROM partition_groups) AS groups
"""
HAS_CHANGES: Final = """
SELECT EXISTS (SELECT FROM connserver_changes WHERE oids IS NOT NULL)
    OR EXISTS (SELECT FROM connserver_cuts WHERE position > %s AND (oids IS NOT NULL OR label <> ''))
"""
INSERT_CUT: Final = """
WITH taken AS (DELETE FROM connserver_changes RETURNING oids)
INSERT INTO connserver_cuts SELECT %s, %s, %s, array_agg(DISTINCT oid) FROM taken, unnest(oids) AS oid
"""
READ_ROWS: Final = """
SELECT oid, coalesce(kind, ''), coalesce(schema, 0), data
FROM (SELECT DISTINCT unnest(oids) AS oid FROM connserver_cuts WHERE position > %s ORDER BY 1) AS changed
LEFT JOIN objects USING (oid) ORDER BY oid
"""


class Cut(NamedTuple):
    """The result of `begin_cut`.

    `header` is None if nothing has changed. Its `first` equals `last` if the log does not reach back to the
    previous cut. `labels` are by position. `lag_s` is how far `objects` is behind the archive's last write.
    """

    header: Header | None
    labels: dict[int, str]
    lag_s: float


def has_change_log(connection: BoundedConnection) -> bool:
    """Whether writers must append to the log."""
    return connection.execute(f"SELECT {EXISTS}").fetchone() == (True,)


def drop_change_log(connection: BoundedConnection) -> None:
    """End the chain, if there is one. The next cut starts another."""
    if not has_change_log(connection):
        return
    with connection.transaction():
        connection.execute("DROP TABLE IF EXISTS connserver_cuts")  # waits for a cut, while writers go on
        connection.execute(HOLD_WRITERS)
        connection.execute("DROP TABLE IF EXISTS connserver_changes")


def limit_change_log(connection: BoundedConnection, *, is_wanted: bool) -> None:
    """Drop a log that nothing reads, so that it cannot fill the database's disk."""
    if not has_change_log(connection):
        return
    ((size,),) = connection.execute("SELECT pg_total_relation_size('connserver_changes')")
    if not is_wanted or size > MAX_UNREAD_BYTES:
        drop_change_log(connection)


def begin_cut(
    connection: BoundedConnection, cluster_id: str, previous: Position | None, *, force: bool, label: str = ""
) -> Cut:
    """Make a cut in a new transaction, which the caller commits after `changed_rows`.

    With `force`, there is a cut even without changes. Raises StorageError if `objects` is not a consistent
    snapshot of this cluster.
    """
    if not has_change_log(connection):
        _read_archive(connection, cluster_id)
        with connection.transaction():
            connection.execute(HOLD_WRITERS)
            connection.execute(CREATE)
    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    connection.execute("LOCK TABLE connserver_cuts IN EXCLUSIVE MODE")  # before the snapshot is taken
    lag_s, now_ms = _read_archive(connection, cluster_id)
    cuts = _read_chain(connection, previous, now_ms)
    latest = cuts[-1] if cuts else Position(secrets.token_hex(4), 0)
    last = max(now_ms, latest.ms + 1)
    first = last
    if previous is not None and previous in cuts:
        first = previous.ms
        if not force and connection.execute(HAS_CHANGES, (first,)).fetchone() == (False,):
            return Cut(None, {}, lag_s)
    connection.execute(INSERT_CUT, (last, latest.chain, label))
    connection.execute("DELETE FROM connserver_cuts WHERE position < %s", (_oldest_needed(cuts, first),))
    labels = connection.execute(
        "SELECT position, label FROM connserver_cuts WHERE position >= %s AND label <> ''", (first,)
    )
    tables = {name: _read_table(connection, name) for name in SMALL_TABLES}
    between = tuple(cut.ms for cut in cuts if cut.ms > first)
    return Cut(Header(latest.chain, first, last, tables, between), dict(labels.fetchall()), lag_s)


def changed_rows(connection: BoundedConnection, header: Header) -> Generator[Row]:
    """Yield the rows of the cut that this connection has begun."""
    with connection.cursor(name="changed", binary=True) as cursor:
        cursor.execute(READ_ROWS, (header.first,))
        while rows := cursor.fetchmany(FETCH_ROWS):
            yield from rows


def _read_archive(connection: BoundedConnection, cluster_id: str) -> tuple[float, int]:
    """Return the lag of `objects` in seconds, and the database's time in milliseconds."""
    ((owner, is_consistent, lag_s, now_ms),) = connection.execute(READ_ARCHIVE)
    if owner != cluster_id:
        raise StorageError("the database does not belong to this cluster yet; see `cs-cluster status`")
    if not is_consistent:
        raise StorageError("the workers have not finished filling the database; see `cs-cluster status`")
    return max(0.0, lag_s), now_ms


def _read_chain(connection: BoundedConnection, previous: Position | None, now_ms: int) -> list[Position]:
    """Return the cuts in the log, oldest first. If their chain must end, delete them instead."""
    rows = connection.execute("SELECT chain, position FROM connserver_cuts ORDER BY position")
    cuts = [Position(*row) for row in rows]
    if not cuts:
        return []
    # After a provider has restored the database, the caller has a cut from a future that no longer exists.
    is_rewound = False
    if previous is not None and previous.chain == cuts[0].chain:
        is_rewound = previous > cuts[0] and previous not in cuts
    is_clock_set_back = now_ms < cuts[-1].ms - MAX_CLOCK_STEP_MS
    if is_rewound or is_clock_set_back:
        connection.execute("DELETE FROM connserver_cuts")
        return []
    return cuts


def _oldest_needed(cuts: list[Position], first: int) -> int:
    """Count only the time in which there were changes: after a quiet night, all machines are hours behind."""
    remaining_ms = KEPT_MS
    oldest = first
    for cut in reversed(cuts):
        if cut.ms < oldest and remaining_ms > 0:
            remaining_ms -= min(oldest - cut.ms, KEPT_MS // 10)
            oldest = cut.ms
    return oldest


def _read_table(connection: BoundedConnection, name: str) -> SmallTable:
    columns = connection.execute(f"TABLE {name} LIMIT 0").description or ()
    with connection.cursor().copy(f"COPY {name} TO STDOUT") as copy:
        return SmallTable(tuple(column.name for column in columns), tuple(bytes(row) for row in copy))
