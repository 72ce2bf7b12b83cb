"""Restricts the archive to its owner: the cluster whose id is in the table `cluster`.

Invariant: a session that loads or writes the archive takes a shared advisory lock on its cluster's id before
it checks the owner, and holds the lock until it ends. The owner changes only under the exclusive lock on the
current owner's id. The owner therefore cannot change during a session, and one check is enough.

A cluster without log entries is new. It does not claim an archive that contains objects, because they may
belong to a cluster on a release without cluster ids; `cs-cluster recover` decides that case.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import psycopg
from msgspec import Struct

from connserver.errors import StorageError
from connserver.protocol.ids import to_bigint
from connserver.storage import awaited_history
from connserver.storage.change_log import drop_change_log
from connserver.storage.connection import BoundedConnection, Bounds, connect, describe_dsn, storage_errors
from connserver.storage.ranges import bigint_ranges
from connserver.storage.tables import later_segments, own_tables
from connserver.storage.view_schemas import ViewSchemas
from connserver.storage.world import go_back

WATCH_S: Final = 8.0
"""How long a takeover watches for the owner's sessions. An archiver that has lost its connection reconnects
within this time.
"""
POLL_INTERVAL_S: Final = 0.25
TAKEOVER_BOUNDS: Final = Bounds(statement_ms=120_000, lock_ms=10_000, transaction_ms=600_000, idle_ms=60_000)
"""Long, because a single statement deletes all objects of a group."""

CLAIM: Final = (
    "UPDATE cluster SET id = %s WHERE id IS NULL "
    "AND (%s OR NOT EXISTS (SELECT FROM partition_groups WHERE archived_op > 0))"
)
READ_OWNER: Final = (
    "SELECT id, (SELECT to_char(max(updated_at) AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS \"UTC\"') "
    "FROM partition_groups WHERE archived_op > 0) FROM cluster"
)
IS_SPLIT: Final = "SELECT (SELECT count(*) FROM partition_groups) > (SELECT partition_groups FROM cluster)"
OTHER_ARCHIVERS: Final = (
    "SELECT DISTINCT coalesce(host(client_addr), 'a local socket') FROM pg_stat_activity "
    "WHERE datname = current_database() AND application_name LIKE 'connserver %%archive of group %%' "
    "AND NOT starts_with(application_name, %s) ORDER BY 1"
)
"""Also finds archivers that are waiting for the lock."""
END_STALLED: Final = (
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
    "WHERE datname = current_database() AND usename = current_user AND starts_with(application_name, %s) "
    "AND state = 'active' AND wait_event_type = 'Client' AND query_start < now() - make_interval(secs => %s)"
)
"""Ends the sessions of clients that were suspended while they sent a statement or received its result. They
keep their locks, and only `transaction_timeout`, which is new in PostgreSQL 17, applies in that state."""
STALLED_S: Final = Bounds().transaction_ms / 1000


class ForeignArchive(StorageError):
    """The archive belongs to another cluster."""


class Owner(Struct, frozen=True):
    """The cluster that owns the archive.

    `cluster_id` is "" if the archive is unclaimed, and `last_write` is "" if it was never written.
    `addresses` are the client addresses of connected archivers, excluding the calling cluster's.
    """

    cluster_id: str
    last_write: str
    addresses: tuple[str, ...]


class ArchiveAccess(Struct):
    """How a process reaches the archive of its cluster. `has_log`: whether the cluster's log has entries.

    `rank` changes when the database is replaced, even if the DSN stays the same.
    """

    dsn: str
    cluster_id: str = ""
    has_log: bool = False
    rank: tuple[int, str] = (0, "")

    def connect(self, name: str, bounds: Bounds) -> BoundedConnection:
        """Open a session in the cluster's own archive.

        Raises ForeignArchive if another cluster owns it, and StorageError for other failures.
        """
        if not self.cluster_id:
            raise StorageError("this node does not know its cluster yet")
        connection = connect(self.dsn, f"{self.cluster_id} {name}", bounds)
        try:
            with storage_errors(self.dsn):
                self._enter(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def _enter(self, connection: BoundedConnection) -> None:
        # A connection pooler may hand over a session that still holds an earlier client's locks.
        connection.execute("SELECT pg_advisory_unlock_all()")
        end_stalled(connection, f"{self.cluster_id} ", STALLED_S)
        connection.execute("SELECT pg_advisory_lock_shared(%s)", (_lock_key(self.cluster_id),))
        owner = connection.execute("SELECT id FROM cluster").fetchone()
        if owner == (None,):
            connection.execute(CLAIM, (self.cluster_id, self.has_log))
            owner = connection.execute("SELECT id FROM cluster").fetchone()
        if owner != (self.cluster_id,):
            raise ForeignArchive(_refusal_message(read_owner(connection, self.dsn, self.cluster_id)))


def end_stalled(connection: BoundedConnection, name: str, after_s: float) -> None:
    """End the sessions whose names begin with `name`, if a statement has waited this long for its client."""
    with suppress(psycopg.errors.InsufficientPrivilege):  # an administrator can revoke the function
        connection.execute(END_STALLED, (f"connserver {name}", after_s))


def read_owner(connection: BoundedConnection, dsn: str, caller_id: str) -> Owner:
    """Read the archive's owner. `caller_id` is the id of the calling cluster."""
    row = connection.execute(READ_OWNER).fetchone()
    if row is None:
        raise StorageError(f"PostgreSQL ({describe_dsn(dsn)}): the table cluster is empty; restore a backup")
    return Owner(row[0] or "", row[1] or "", _other_archivers(connection, caller_id))


def take_over(
    access: ArchiveAccess,
    owner: str | None,
    empty: Sequence[int],
    *,
    back: bool = False,
    watch_s: float | None = None,
) -> None:
    """Transfer the archive from cluster `owner` to this cluster, and clear the groups in `empty`.

    `owner` is "" if the archive is unclaimed, and None if this cluster already owns it. The workers rewrite
    the cleared groups. All other groups keep the previous owner's objects; with `back`, as of the last
    consistent snapshot. Raises StorageError if the owner is still running or has changed.
    """
    dsn, own = access.dsn, access.cluster_id
    with connect(dsn, f"{own} takeover", TAKEOVER_BOUNDS) as connection, storage_errors(dsn):
        if owner is None:
            owner = own
        if owner != own:
            addresses = _watch_owner(connection, own, owner, WATCH_S if watch_s is None else watch_s)
            if addresses is not None:
                raise StorageError(living(owner, addresses))
        with connection.transaction():
            updated = connection.execute(
                "UPDATE cluster SET id = %s WHERE coalesce(id, '') = %s", (own, owner)
            ).rowcount
            if not updated:
                raise StorageError("the archive's owner changed during the command; run the command again")
            if empty and connection.execute(IS_SPLIT).fetchone() == (True,):
                raise StorageError(
                    "a group was split since the first start, so no group can continue from a log that "
                    "replaces what PostgreSQL has: use --archive"
                )
            if back:
                go_back(connection)
            for group in empty:
                _clear_group(connection, group)


def drop_archive(dsn: str, cluster_id: str, watch_s: float = WATCH_S) -> bool:
    """Remove all tables of the archive if it belongs to this cluster; returns whether it did.

    StorageError if the cluster is running on another host.
    """
    with connect(dsn, f"{cluster_id} reset", TAKEOVER_BOUNDS) as connection, storage_errors(dsn):
        if not is_owned_by(connection, cluster_id):
            return False
        addresses = _watch_owner(connection, "", cluster_id, watch_s)
        if addresses is not None:
            where = " and ".join(addresses) or "another host"
            raise StorageError(
                f"the cluster is still running and is connected from {where}: stop it there, too"
            )
        drop_tables(connection)
    return True


def is_owned_by(connection: BoundedConnection, cluster_id: str) -> bool:
    """Whether the database has an archive that belongs to this cluster."""
    if not own_tables(connection):
        return False
    return connection.execute("SELECT id FROM cluster").fetchone() == (cluster_id,)


def drop_tables(connection: BoundedConnection) -> None:
    """Remove all tables of the archive with its SQL views, and no others."""
    ViewSchemas.of(connection).drop(connection)
    drop_change_log(connection)
    connection.execute(awaited_history.DROP)
    tables = own_tables(connection)
    connection.execute(f"DROP TABLE {', '.join([*tables.values(), *later_segments(connection, tables)])}")


def _watch_owner(
    connection: BoundedConnection, own: str, owner: str, watch_s: float
) -> tuple[str, ...] | None:
    """Return the owner's client addresses if it has a session or opens one within `watch_s`, else None.

    Also takes the exclusive lock, which keeps the owner out for the rest of this session.
    """
    holds_session = False
    if owner:  # an unclaimed archive has no lock
        locked = connection.execute("SELECT pg_try_advisory_lock(%s)", (_lock_key(owner),)).fetchone()
        holds_session = locked != (True,)
    deadline = time.monotonic() + watch_s
    while True:
        addresses = _other_archivers(connection, own)
        if addresses or holds_session:
            return addresses
        if time.monotonic() >= deadline:
            return None
        time.sleep(POLL_INTERVAL_S)


def living(owner: str, addresses: Iterable[str]) -> str:
    """Return the message that refuses to take over the archive of a running cluster."""
    where = " and ".join(addresses) or "a process that loads it"
    return (
        f"the archive belongs to cluster {owner or 'without an id'}, which is running: it is connected from "
        f"{where}. Give this cluster its own database ([storage] dsn), or stop the other one permanently "
        "first"
    )


def _clear_group(connection: BoundedConnection, group: int) -> None:
    drop_change_log(connection)
    row = connection.execute(
        "UPDATE partition_groups SET era = 1, view = 0, archived_op = 0, round = 0, updated_at = now() "
        "WHERE group_id = %s RETURNING first_partition, last_partition",
        (group,),
    ).fetchone()
    if row is not None:
        for low, high in bigint_ranges(*row):
            connection.execute("DELETE FROM objects WHERE oid BETWEEN %s AND %s", (low, high))
            connection.execute("DELETE FROM newer WHERE oid BETWEEN %s AND %s", (low, high))
            connection.execute("DELETE FROM history WHERE oid BETWEEN %s AND %s", (low, high))
    connection.execute("DELETE FROM history_groups WHERE group_id = %s", (group,))
    # There is no consistent snapshot until all groups have been archived again.
    connection.execute("UPDATE cluster SET complete = 0")


def _refusal_message(owner: Owner) -> str:
    if not owner.cluster_id:
        return (
            "this database has the objects of a cluster without an id, and this cluster is new. To continue "
            "from them, run `cs-cluster recover --all`; otherwise give this cluster its own database"
        )
    # Omit the time while the owner is connected: a changing message would raise a new alert on every write.
    state = f"last wrote at {owner.last_write}" if owner.last_write else "has written nothing"
    if owner.addresses:
        state = f"is connected from {' and '.join(owner.addresses)}"
    return (
        f"the archive was written by a cluster with a different id, {owner.cluster_id}, which {state}. If "
        "you have just restored a backup into this database, or that cluster will never run again, take it "
        "over with `cs-cluster recover --all`. Otherwise give this cluster its own database ([storage] dsn)"
    )


def _other_archivers(connection: BoundedConnection, own: str) -> tuple[str, ...]:
    rows = connection.execute(OTHER_ARCHIVERS, (f"connserver {own} ",)).fetchall()
    return tuple(str(row[0]) for row in rows)


def _lock_key(cluster_id: str) -> int:
    return to_bigint(int(cluster_id, 16))
