"""Operations that list and query the SQL views of the game data."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC
from itertools import groupby
from typing import Annotated, Final, TypeAlias

from msgspec import Meta
from psycopg.sql import SQL, Identifier

from connserver.admin.client import Admin
from connserver.admin.host.database import existing_database, is_running, require_current
from connserver.admin.operations import Effect, operation
from connserver.admin.roles import OPERATOR
from connserver.admin.sql.csv_format import csv_line
from connserver.admin.sql.restricted_query import MAX_RESULT_BYTES, run_restricted
from connserver.cluster.admin_api.base import AdminRecord, GameValue
from connserver.errors import ClusterError, FeatureOff
from connserver.limits import SQL_DEFAULT_ROWS, SQL_MAX_ROWS, SQL_TIMEOUT_S
from connserver.storage.connection import BoundedConnection, Bounds, connect, storage_errors
from connserver.storage.tables import own_tables
from connserver.storage.view_schemas import SNAPSHOT_VIEW, ViewSchemas

MAX_QUERIES: Final = 4
"""How many queries a console runs at once, so that it leaves connections and CPU time to the archive."""
BEGIN: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK {} IN ACCESS SHARE MODE"
"""The lock keeps a refresh from giving a view a new table, which this transaction would see as empty."""
READ_COLUMNS: Final = """
SELECT relname, attname, format_type(atttypid, atttypmod) FROM pg_class JOIN pg_attribute ON attrelid = oid
WHERE relnamespace = %s::regnamespace AND relkind = 'v' ORDER BY relname, attnum
"""

Query: TypeAlias = Annotated[str, Meta(min_length=1, max_length=65_536)]
RowLimit: TypeAlias = Annotated[int, Meta(ge=1, le=SQL_MAX_ROWS)]

_query_slots = threading.BoundedSemaphore(MAX_QUERIES)


class Snapshot(AdminRecord):
    """The state of the game data that the views show, as in the view `cs_snapshot`."""

    as_of: str
    calls_in_flight: int
    unreadable_objects: int


class ViewColumn(AdminRecord):
    """A column and its SQL type."""

    name: str
    type: str


class ViewDescription(AdminRecord):
    """A view and its columns."""

    name: str
    columns: list[ViewColumn]


class ViewList(AdminRecord):
    """The views, the PostgreSQL schema that has them, and the role that may read them."""

    schema: str
    role: str
    snapshot: Snapshot
    views: list[ViewDescription]


class QueryResult(AdminRecord):
    """The rows of a query. `truncated`: it has more, which exceed the limit on rows or bytes."""

    columns: list[str]
    rows: list[list[GameValue]]
    truncated: bool
    snapshot: Snapshot


class CsvExport(AdminRecord):
    """The lines of a CSV file, beginning with its header."""

    lines: list[str]


@operation("sql.views", OPERATOR, Effect.READS)
def list_views(admin: Admin) -> ViewList:
    """Describe the views."""
    with _session(admin, SQL_TIMEOUT_S) as (connection, schemas):
        rows = connection.execute(READ_COLUMNS, (schemas.views,)).fetchall()
        views = [
            ViewDescription(name, [ViewColumn(column, sql_type) for _, column, sql_type in columns])
            for name, columns in groupby(rows, lambda row: row[0])
        ]
        return ViewList(schemas.views, schemas.reader, _read_snapshot(connection, schemas), views)


@operation("sql.query", OPERATOR, Effect.READS)
def run_query(
    admin: Admin,
    query: Query,
    limit: RowLimit = SQL_DEFAULT_ROWS,
    *,
    timeout_s: int = SQL_TIMEOUT_S,
    needs_role: bool = True,
) -> QueryResult:
    """Run a read-only query. Only callers who can read the DSN anyway may turn `needs_role` off."""
    with _session(admin, timeout_s) as (connection, schemas):
        snapshot = _read_snapshot(connection, schemas)
        table = run_restricted(connection, schemas, query, limit, needs_role=needs_role)
    return QueryResult(table.columns, table.rows, table.is_truncated, snapshot)


@operation("sql.export", OPERATOR, Effect.READS)
def export_csv(
    admin: Admin, query: Query, *, timeout_s: int = SQL_TIMEOUT_S, needs_role: bool = True
) -> CsvExport:
    """Return the whole result of a query as CSV. Raises ClusterError rather than leave rows out."""
    result = run_query.function(admin, query, SQL_MAX_ROWS, timeout_s=timeout_s, needs_role=needs_role)
    if result.truncated:
        raise ClusterError(
            f"the result exceeds {SQL_MAX_ROWS:,} rows or {MAX_RESULT_BYTES >> 20} MiB; export it in parts, "
            "or with a PostgreSQL client"
        )
    return CsvExport([csv_line(result.columns), *map(csv_line, result.rows)])


@contextmanager
def _session(admin: Admin, timeout_s: int) -> Iterator[tuple[BoundedConnection, ViewSchemas]]:
    """Begin a transaction in a database that has the views. It is never committed."""
    require_current(admin)
    if not _query_slots.acquire(blocking=False):
        raise ClusterError(f"{MAX_QUERIES} queries are already running; try again when one has finished")
    timeout_ms = 1_000 * timeout_s
    bounds = Bounds(timeout_ms, timeout_ms, idle_in_transaction_ms=60_000, transaction_ms=timeout_ms + 60_000)
    try:
        with (
            existing_database(admin.config) as dsn,
            closing(connect(dsn, "sql query", bounds)) as connection,
            storage_errors(dsn),
        ):
            if is_running(admin.config) and not own_tables(connection):
                raise ClusterError(
                    "the database is empty until the cluster has started, or has refilled the archive; see "
                    "`cs-cluster status`, and try again afterwards"
                )
            schemas = ViewSchemas.of(connection)
            name = f"{schemas.views}.{SNAPSHOT_VIEW}"
            is_own = schemas.views in schemas.existing(connection)
            if not is_own or connection.execute("SELECT to_regclass(%s)", (name,)).fetchone() == (None,):
                raise _why_no_views(admin)
            connection.execute(SQL(BEGIN).format(Identifier(schemas.views, SNAPSHOT_VIEW)))
            yield connection, schemas
    finally:
        _query_slots.release()


def _why_no_views(admin: Admin) -> ClusterError:
    if admin.config.storage.sql_views:
        return ClusterError(
            "the SQL views are not built yet; `cs-cluster status` shows the progress of the process sql, "
            "which starts with `cs-cluster apply` or a restart of `dev`"
        )
    return FeatureOff(
        "the SQL views are off; set `sql_views = true` under [storage], and run `cs-cluster apply`, or "
        "restart `dev`"
    )


def _read_snapshot(connection: BoundedConnection, schemas: ViewSchemas) -> Snapshot:
    statement = SQL("SELECT * FROM {}").format(Identifier(schemas.views, SNAPSHOT_VIEW))
    as_of, calls_in_flight, unreadable_objects = connection.execute(statement).fetchall()[0]
    return Snapshot(f"{as_of.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}", calls_in_flight, unreadable_objects)
