"""The PostgreSQL schemas and the role of the SQL views, which `partition.sql_views` fills.

One schema has the views, and another the tables behind them. Both hold only derived data: they are not in
backups, and can be dropped at any time. A comment marks them, so that another application's schema of the
same name is never changed.
"""

from __future__ import annotations

import re
import zlib
from contextlib import suppress
from typing import Final

import psycopg
from msgspec import Struct
from psycopg.sql import SQL, Identifier, Literal

from connserver.errors import StorageError
from connserver.storage.connection import BoundedConnection, Bounds, connect, storage_errors
from connserver.storage.schema import VERSION_TABLE

MAX_IDENTIFIER_CHARS: Final = 63
"""PostgreSQL silently truncates longer names."""
MARKER: Final = "Maintained by ConnServer for [storage] sql_views"
LOCK_CLASS: Final = 0x63737371
SNAPSHOT_VIEW: Final = "cs_snapshot"
IN_FLIGHT_VIEW: Final = "cs_in_flight"

READ_LOCATION: Final = (
    "SELECT nspname, current_database() FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace "
    "WHERE pg_class.oid = to_regclass(%s)"
)
READ_SCHEMAS: Final = (
    "SELECT nspname, obj_description(oid, 'pg_namespace') = %s FROM pg_namespace WHERE nspname = ANY(%s)"
)
READ_ACCESS: Final = """
SELECT EXISTS (SELECT FROM aclexplode(nspacl) WHERE grantee = pg_roles.oid)
FROM pg_roles, pg_namespace WHERE rolname = %s AND nspname = %s
"""
READ_DEPENDENTS: Final = """
WITH RECURSIVE users (oid, depth) AS (
    SELECT pg_class.oid, 0 FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE nspname = %s AND obj_description(pg_namespace.oid, 'pg_namespace') = %s
    UNION
    SELECT ev_class, least(depth + 1, 2) FROM users
    JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND refclassid = 'pg_class'::regclass
        AND refobjid = users.oid
    JOIN pg_rewrite ON pg_rewrite.oid = objid AND ev_class <> users.oid
)
SELECT oid::regclass::text, pg_get_viewdef(oid) FROM users WHERE depth = 2
"""
"""Depth 0 has the tables, and depth 1 the views of the kinds."""
GRANT_ACCESS: Final = """
GRANT USAGE ON SCHEMA {views} TO {reader};
GRANT SELECT ON ALL TABLES IN SCHEMA {views} TO {reader};
ALTER DEFAULT PRIVILEGES IN SCHEMA {views} GRANT SELECT ON TABLES TO {reader}
"""


def with_checksum(prefix: str, original: str) -> str:
    """Return an identifier that begins with `prefix`, and differs for each `original`."""
    return f"{prefix[: MAX_IDENTIFIER_CHARS - 9]}_{zlib.crc32(original.encode()):08x}"


def _identifier(text: str) -> str:
    """Return the text if it needs no quotes, else a similar name that is specific to it."""
    plain = re.sub("[^a-z0-9_]", "_", text.lower())
    return text if plain == text and len(text) <= MAX_IDENTIFIER_CHARS else with_checksum(plain, text)


class ViewSchemas(Struct, frozen=True):
    """The names of the schema with the `views`, the schema with their `tables`, and the `reader` role."""

    views: str
    tables: str
    reader: str

    @staticmethod
    def of(connection: BoundedConnection) -> ViewSchemas:
        """Derive the names from the archive's location, because clusters can share a database or a server."""
        row = connection.execute(READ_LOCATION, (VERSION_TABLE,)).fetchone()
        if row is None:
            raise StorageError("the database has no game data yet; start the cluster first")
        views = "world" if row[0] == "public" else _identifier(f"world_{row[0]}")
        return ViewSchemas(views, _identifier(f"{views}_data"), _identifier(f"{views}_reader_{row[1]}"))

    def try_lock(self, connection: BoundedConnection) -> bool:
        """Become the only session that changes these schemas, until it ends, unless another one is."""
        key = zlib.crc32(self.views.encode()) >> 1
        row = connection.execute("SELECT pg_try_advisory_lock(%s, %s)", (LOCK_CLASS, key)).fetchone()
        return row == (True,)

    def existing(self, connection: BoundedConnection) -> list[str]:
        """Return those of the two schemas that exist and are ConnServer's."""
        rows = connection.execute(READ_SCHEMAS, (MARKER, [self.views, self.tables]))
        return [name for name, is_own in rows if is_own]

    def create(self, connection: BoundedConnection) -> None:
        """Create the schemas that are missing. Raises StorageError with the remedy if that is impossible."""
        for name in sorted({self.views, self.tables}.difference(self.existing(connection))):
            statement = SQL("CREATE SCHEMA {0}; COMMENT ON SCHEMA {0} IS {1}")
            try:
                connection.execute(statement.format(Identifier(name), Literal(MARKER)))
            except psycopg.errors.DuplicateSchema:
                raise StorageError(
                    f"the database has a schema {name} that is not ConnServer's; rename it"
                ) from None
            except psycopg.errors.InsufficientPrivilege:
                database, user = (Identifier(each) for each in (connection.info.dbname, connection.info.user))
                raise StorageError(
                    f"the schema {name} cannot be created; as the database's owner, run "
                    f"`GRANT CREATE ON DATABASE {database.as_string()} TO {user.as_string()}`"
                ) from None

    def drop(self, connection: BoundedConnection) -> None:
        """Drop the tables with all views that depend on them.

        The role stays, because operators grant it to others. The views' schema stays if operators have put
        anything else into it.
        """
        existing = self.existing(connection)
        if self.tables in existing:
            connection.execute(SQL("DROP SCHEMA {} CASCADE").format(Identifier(self.tables)))
        if self.views in existing:
            with suppress(psycopg.errors.DependentObjectsStillExist), connection.transaction():
                connection.execute(SQL("DROP SCHEMA {}").format(Identifier(self.views)))

    def dependent_views(self, connection: BoundedConnection) -> dict[str, str]:
        """Return the name and query of each view or materialized view that operators have built on ours."""
        return dict(connection.execute(READ_DEPENDENTS, (self.tables, MARKER)).fetchall())

    def create_reader(self, connection: BoundedConnection) -> None:
        """Create the role, and let this user switch to it. Does nothing without the privilege CREATEROLE."""
        statement = SQL("CREATE ROLE {0} NOLOGIN; GRANT {0} TO CURRENT_USER")
        if connection.execute("SELECT FROM pg_roles WHERE rolname = %s", (self.reader,)).fetchone() is None:
            with suppress(psycopg.errors.InsufficientPrivilege):
                connection.execute(statement.format(Identifier(self.reader)))

    def grant_access(self, connection: BoundedConnection) -> None:
        """Let the role read all present and future views, if it exists and cannot read them yet."""
        if connection.execute(READ_ACCESS, (self.reader, self.views)).fetchone() == (False,):
            names = {"views": Identifier(self.views), "reader": Identifier(self.reader)}
            connection.execute(SQL(GRANT_ACCESS).format(**names))


def remove_views(dsn: str) -> bool:
    """Drop the views, if there are any. Returns False while a process still maintains them."""
    with connect(dsn, "sql removal", Bounds(idle_ms=45_000)) as connection, storage_errors(dsn):
        schemas = ViewSchemas.of(connection)
        if not schemas.existing(connection):
            return True
        if not schemas.try_lock(connection):
            return False
        schemas.drop(connection)
    return True
