"""Which cluster the archive belongs to: the one whose id is in the table `cluster`.

Invariant: a session that loads or writes the archive holds a shared advisory lock on its cluster's id until
it ends, and takes it before it checks the owner. The owner is only changed under the exclusive lock on its
id. So it cannot change while one of its sessions exists, and each session checks it once.

A cluster without log entries is new. It does not claim an archive that has objects, because they may be those
of a cluster that an older version of ConnServer runs; `cs-cluster recover` decides that.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from connserver.errors import StorageError
from connserver.protocol.ids import to_bigint
from connserver.storage.connection import BoundedConnection, Bounds, connect, storage_errors, whereabouts
from connserver.storage.ranges import bigint_ranges
from connserver.storage.tables import own_tables
from connserver.storage.world import go_back

WATCH_S: Final = 8.0
"""How long a takeover waits for sessions of the owner. An archiver that has lost its connection notices it
and connects again within this time."""
POLL_INTERVAL_S: Final = 0.25
TAKE_BOUNDS: Final = Bounds(statement_ms=120_000, lock_ms=10_000, transaction_ms=600_000)
"""Long, because a statement deletes the objects of a group."""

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
"""Also finds archivers of versions without cluster ids, and those that wait for the lock."""


class ForeignArchive(StorageError):
    """The archive belongs to another cluster."""


class Owner(Struct, frozen=True):
    """The cluster that owns the archive. `cluster_id`: "" if none has claimed it. `last_write`: "" if there
    was none. `addresses`: from which archivers of other clusters than the asking one are connected."""

    cluster_id: str
    last_write: str
    addresses: tuple[str, ...]


class ArchiveAccess(Struct):
    """How a process reaches the archive of its cluster. `has_log`: whether the cluster's log has entries."""

    dsn: str
    cluster_id: str = ""
    has_log: bool = False

    def connect(self, name: str, bounds: Bounds) -> BoundedConnection:
        """A session in the cluster's own archive. ForeignArchive if it is another cluster's; StorageError."""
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
        # a pooler may give this session the locks of an earlier one
        connection.execute("SELECT pg_advisory_unlock_all()")
        connection.execute("SELECT pg_advisory_lock_shared(%s)", (_key(self.cluster_id),))
        owner = connection.execute("SELECT id FROM cluster").fetchone()
        if owner == (None,):
            connection.execute(CLAIM, (self.cluster_id, self.has_log))
            owner = connection.execute("SELECT id FROM cluster").fetchone()
        if owner != (self.cluster_id,):
            raise ForeignArchive(_refusal(read_owner(connection, self.dsn, self.cluster_id)))


def read_owner(connection: BoundedConnection, dsn: str, asking: str) -> Owner:
    """The owner of the archive; `asking` is the id of the cluster that wants to know."""
    row = connection.execute(READ_OWNER).fetchone()
    if row is None:
        raise StorageError(f"PostgreSQL ({whereabouts(dsn)}): the table cluster is empty; restore a backup")
    return Owner(row[0] or "", row[1] or "", _other_archivers(connection, asking))


def take_over(
    access: ArchiveAccess,
    owner: str | None,
    empty: Sequence[int],
    *,
    back: bool = False,
    watch_s: float | None = None,
) -> None:
    """Make the cluster the owner of the archive, which belongs to cluster `owner`, and empty groups in it.

    `owner`: "" if none has claimed it, None if it is the cluster's already. The cluster's workers write the
    groups `empty` again. All other groups keep the objects of the previous owner; with `back`, those of the
    last moment that all groups have in common. StorageError if the owner is running or has changed.
    """
    dsn, own = access.dsn, access.cluster_id
    with connect(dsn, f"{own} takeover", TAKE_BOUNDS) as connection, storage_errors(dsn):
        if owner is None:
            owner = own
        if owner != own:
            addresses = _living(connection, own, owner, WATCH_S if watch_s is None else watch_s)
            if addresses is not None:
                raise StorageError(living(owner, addresses))
        with connection.transaction():
            taken = connection.execute(
                "UPDATE cluster SET id = %s WHERE coalesce(id, '') = %s", (own, owner)
            ).rowcount
            if not taken:
                raise StorageError("the archive has changed hands meanwhile; run the command again")
            if empty and connection.execute(IS_SPLIT).fetchone() == (True,):
                raise StorageError(
                    "a group was divided since the world began, so no group can continue from a log that "
                    "replaces what PostgreSQL has: use --archive"
                )
            if back:
                go_back(connection)
            for group in empty:
                _empty(connection, group)


def drop_archive(dsn: str, cluster_id: str, watch_s: float = WATCH_S) -> bool:
    """Remove all tables of the archive if it belongs to this cluster; returns whether it did.

    StorageError if the cluster is running on another host.
    """
    with connect(dsn, f"{cluster_id} reset", TAKE_BOUNDS) as connection, storage_errors(dsn):
        if not is_owned_by(connection, cluster_id):
            return False
        addresses = _living(connection, "", cluster_id, watch_s)
        if addresses is not None:
            where = " and ".join(addresses) or "another host"
            raise StorageError(f"the cluster still runs and is connected from {where}: stop it there, too")
        drop_tables(connection)
    return True


def is_owned_by(connection: BoundedConnection, cluster_id: str) -> bool:
    """Whether the database has an archive that belongs to this cluster."""
    if not own_tables(connection):
        return False
    return connection.execute("SELECT id FROM cluster").fetchone() == (cluster_id,)


def drop_tables(connection: BoundedConnection) -> None:
    """Remove all tables of the archive, and no others."""
    connection.execute(f"DROP TABLE {', '.join(own_tables(connection).values())}")


def _living(connection: BoundedConnection, own: str, owner: str, watch_s: float) -> tuple[str, ...] | None:
    """From where the owner is connected, if it has a session or gets one within `watch_s`; None if not.

    Takes the exclusive lock.
    """
    alone = not owner or connection.execute("SELECT pg_try_advisory_lock(%s)", (_key(owner),)).fetchone() == (
        True,
    )
    until = time.monotonic() + watch_s
    while True:
        addresses = _other_archivers(connection, own)
        if addresses or not alone:
            return addresses
        if time.monotonic() >= until:
            return None
        time.sleep(POLL_INTERVAL_S)


def living(owner: str, addresses: Iterable[str]) -> str:
    """Why the archive of a cluster that is running is not taken over."""
    where = " and ".join(addresses) or "a process that loads it"
    return (
        f"the archive belongs to cluster {owner or 'without an id'}, which is running: it is connected from "
        f"{where}. Give this cluster a database of its own ([storage] dsn), or stop the other one for good "
        "first"
    )


def _empty(connection: BoundedConnection, group: int) -> None:
    row = connection.execute(
        "UPDATE partition_groups SET era = 1, view = 0, archived_op = 0, round = 0, updated_at = now() "
        "WHERE group_id = %s RETURNING first_partition, last_partition",
        (group,),
    ).fetchone()
    for low, high in bigint_ranges(*row) if row else ():
        connection.execute("DELETE FROM objects WHERE oid BETWEEN %s AND %s", (low, high))
        connection.execute("DELETE FROM newer WHERE oid BETWEEN %s AND %s", (low, high))
        connection.execute("DELETE FROM history WHERE oid BETWEEN %s AND %s", (low, high))
    connection.execute("DELETE FROM history_groups WHERE group_id = %s", (group,))
    # there is no common moment until all groups have been archived again
    connection.execute("UPDATE cluster SET complete = 0")


def _refusal(owner: Owner) -> str:
    if not owner.cluster_id:
        return (
            "this database has the objects of a cluster without an id, and this cluster is new. To continue "
            "from them, run `cs-cluster recover --all`; otherwise give this cluster a database of its own"
        )
    # a time that changes with each write would make a new alert of it each time
    state = f"last wrote at {owner.last_write}" if owner.last_write else "has written nothing"
    if owner.addresses:
        state = f"is connected from {' and '.join(owner.addresses)}"
    return (
        f"the archive belongs to another cluster, {owner.cluster_id}, which {state}. Give this cluster a "
        "database of its own ([storage] dsn). Only if the other one will never run again, take its archive "
        "over with `cs-cluster recover --all`"
    )


def _other_archivers(connection: BoundedConnection, own: str) -> tuple[str, ...]:
    rows = connection.execute(OTHER_ARCHIVERS, (f"connserver {own} ",)).fetchall()
    return tuple(str(row[0]) for row in rows)


def _key(cluster_id: str) -> int:
    return to_bigint(int(cluster_id, 16))
