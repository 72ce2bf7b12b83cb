"""Reads a partition group's era (its recovery epoch) in the archive, and raises it for `recover`.

Invariant: the era never decreases, and raising it fences off the archivers of older eras. Both functions
block on PostgreSQL, so they must not be called from the event loop.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from connserver.errors import StorageError
from connserver.storage.connection import BoundedConnection, Bounds, connect, describe_dsn, storage_errors
from connserver.storage.ownership import ArchiveAccess, Owner, read_owner

BOUNDS: Final = Bounds(
    statement_ms=3_000, lock_ms=2_000, idle_in_transaction_ms=3_000, transaction_ms=5_000, idle_ms=60_000
)
"""Short, because an operator is waiting; a failed attempt is retried."""


class ArchivedGroup(Struct, frozen=True):
    """The state of a group in the archive: written by a primary of `view`, complete up to `op` of `era`."""

    era: int
    view: int
    op: int
    owner: Owner


def archived_group(access: ArchiveAccess, group: int) -> ArchivedGroup:
    """Read a group's state, whichever cluster owns the archive. Raises StorageError."""
    with connect(access.dsn, "gossip", BOUNDS) as connection, storage_errors(access.dsn):
        return _read(connection, access, group)


def raise_era(access: ArchiveAccess, group: int, era: int) -> ArchivedGroup:
    """Raise a group's era to at least `era`, and return the resulting state.

    The view is reset, because views are numbered per era. Raises StorageError.
    """
    with access.connect("gossip", BOUNDS) as connection, storage_errors(access.dsn):
        connection.execute(
            "UPDATE partition_groups SET era = %s, view = 0, updated_at = now() "
            "WHERE group_id = %s AND era < %s",
            (era, group, era),
        )
        return _read(connection, access, group)


def _read(connection: BoundedConnection, access: ArchiveAccess, group: int) -> ArchivedGroup:
    row = connection.execute(
        "SELECT era, view, archived_op FROM partition_groups WHERE group_id = %s", (group,)
    ).fetchone()
    if row is None:
        raise StorageError(f"PostgreSQL ({describe_dsn(access.dsn)}) has no row for partition group {group}")
    era, view, op = map(int, row)
    return ArchivedGroup(era, view, op, read_owner(connection, access.dsn, access.cluster_id))
