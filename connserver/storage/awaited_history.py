"""Records that a refilled database awaits the history of its predecessor; see `history_handover`.

The *holder* is the node whose embedded database has the archive. When another node takes over, the workers
*refill* its database with the current objects, but the earlier history is still with the former holder.

The new database waits for as long as the table `connserver_seams` exists. Each group's first write adds its
*seam*: the op after which this database has all its changes.

A group's *start*, `history_groups.since`, is the time from which its history is complete. Readers ignore
earlier rows. The handover moves the start back.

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
"""Each row is a `Seam`. `room` is the free space in bytes from `offer_room`, or NULL before an offer."""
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
"""The columns of `GroupHistory`. The stored start is valid only if the history's `op` has kept up with
`archived_op`. Otherwise an archiver has written without history, so nothing before its last write counts."""
DELETE_UNREADABLE: Final = "DELETE FROM history WHERE oid BETWEEN %s AND %s AND at < to_timestamp(%s)"


class Seam(NamedTuple):
    """The database has all changes of this group after `op`.

    `since` is a copy of the group's start just after its first write, as a Unix time. If the start has moved
    by the time of the handover, rows were lost in between, and the handover leaves the start as it is.
    """

    group: int
    era: int
    op: int
    since: float


class GroupHistory(NamedTuple):
    """A database has all changes of this group from its current start, the Unix time `since`, up to `op`."""

    group: int
    era: int
    op: int
    first_partition: int
    last_partition: int
    since: float

    @property
    def awaits_first_write(self) -> bool:
        """Whether `op` still has its initial value: 0, or the base of a group that a split has created."""
        return self.op in (0, split_base_op(self.group))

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


def offer_room(connection: BoundedConnection, max_bytes: float) -> None:
    """Tell the former holder how much history fits. Only the current holder can measure its own disk."""
    connection.execute("UPDATE connserver_seams SET room = %s", (max_bytes,))


def offered_room(connection: BoundedConnection) -> float | None:
    """Return the bytes of `offer_room`, or None until the database is filled and measured."""
    if any(group.awaits_first_write for group in read_groups(connection)):
        return None
    sizes = [size for (size,) in connection.execute("SELECT room FROM connserver_seams")]
    if None in sizes:  # a group has added its seam since the last offer
        return None
    return float(min(sizes, default=0))
