"""Records that a refilled database awaits the history of its predecessor; see `history_handover`.

The database waits for as long as the table `connserver_seams` exists. Each group's first write adds its
*seam*: the op after which this database has all its changes. Readers ignore those before
`history_groups.since` until the earlier ones have arrived.

Invariant: no erasure purges the history during the wait, because the handover would bring the user back.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from connserver.protocol.ids import split_base_op
from connserver.storage.connection import BoundedConnection
from connserver.storage.history_segments import FIRST_NUMBER, TRIM_LOCK, create_segment, segment_names
from connserver.storage.ranges import bigint_ranges

CREATE: Final = """
CREATE TABLE connserver_seams (
    group_id integer PRIMARY KEY, era bigint NOT NULL, op bigint NOT NULL, since float8 NOT NULL, room float8
)
"""
DROP: Final = "DROP TABLE IF EXISTS connserver_seams"
RECORD: Final = """
INSERT INTO connserver_seams
SELECT group_id, era, %s, extract(epoch FROM since) FROM partition_groups JOIN history_groups USING (group_id)
WHERE group_id = %s ON CONFLICT DO NOTHING
"""
READ_GROUPS: Final = """
SELECT group_id, era, archived_op, first_partition, last_partition,
    extract(epoch FROM CASE WHEN op = archived_op THEN since ELSE updated_at END)::float8
FROM partition_groups LEFT JOIN history_groups USING (group_id)
"""
DELETE_UNREADABLE: Final = "DELETE FROM history WHERE oid BETWEEN %s AND %s AND at < to_timestamp(%s)"


class Seam(NamedTuple):
    """`since` is the group's start after its first write. A later start means that it has lost rows."""

    group: int
    era: int
    op: int
    since: float


class GroupHistory(NamedTuple):
    """A database has all changes of this group from the Unix time `since` up to `op`."""

    group: int
    era: int
    op: int
    first_partition: int
    last_partition: int
    since: float

    @property
    def id_ranges(self) -> tuple[tuple[int, int], ...]:
        return bigint_ranges(self.first_partition, self.last_partition)


def read_groups(connection: BoundedConnection) -> list[GroupHistory]:
    """Return how far the history of each group reaches."""
    return [GroupHistory(*row) for row in connection.execute(READ_GROUPS)]


def is_awaited(connection: BoundedConnection) -> bool:
    """Whether the earlier history may still arrive."""
    return connection.execute("SELECT to_regclass('connserver_seams') IS NOT NULL").fetchone() == (True,)


def begin_wait(connection: BoundedConnection) -> None:
    """Prepare a database that no archiver has written to yet."""
    connection.execute(CREATE)
    # The table `history` is trimmed first, so new rows need a segment that the earlier ones can precede.
    if segment_names(connection) == ["history"]:
        create_segment(connection, FIRST_NUMBER + 1)


def inherit_wait(source: BoundedConnection, target: BoundedConnection) -> None:
    """Let a database that has received all history of another await only what that one has awaited."""
    if not is_awaited(source):
        target.execute(DROP)
        return
    if not is_awaited(target):
        begin_wait(target)
    for seam in read_seams(source).values():
        target.execute("DELETE FROM connserver_seams WHERE group_id = %s", (seam.group,))
        target.execute("INSERT INTO connserver_seams VALUES (%s, %s, %s, %s)", seam)


def give_up_wait(connection: BoundedConnection) -> None:
    """End the wait without the earlier history. Raises LockNotAvailable during a handover."""
    with connection.transaction():
        connection.execute("SELECT pg_advisory_xact_lock(%s)", (TRIM_LOCK,))
        connection.execute(DROP)  # waits for a group's first write, whose rows would be missed otherwise
        # These rows come from the log, which still names the users whom the former database has purged.
        for group in read_groups(connection):
            for low, high in group.id_ranges:
                connection.execute(DELETE_UNREADABLE, (low, high, group.since))


def record_seam(connection: BoundedConnection, group: int, op: int) -> None:
    """Record, at the end of a group's first write, that it has all changes after `op`."""
    connection.execute(RECORD, (op, group))


def read_seams(connection: BoundedConnection) -> dict[int, Seam]:
    """Return the seams by group."""
    rows = connection.execute("SELECT group_id, era, op, since FROM connserver_seams")
    return {row[0]: Seam(*row) for row in rows}


def offer_room(connection: BoundedConnection, size: float) -> None:
    """Say how many bytes the earlier history may have, which only the holder can know."""
    connection.execute("UPDATE connserver_seams SET room = %s", (size,))


def offered_room(connection: BoundedConnection) -> float | None:
    """Return the bytes of `offer_room`, or None until the database is filled and measured."""
    if any(group.op in (0, split_base_op(group.group)) for group in read_groups(connection)):
        return None
    sizes = [size for (size,) in connection.execute("SELECT room FROM connserver_seams")]
    if None in sizes:
        return None
    return float(min(sizes, default=0))
