"""Finds the consistent states in the archive from which a whole cluster can be recovered.

`objects` is a consistent snapshot of all groups, and `newer` holds each group's later changes. The latest
images of all groups are consistent too if no call between groups is partially applied in them, as after a
graceful shutdown or in an idle cluster. `partition.archive.rounds` explains how the tables are written.
"""

from __future__ import annotations

from typing import Final

import msgpack
from msgspec import Struct

from connserver.errors import StorageError
from connserver.protocol.ids import from_bigint
from connserver.storage.connection import BoundedConnection, Bounds, connect, describe_dsn, storage_errors
from connserver.storage.outbox_state import CURSOR, OUTBOX, OUTBOX_MESSAGE, PartialCalls, find_partial_calls
from connserver.storage.ranges import stored_groups

BOUNDS: Final = Bounds(statement_ms=300_000, transaction_ms=300_000)
"""Long, because the query scans all objects."""

READ_SNAPSHOT_TIME: Final = (
    "SELECT complete > 0, "
    "to_char(complete_at AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS'), "
    "extract(epoch FROM (SELECT max(updated_at) FROM partition_groups) - complete_at)::float8 FROM cluster"
)
NEWEST: Final = """
SELECT kind, oid, data FROM objects WHERE kind = ANY(%(kinds)s)
AND NOT EXISTS (SELECT FROM newer WHERE newer.oid = objects.oid)
UNION ALL
SELECT kind, oid, data FROM (SELECT DISTINCT ON (oid) * FROM newer ORDER BY oid, round DESC) AS latest
WHERE kind = ANY(%(kinds)s) AND data IS NOT NULL
"""
DISCARD_NEWER: Final = (
    "DELETE FROM history USING cluster WHERE history.oid IN (SELECT oid FROM newer) "
    "AND history.round > cluster.complete",
    "DELETE FROM newer",
)
RAISE_ERAS: Final = "UPDATE partition_groups SET era = era + 1, view = 0, round = 0, changed = 0, exact = 0"
BEGIN_ROUND: Final = "UPDATE cluster SET round = round + 1, round_at = now() WHERE round > 0"
"""A restored snapshot is already in the current round, so an idle group would never report it again."""


class ArchivedWorld(Struct, frozen=True):
    """The states that the archive offers for a recovery.

    `cut`: the calls that are partially applied in the latest images. `complete_at`: the UTC time of the
    snapshot in `objects`, or "" if it is not consistent yet. `behind_s`: how far that snapshot lags the last
    write. `groups`: the number of groups.
    """

    cut: list[PartialCalls]
    complete_at: str
    behind_s: float
    groups: int = 1


def archived_world(dsn: str) -> ArchivedWorld:
    """Connect and read the archive's recoverable states. Raises StorageError."""
    with connect(dsn, "recover", BOUNDS) as connection, storage_errors(dsn):
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        return read_world(connection, dsn)


def read_world(connection: BoundedConnection, dsn: str) -> ArchivedWorld:
    """Read the archive's recoverable states in the current transaction."""
    row = connection.execute(READ_SNAPSHOT_TIME).fetchone()
    if row is None:
        raise StorageError(f"PostgreSQL ({describe_dsn(dsn)}): the table cluster is empty; restore a backup")
    is_complete, snapshot_time, behind_s = row
    groups = stored_groups(connection)
    rows = connection.execute(NEWEST, {"kinds": [OUTBOX_MESSAGE, OUTBOX, CURSOR]}) if len(groups) > 1 else ()
    cut = find_partial_calls(
        ((kind, from_bigint(oid), msgpack.unpackb(data)) for kind, oid, data in rows), groups
    )
    if not is_complete:
        return ArchivedWorld(cut, "", 0.0, len(groups))
    return ArchivedWorld(cut, str(snapshot_time), max(0.0, float(behind_s or 0.0)), len(groups))


def discard_newer(connection: BoundedConnection) -> None:
    """Discard all changes after the snapshot in `objects`, in the current transaction."""
    for statement in DISCARD_NEWER:
        connection.execute(statement)


def go_back(connection: BoundedConnection) -> None:
    """Return to the snapshot in `objects`, and raise the eras, which fences off all existing archivers."""
    discard_newer(connection)
    connection.execute(RAISE_ERAS)
    connection.execute(BEGIN_ROUND)
