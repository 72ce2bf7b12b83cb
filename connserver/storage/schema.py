"""Creates, migrates and checks the archive's tables at every start.

* A database belongs to one cluster, and its initial number of partition groups is fixed at the first start.
  Only the cluster's name is compared here; its id is checked when a worker connects (`ownership`).
* The cluster's feature level determines the schema, so that two releases can share a database. A schema that
  is newer than this release knows is refused.
* Several hosts can start at once. A migration takes an advisory lock, reads the version again, and runs in
  one transaction.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import psycopg
from msgspec import Struct

from connserver.cluster.feature_levels import KNOWN, OLDEST, SCHEMAS, at
from connserver.errors import StorageError
from connserver.protocol.ids import PARTITIONS, even_groups
from connserver.storage.connection import (
    BoundedConnection,
    Bounds,
    connect,
    describe,
    describe_dsn,
    storage_errors,
)
from connserver.storage.migrations import statements_between
from connserver.storage.pooler import refuse_shared_sessions

VERSION: Final = max(SCHEMAS.values())
"""The newest schema that this program knows: the last of `MIGRATIONS`."""
FORMAT: Final = 1
"""The encoding of images in `objects.data`."""
VERSION_TABLE: Final = "connserver_schema"
"""Holds the schema version in its only row. All releases share this table, so its definition is fixed."""
MIGRATION_LOCK: Final = 0x436F6E6E_53727601
"""The advisory lock of a migration."""
READ_PRIVILEGE: Final = (
    "SELECT has_schema_privilege(current_schema(), 'CREATE'), quote_ident(current_schema()), "
    "quote_ident(current_user)"
)
CHECK_BOUNDS: Final = Bounds()
MIGRATION_BOUNDS: Final = Bounds(
    statement_ms=600_000, lock_ms=120_000, idle_in_transaction_ms=60_000, transaction_ms=600_000
)
"""Long, because another host may be migrating, and a migration may rewrite a large table."""


class SchemaInfo(Struct, frozen=True):
    """The result of `ensure_schema`."""

    version: str
    cluster_name: str
    partition_groups: int
    created: bool
    migrated_from: str | None


def ensure_schema(
    dsn: str,
    cluster_name: str,
    groups: int,
    on_progress: Callable[[str], None] | None = None,
    level: int | None = KNOWN,
) -> SchemaInfo:
    """Create or migrate this cluster's tables. Raises StorageError if another cluster uses the database.

    `level` is the cluster's feature level, or None if this host is new and does not know it yet.
    """
    if not 1 <= groups <= PARTITIONS:
        raise StorageError(f"partition_groups = {groups} is not between 1 and {PARTITIONS}")
    with connect(dsn, "schema", CHECK_BOUNDS) as connection, storage_errors(dsn):
        require_utf8(connection, dsn)
        current = _read_version(connection)
        _refuse_newer(current, dsn)
        is_new_cluster = level is None and current is None
        # The stored level may still be a retired one, because the gossip process raises it as it starts.
        active_level = KNOWN if is_new_cluster else max(level or OLDEST, OLDEST)
        needed = at(active_level, SCHEMAS)
        if current is not None and current >= needed:
            _check_cluster(connection, dsn, cluster_name, groups)
            return SchemaInfo(current, cluster_name, groups, created=False, migrated_from=None)
    progress = on_progress or (lambda _: None)
    if current is not None:
        return _migrate(dsn, cluster_name, groups, needed, progress)
    if _create(dsn, cluster_name, groups, needed, progress):
        return SchemaInfo(needed, cluster_name, groups, created=True, migrated_from=None)
    return ensure_schema(dsn, cluster_name, groups, progress, level)


def require_utf8(connection: BoundedConnection, dsn: str) -> None:
    """Raise StorageError if the database has another encoding."""
    (encoding,) = connection.execute("SHOW server_encoding").fetchone() or ("",)
    if encoding != "UTF8":
        raise StorageError(
            f"PostgreSQL ({describe_dsn(dsn)}): the database is encoded in {encoding}; create one with UTF8"
        )


def _read_version(connection: BoundedConnection) -> str | None:
    """Return the database's schema version, or None for a new database."""
    try:
        row = connection.execute(f"SELECT version_num FROM {VERSION_TABLE}").fetchone()
    except psycopg.errors.UndefinedTable:
        return None
    return str(row[0]) if row else None


def _check_cluster(connection: BoundedConnection, dsn: str, name: str, groups: int) -> None:
    row = connection.execute("SELECT name, format, partition_groups FROM cluster").fetchone()
    if row is None:
        raise StorageError(f"PostgreSQL ({describe_dsn(dsn)}): the table cluster is empty; restore a backup")
    if row[0] != name:
        raise StorageError(
            f"PostgreSQL ({describe_dsn(dsn)}) belongs to the cluster {row[0]!r}, not {name!r}; use another "
            "database or state_dir for this cluster"
        )
    if row[1] != FORMAT:
        raise StorageError(
            f"PostgreSQL ({describe_dsn(dsn)}) has objects of format {row[1]}, but this program needs format "
            f"{FORMAT}; run the version of ConnServer that wrote them"
        )
    if row[2] != groups:
        raise StorageError(
            f"PostgreSQL ({describe_dsn(dsn)}) was set up with partition_groups = {row[2]}, but cluster.toml "
            f"has {groups}; the number cannot change after the first start: write partition_groups = {row[2]}"
        )


def _create(dsn: str, name: str, groups: int, needed: str, on_progress: Callable[[str], None]) -> bool:
    """Create the tables in one transaction. Returns False if another host created them first."""
    refuse_shared_sessions(dsn)
    with storage_errors(dsn), _migration_session(dsn) as session:
        lock_tables(session)
        if _has_version_table(session) and _read_version(session) is not None:
            return False
        require_create_privilege(session, dsn)
        on_progress("creating the tables of the database")
        try:
            apply_migrations(session, upto=needed)
            create_version_table(session, needed)
        except psycopg.errors.DuplicateTable as error:
            raise StorageError(
                f"PostgreSQL ({describe_dsn(dsn)}): {describe(error)}, and it is not ConnServer's; use "
                "another database for the cluster"
            ) from None
        _enter_cluster(session, name, groups)
    return True


def require_create_privilege(connection: BoundedConnection, dsn: str) -> None:
    """Raise StorageError if the role cannot create tables. By default, only a database's owner can."""
    is_allowed, namespace, role = connection.execute(READ_PRIVILEGE).fetchone() or (True, "", "")
    if is_allowed:
        return
    remedy = f"CREATE SCHEMA {role} AUTHORIZATION {role}"
    problem = f"has no usable schema in its search_path; add one, for example with `{remedy}`"
    if namespace is not None:
        problem = (
            f"cannot create tables in the schema {namespace}; as the owner of the database, run "
            f"`GRANT CREATE ON SCHEMA {namespace} TO {role}`"
        )
    raise StorageError(f"PostgreSQL ({describe_dsn(dsn)}): the role {role} {problem}")


def lock_tables(connection: BoundedConnection) -> None:
    """Keep other processes from creating or migrating the tables until the current transaction ends."""
    connection.execute("SELECT pg_advisory_xact_lock(%s)", (MIGRATION_LOCK,))


def apply_migrations(connection: BoundedConnection, after: str = "", upto: str = VERSION) -> None:
    """Execute the statements that migrate schema version `after` to `upto`."""
    for statement in statements_between(after, upto):
        connection.execute(statement)


def create_version_table(connection: BoundedConnection, version: str = VERSION) -> None:
    """Record the schema version of newly created tables."""
    connection.execute(
        f"CREATE TABLE {VERSION_TABLE} (version_num varchar(32) NOT NULL, "
        f"CONSTRAINT {VERSION_TABLE}_pkc PRIMARY KEY (version_num))"
    )
    connection.execute(f"INSERT INTO {VERSION_TABLE} VALUES (%s)", (version,))


def _migrate(dsn: str, name: str, groups: int, needed: str, on_progress: Callable[[str], None]) -> SchemaInfo:
    """Migrate the schema in one transaction, after waiting for other hosts that do the same."""
    with storage_errors(dsn), _migration_session(dsn) as session:
        lock_tables(session)
        # Read again: another host may have migrated or dropped the tables while this one waited for the lock.
        current = _read_version(session)
        if current is None:
            raise StorageError(
                f"PostgreSQL ({describe_dsn(dsn)}): the tables were dropped during the start; start again"
            )
        _refuse_newer(current, dsn)
        _check_cluster(session, dsn, name, groups)
        if current >= needed:
            return SchemaInfo(current, name, groups, created=False, migrated_from=None)
        on_progress(f"migrating the database from schema {current} to {needed}")
        apply_migrations(session, after=current, upto=needed)
        session.execute(f"UPDATE {VERSION_TABLE} SET version_num = %s", (needed,))
    return SchemaInfo(needed, name, groups, created=False, migrated_from=current)


def _migration_session(dsn: str) -> BoundedConnection:
    session = connect(dsn, "migration", MIGRATION_BOUNDS)
    session.autocommit = False  # the whole migration is one transaction
    return session


def _refuse_newer(current: str | None, dsn: str) -> None:
    if current is not None and current > VERSION:
        raise StorageError(
            f"PostgreSQL ({describe_dsn(dsn)}) has schema {current}, written by a newer ConnServer; this one "
            f"supports schemas up to {VERSION}: run the newer one"
        )


def _has_version_table(connection: BoundedConnection) -> bool:
    # Not `to_regclass`: it answers from a cache, which misses a table that another host created while this
    # transaction waited for the lock.
    query = "SELECT FROM pg_class WHERE relname = %s AND pg_table_is_visible(oid)"
    return connection.execute(query, (VERSION_TABLE,)).fetchone() is not None


def _enter_cluster(connection: BoundedConnection, name: str, groups: int) -> None:
    """Insert the rows of a new cluster: all groups are in era 1, and nothing is archived."""
    connection.execute(
        "INSERT INTO cluster (name, format, partition_groups, round) VALUES (%s, %s, %s, %s)",
        (name, FORMAT, groups, int(groups > 1)),
    )
    enter_groups(connection, groups, era=1, op=0)


def enter_groups(connection: BoundedConnection, groups: int, *, era: int, op: int) -> None:
    """Insert the rows of the initial groups, marked as archived up to operation `op` of `era`."""
    numbers = even_groups(groups)
    ranges = [numbers.partitions(group) for group in numbers]
    connection.execute(
        "INSERT INTO partition_groups (group_id, era, view, archived_op, first_partition, last_partition) "
        "SELECT group_id, %s, 0, %s, first_partition, last_partition "
        "FROM unnest(%s::integer[], %s::integer[], %s::integer[]) "
        "AS new (group_id, first_partition, last_partition)",
        (era, op, list(numbers), [first for first, _ in ranges], [last for _, last in ranges]),
    )
