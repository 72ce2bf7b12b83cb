"""Brings the tables behind the views up to date with `objects`.

A refresh is one REPEATABLE READ transaction, so all views always show the same snapshot, and an interrupted
refresh leaves no trace. Each row records the version (`xmin`) of the archived row that it was decoded from,
and a refresh rewrites the rows whose version differs. That comparison scans the tables, but it needs no
trigger or change queue, and is correct whoever has written `objects`: an older release, a split, a recovery
or a restore.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from typing import Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Identifier, Literal

from connserver import telemetry
from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid, from_bigint, to_bigint
from connserver.storage.connection import BoundedConnection, Bounds
from connserver.storage.view_schemas import IN_FLIGHT_VIEW, SNAPSHOT_VIEW, ViewSchemas
from partition.archive.in_flight import read_in_flight
from partition.sql_views.definitions import OBJECT_COLUMNS, View
from partition.sql_views.dependents import read_scripts, recreate
from partition.sql_views.in_flight import calls_in, overlay_of

log = telemetry.get_logger(__name__)

BOUNDS: Final = Bounds(
    statement_ms=600_000,
    lock_ms=45_000,
    idle_in_transaction_ms=120_000,
    transaction_ms=86_400_000,
    idle_ms=45_000,
)
"""Long, because the first refresh decodes every object. Replacing a view outwaits a console's query.
`idle_ms` exceeds the longest pause between two refreshes."""
IN_TRANSIT: Final = "0"
"""The version of a row that comes from a handover or a write-back. No archived row has it, so the next
refresh replaces the row, even if an earlier release performs it."""
BATCH_ROWS: Final = 5_000
BATCH_BYTES: Final = 8 << 20

BEGIN: Final = (
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET LOCAL work_mem = '32MB'; SET LOCAL jit = off"
)
READ_SNAPSHOT_TIME: Final = """
SELECT CASE WHEN round = 0 THEN (SELECT max(updated_at) FROM partition_groups WHERE archived_op > 0)
    WHEN complete > 0 THEN complete_at END
FROM cluster
"""
READ_RELATIONS: Final = (
    "SELECT relname FROM pg_class WHERE relnamespace = %s::regnamespace AND relkind = ANY('{r,v}')"
)
READ_COLUMNS: Final = "SELECT attname FROM pg_attribute WHERE attrelid = to_regclass(%s) ORDER BY attnum"
READ_GRANTS: Final = """
SELECT CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, attname
FROM (
    SELECT relacl AS acl, NULL AS attname FROM pg_class WHERE oid = %(view)s::regclass
    UNION ALL SELECT attacl, attname FROM pg_attribute WHERE attrelid = %(view)s::regclass
) AS lists, aclexplode(acl)
WHERE privilege_type = 'SELECT'
"""
"""Selects the roles that may read a view, quoted, each with a column or with NULL for all of them."""
CREATE_SNAPSHOT: Final = """
CREATE TABLE IF NOT EXISTS {snapshot} (as_of timestamptz, unreadable_objects bigint);
CREATE TABLE IF NOT EXISTS {in_flight} (target text, method text, arguments jsonb);
-- Without a key, rows could not be deleted in a database that publishes all tables for logical replication.
ALTER TABLE {snapshot} REPLICA IDENTITY FULL;
ALTER TABLE {in_flight} REPLICA IDENTITY FULL;
CREATE OR REPLACE VIEW {snapshot_view} AS
    SELECT as_of, (SELECT count(*) FROM {in_flight}) AS calls_in_flight, unreadable_objects FROM {snapshot};
CREATE OR REPLACE VIEW {in_flight_view} AS SELECT * FROM {in_flight}
"""
CREATE_TABLE: Final = """
CREATE TABLE {table} (id bigint PRIMARY KEY, version xid, is_unreadable boolean, named text{columns});
CREATE INDEX ON {table} (id) WHERE is_unreadable
"""
CREATE_VIEW: Final = (
    "CREATE OR REPLACE VIEW {view} AS SELECT lpad(to_hex(id), 16, '0') AS oid, named{columns} FROM {table}"
)
READ_DIFFERENCES: Final = """
SELECT view, id, decoded.version IS NOT NULL, size
FROM (
    SELECT view, oid AS id, objects.xmin AS version, octet_length(data) AS size
    FROM objects JOIN (VALUES {kinds}) AS kinds (kind, view) USING (kind)
    OFFSET 0 -- computes `size` here; otherwise the join below would copy each object's data
) AS archived
FULL JOIN ({decoded}) AS decoded USING (view, id)
WHERE archived.version IS DISTINCT FROM decoded.version
"""
READ_OBJECTS: Final = "SELECT oid, xmin::text, kind, schema, data FROM objects WHERE oid = ANY(%b::bigint[])"


class Difference(NamedTuple):
    """An object whose row is missing or outdated. `size` is None if it no longer belongs in the view."""

    view: int
    id: int
    has_row: bool
    size: int | None


def snapshot_time(connection: BoundedConnection) -> datetime | None:
    """Return the time of the snapshot in `objects`, or None if it is not consistent, as in a recovery."""
    row = connection.execute(READ_SNAPSHOT_TIME).fetchone()
    return row[0] if row else None


class Refresher:
    """Refreshes the views through a session that holds their lock.

    `read_views` defines them, inside the transaction. `on_progress` gets the number of objects decoded.
    """

    def __init__(
        self,
        connection: BoundedConnection,
        schemas: ViewSchemas,
        read_views: Callable[[BoundedConnection], Sequence[View]],
        on_progress: Callable[[int], None],
    ) -> None:
        self._connection = connection
        self._schemas = schemas
        self._read_views = read_views
        self._on_progress = on_progress
        self.as_of: datetime | None = None
        """The time of the snapshot that this session has last written."""

    def refresh(self) -> bool:
        """Make the views show the archive's snapshot, unless they do. Returns whether it has one."""
        connection = self._connection
        with connection.transaction():
            connection.execute(BEGIN)
            as_of = snapshot_time(connection)
            if as_of is None or as_of == self.as_of:
                return as_of is not None
            views = self._read_views(connection)
            tables, view_names = self._relations(self._schemas.tables), self._relations(self._schemas.views)
            for view in views:
                if view.table not in tables:
                    self._create_table(view)
            self._write_differences(views)
            if not view_names >= {SNAPSHOT_VIEW, IN_FLIGHT_VIEW}:
                self._create_snapshot_views()
            self._write_in_flight(views)
            # Views change last, because their locks block readers until the commit.
            self._switch_views(
                [view for view in views if view.table not in tables or view.name not in view_names],
                tables - {"snapshot", "in_flight", *(view.table for view in views)},
            )
            self._write_snapshot(as_of, views)
        self.as_of = as_of
        return True

    def _relations(self, schema: str) -> set[str]:
        return {name for (name,) in self._connection.execute(READ_RELATIONS, (schema,))}

    def _table(self, name: str) -> Identifier:
        return Identifier(self._schemas.tables, name)

    def _view(self, name: str) -> Identifier:
        return Identifier(self._schemas.views, name)

    # --- tables and views ---

    def _create_table(self, view: View) -> None:
        # Columns are numbered, because a field can have the name of a system column, such as `xmin`.
        columns = "".join(f", c{number} {column.sql_type}" for number, column in enumerate(view.columns))
        self._connection.execute(
            SQL(CREATE_TABLE).format(table=self._table(view.table), columns=SQL(columns))
        )

    def _switch_views(self, new: Sequence[View], unused_tables: set[str]) -> None:
        if not new and not unused_tables:
            return
        connection = self._connection
        for view in new:
            connection.execute(SQL("ANALYZE {}").format(self._table(view.table)))
        dependents = self._schemas.dependent_views(connection)
        scripts = read_scripts(connection, dependents)
        # Operators' queries take this lock first, so they cannot deadlock with the statements below.
        connection.execute(SQL("LOCK {}").format(self._view(SNAPSHOT_VIEW)))
        for view in new:
            self._create_view(view)
        for table in sorted(unused_tables):
            connection.execute(SQL("DROP TABLE {} CASCADE").format(self._table(table)))
        dropped = dependents.keys() - self._schemas.dependent_views(connection).keys()
        for name in sorted(recreate(connection, scripts, dropped)):
            log.warning("sql.dependent_dropped", view=name, query=" ".join(dependents[name].split()))

    def _create_view(self, view: View) -> None:
        """Point a view at its table.

        Replacing it in place preserves the views that operators built on it. PostgreSQL allows that only if
        new columns come last, so the existing ones keep their order.
        """
        connection, table, name = self._connection, self._table(view.table), self._view(view.name)
        numbers = {column.name: number for number, column in enumerate(view.columns)}
        existing = [column for (column,) in connection.execute(READ_COLUMNS, (name.as_string(),))]
        columns = SQL("").join(
            SQL(", {} AS {}").format(Identifier(f"c{numbers[column]}"), Identifier(column))
            for column in dict.fromkeys([*existing, *numbers])
            if column in numbers
        )
        create = SQL(CREATE_VIEW).format(view=name, table=table, columns=columns)
        try:
            with connection.transaction():
                connection.execute(create)
        except psycopg.errors.InvalidTableDefinition:  # a column was removed or has another type
            log.info("sql.view_replaced", view=view.name)
            grants = connection.execute(READ_GRANTS, {"view": name.as_string()}).fetchall()
            connection.execute(SQL("DROP VIEW {} CASCADE").format(name))
            connection.execute(create)
            for role, column in grants:
                if column is None or column in numbers or column in OBJECT_COLUMNS:
                    scope = SQL("") if column is None else SQL("({})").format(Identifier(column))
                    connection.execute(SQL("GRANT SELECT {} ON {} TO {}").format(scope, name, SQL(role)))

    def _create_snapshot_views(self) -> None:
        self._connection.execute(
            SQL(CREATE_SNAPSHOT).format(
                snapshot=self._table("snapshot"),
                in_flight=self._table("in_flight"),
                snapshot_view=self._view(SNAPSHOT_VIEW),
                in_flight_view=self._view(IN_FLIGHT_VIEW),
            )
        )

    # --- rows ---

    def _write_differences(self, views: Sequence[View]) -> None:
        if not views:
            return
        decoded = 0
        for batch in self._differences(views):
            by_view: defaultdict[int, list[Difference]] = defaultdict(list)
            for difference in batch:
                by_view[difference.view].append(difference)
            for number, differences in by_view.items():
                self._write_rows(views[number], differences)
            decoded += len(batch)
            if decoded >= BATCH_ROWS:
                self._on_progress(decoded)

    def _differences(self, views: Sequence[View]) -> Iterator[list[Difference]]:
        """Yield the differences in batches, which are limited by rows and by the objects' bytes."""
        kinds = SQL(", ").join(
            SQL("({}, {})").format(Literal(kind), Literal(number))
            for number, view in enumerate(views)
            for kind in view.stored_kinds
        )
        decoded = SQL(" UNION ALL ").join(
            SQL("SELECT {} AS view, id, version FROM {}").format(Literal(number), self._table(view.table))
            for number, view in enumerate(views)
        )
        with self._connection.cursor(name="differences") as cursor:
            cursor.execute(SQL(READ_DIFFERENCES).format(kinds=kinds, decoded=decoded))
            while rows := cursor.fetchmany(BATCH_ROWS):
                batch: list[Difference] = []
                size = 0
                for difference in map(Difference._make, rows):
                    if size > BATCH_BYTES:
                        yield batch
                        batch, size = [], 0
                    batch.append(difference)
                    size += difference.size or 0
                yield batch

    def _write_rows(self, view: View, differences: Sequence[Difference]) -> None:
        self._delete(view, [each.id for each in differences if each.has_row])
        self._insert(view, self._read([each.id for each in differences if each.size is not None]))

    def _read(self, ids: Iterable[int]) -> list[tuple[Image, str]]:
        """Return archived objects with their versions."""
        archived = self._connection.execute(READ_OBJECTS, (list(ids),), binary=True).fetchall()
        return [(Image(from_bigint(oid), *rest), version) for oid, version, *rest in archived]

    def _delete(self, view: View, ids: list[int]) -> None:
        if ids:
            statement = SQL("DELETE FROM {} WHERE id = ANY(%b::bigint[])").format(self._table(view.table))
            self._connection.execute(statement, (ids,))

    def _insert(self, view: View, objects: Iterable[tuple[Image, str]]) -> None:
        """Decode objects, each given with its version, into a view's table."""
        unreadable = []
        with self._connection.cursor().copy(
            SQL("COPY {} FROM STDIN").format(self._table(view.table))
        ) as copy:
            for image, version in objects:
                row = view.row(image)
                copy.write_row((to_bigint(image.oid), version, row.is_unreadable, row.named, *row.cells))
                if row.is_unreadable:
                    unreadable.append(image.oid)
        if unreadable:
            log.warning(
                "sql.unreadable", view=view.name, objects=len(unreadable), oid=format_oid(unreadable[0])
            )

    def _write_in_flight(self, views: Sequence[View]) -> None:
        connection, table = self._connection, self._table("in_flight")
        in_flight = read_in_flight(connection)
        connection.execute(SQL("DELETE FROM {}").format(table))
        with connection.cursor().copy(SQL("COPY {} FROM STDIN").format(table)) as copy:
            for call in calls_in(in_flight):
                copy.write_row(call)
        overlay = overlay_of(in_flight, lambda oids: [image for image, _ in self._read(map(to_bigint, oids))])
        for view in views:
            if shown := [image for image in overlay if image.kind in view.stored_kinds]:
                self._delete(view, [to_bigint(image.oid) for image in shown])
                self._insert(view, ((image, IN_TRANSIT) for image in shown if image.data is not None))

    def _write_snapshot(self, as_of: datetime, views: Sequence[View]) -> None:
        counts: list[Composable] = [Literal(0)]
        counts += [
            SQL("(SELECT count(*) FROM {} WHERE is_unreadable)").format(self._table(view.table))
            for view in views
        ]
        statement = SQL("DELETE FROM {0}; INSERT INTO {0} VALUES ({1}, {2})")
        self._connection.execute(
            statement.format(self._table("snapshot"), Literal(as_of), SQL(" + ").join(counts))
        )
