"""The archive's SQL: the fenced write, and the snapshot from which a group is loaded.

Invariants: every write transaction begins with the fence (see the package), which also locks the group's row
until the commit. A snapshot reads rows, view and `archived_op` in one REPEATABLE READ transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct
from psycopg.rows import TupleRow

from connserver.cluster.messages import Image
from connserver.errors import StorageError
from connserver.limits import ARCHIVE_STATEMENT_BYTES, ARCHIVE_STATEMENT_ROWS
from connserver.protocol.ids import (
    PARTITIONS,
    SPLIT_ERA,
    Groups,
    from_bigint,
    local_of,
    object_id,
    split_base_op,
    to_bigint,
)
from connserver.protocol.records import replace
from connserver.storage import change_log
from connserver.storage.connection import BoundedConnection, Bounds, storage_errors
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.ranges import bigint_ranges
from partition.archive import history
from partition.archive.arrays import bytes_array, id_array, integer_array, text_array
from partition.archive.bulk_read import read_chunks
from partition.archive.outcomes import GroupRow, WentBack, Write
from partition.objects.groups import GROUPS, GROUPS_LOCAL, NEXT, NEXT_LOCAL, groups_in
from partition.objects.rounds import ROUND
from partition.objects.tables.bulk_load import BulkLoad
from partition.objects.tables.id_ranges import FIRST_LOCAL

FIRST_ROWS: Final = 16
"""The size of the first fetch. Later fetches grow according to the observed row size."""

MIN_SCAN_PARTITIONS: Final = PARTITIONS // 8
"""A smaller group is read through the index, because most rows of the table belong to other groups."""

FENCE: Final = (
    "UPDATE partition_groups SET view = %(view)s, archived_op = %(op)s, round = %(round)s, "
    "changed = CASE WHEN %(changes)s THEN %(round)s ELSE changed END, "
    "exact = CASE WHEN %(whole)s THEN %(round)s ELSE exact END, updated_at = now() "
    "FROM (SELECT archived_op, updated_at FROM partition_groups WHERE group_id = %(group)s "
    "FOR NO KEY UPDATE) AS previous (op, at) "
    "WHERE group_id = %(group)s AND era = %(era)s AND view <= %(view)s AND archived_op <= %(op)s "
    "RETURNING previous.op, first_partition, last_partition, (SELECT round FROM cluster), previous.at, "
    f"{change_log.EXISTS}"
)
"""The subquery locks the row. Otherwise, after waiting for a deposed primary's last write, it would return
the values from before that write, and the history would get those operations twice."""
READ_NEW_GROUPS: Final = (
    "SELECT first_partition FROM partition_groups, cluster "
    "WHERE group_id >= cluster.partition_groups AND archived_op > 0"
)
IS_UNFILLED: Final = (
    "SELECT group_id >= cluster.partition_groups AND archived_op = 0 FROM partition_groups, cluster "
    "WHERE group_id = %s"
)
"""Whether a refill has entered a group from a split, which has not written its objects yet."""
COUNT_KNOWN: Final = (
    "SELECT count(*) FROM (SELECT oid FROM objects WHERE oid = ANY(%(oids)s) "
    "UNION SELECT oid FROM newer WHERE oid = ANY(%(oids)s)) AS known"
)
READ_GROUP: Final = (
    "SELECT era, view, archived_op, first_partition, last_partition FROM partition_groups WHERE group_id = %s"
)
ROWS: Final = (
    "unnest(%(oids)b::bigint[], %(kinds)b::text[], %(schemas)b::integer[], %(data)b::bytea[]) "
    "AS new (oid, kind, schema, data)"
)
INSERT: Final = f"INSERT INTO objects (oid, kind, schema, data) SELECT new.* FROM {ROWS}"
INSERT_NEWER: Final = (
    f"INSERT INTO newer (round, oid, kind, schema, data) SELECT %(round)s, new.* FROM {ROWS}"
)
IF_CHANGED: Final = (
    " WHERE NOT EXISTS (SELECT FROM objects WHERE objects.oid = new.oid AND objects.kind = new.kind "
    "AND objects.schema = new.schema AND objects.data = new.data)"
)
REPLACE: Final = (
    " ON CONFLICT ({key}) DO UPDATE SET kind = excluded.kind, schema = excluded.schema, data = excluded.data"
)
DELETE: Final = "DELETE FROM objects WHERE oid = ANY(%b::bigint[])"
DELETE_NEWER: Final = "DELETE FROM newer WHERE oid BETWEEN %s AND %s"
READ_IDS: Final = "SELECT oid FROM objects WHERE oid BETWEEN %s AND %s"
READ_OBJECTS: Final = "SELECT oid, kind, schema, data FROM objects WHERE oid BETWEEN %s AND %s"
READ_LISTED: Final = "SELECT oid, kind, schema, data FROM objects WHERE oid = ANY(%b::bigint[])"
READ_NEWER: Final = (
    "SELECT DISTINCT ON (oid) oid, kind, schema, data FROM newer WHERE oid BETWEEN %s AND %s "
    "ORDER BY oid, round DESC"
)
READ_SINCE: Final = READ_NEWER.replace("ORDER", "AND round >= %s ORDER")

INSERT_GROUP: Final = """
INSERT INTO partition_groups
    (group_id, era, view, archived_op, first_partition, last_partition, round, changed, exact)
SELECT %s, %s, 0, %s, %s, %s, round, changed, exact FROM partition_groups WHERE group_id = %s
"""
INSERT_HISTORY_GROUP: Final = (
    "INSERT INTO history_groups SELECT %s, %s, since FROM history_groups WHERE group_id = %s"
)
SHRINK_GROUP: Final = "UPDATE partition_groups SET last_partition = %s WHERE group_id = %s"
KEEP_ROUNDS: Final = 0x436F6E6E_526F756E
"""The advisory lock that keeps rounds from completing. A worker that preloads a group before a split holds it
shared, because it must later find the changes since then in `newer`.
"""
READ_NEXT: Final = """
SELECT data FROM (
    SELECT round, data FROM newer WHERE oid = %(oid)s
    UNION ALL SELECT 0, data FROM objects WHERE oid = %(oid)s
) AS stored ORDER BY round DESC LIMIT 1
"""
READ_ROUNDS: Final = (
    "SELECT partition_groups.round, greatest(complete, exact) FROM partition_groups, cluster "
    "WHERE group_id = %s"
)
BEGIN_ROUNDS: Final = (
    "UPDATE cluster SET round = 2, round_at = now(), complete = %(complete)s::int, "
    "complete_at = CASE WHEN %(complete)s THEN now() END WHERE round = 0"
)
"""Starts rounds at a cluster's first split. What its only group has written is a consistent snapshot,
unless that group is refilling a replaced database after the split."""

WRITE_BOUNDS: Final = Bounds()
WHOLE_BOUNDS: Final = Bounds(
    statement_ms=600_000, lock_ms=600_000, idle_in_transaction_ms=60_000, transaction_ms=900_000
)
"""For statements that read or write millions of rows."""
ID_BATCH_ROWS: Final = 10_000
SNAPSHOT_BOUNDS: Final = Bounds(
    statement_ms=60_000, idle_in_transaction_ms=60_000, transaction_ms=600_000, idle_ms=60_000
)
"""For loading a group: between two batches the worker builds the objects."""


class Written(Struct, frozen=True):
    """The transaction committed. `round` is the cluster's current round."""

    round: int


class Refused(Struct, frozen=True):
    """The fence matched no row. `row` is the group's row, read afterwards, or None if it is missing."""

    row: GroupRow | None


def read_group(connection: BoundedConnection, group: int) -> GroupRow | None:
    """The committed row of a group."""
    row = connection.execute(READ_GROUP, (group,)).fetchone()
    return None if row is None else GroupRow(row[0], row[1], row[2])


def lacks_split(connection: BoundedConnection) -> bool:
    """Whether the archived objects predate the split that created one of the groups."""
    rows = connection.execute(READ_NEW_GROUPS).fetchall()
    oids = [to_bigint(object_id(first, GROUPS_LOCAL)) for (first,) in rows]
    if not oids:
        return False
    return connection.execute(COUNT_KNOWN, {"oids": oids}).fetchone() != (len(oids),)


def current_round(connection: BoundedConnection) -> int:
    """Return the cluster's current round, or 0 if it has a single group."""
    row = connection.execute("SELECT round FROM cluster").fetchone()
    return int(row[0]) if row else 0


def write(
    connection: BoundedConnection, group: int, era: int, request: Write
) -> Written | Refused | WentBack:
    """Write the images in one transaction. After a psycopg.Error it is unknown whether it has committed.

    Returns WentBack, and writes nothing, if PostgreSQL has less than `request.expected_op`.
    """
    if not request.whole:
        return _write_fenced(connection, group, era, request)
    with extended_bounds(connection):
        return _write_fenced(connection, group, era, request)


def _write_fenced(
    connection: BoundedConnection, group: int, era: int, request: Write
) -> Written | Refused | WentBack:
    fence = {
        "view": request.view,
        "op": request.op,
        "group": group,
        "era": era,
        "round": request.round,
        "whole": request.whole,
        "changes": request.whole or any(image.kind != ROUND for image in request.images),
    }
    try:
        with connection.transaction():
            fenced_row = connection.execute(FENCE, fence).fetchone()
            if fenced_row is None:
                return Refused(read_group(connection, group))
            previous_op, first, last, current_round, previous_at, has_change_log = fenced_row
            if previous_op < request.expected_op:
                raise _Rollback(previous_op)
            if previous_op > request.expected_op:
                request = without_moved_objects(request, last)
            _write_rows(connection, request, first, last, has_change_log=has_change_log)
            if request.causes is not None:
                history.write(connection, group, request, previous_op, previous_at)
            _insert_new_groups(connection, group, last, request)
    except _Rollback as rollback:
        return WentBack(rollback.archived_op)
    return Written(current_round)


def without_moved_objects(request: Write, last: int) -> Write:
    """Leave out what a split has moved beyond the group's `last` partition in the archive.

    The former primary's write of that split can commit after its successor has connected. The successor then
    repeats it, while the new group may already have archived later changes.
    """
    if not any(image.kind == GROUPS and image.oid >> 48 > last for image in request.images):
        return request
    return replace(request, images=[image for image in request.images if image.oid >> 48 <= last])


def _insert_new_groups(connection: BoundedConnection, group: int, last: int, request: Write) -> None:
    """If the group was split, reassign its last partitions, with their rows, to the new groups."""
    images = request.images
    if {image.kind for image in images}.isdisjoint((GROUPS, NEXT)):
        return
    is_refill_after_split = request.whole and request.round
    connection.execute(BEGIN_ROUNDS, {"complete": not is_refill_after_split})
    groups_image = next((image for image in images if image.kind == GROUPS), None)
    if groups_image is None:
        return
    groups = groups_in(groups_image)
    now_last = groups.partitions(group)[1]
    if now_last == last:
        return
    for new in groups:
        if now_last < groups.firsts[new] <= last:
            # A replaced database learns of an old split without the objects, which the new group supplies.
            own_layout = object_id(groups.firsts[new], GROUPS_LOCAL)
            has_its_objects = any(image.oid == own_layout for image in images)
            begin = split_base_op(new) if has_its_objects else 0
            connection.execute(INSERT_GROUP, (new, SPLIT_ERA, begin, *groups.partitions(new), group))
            connection.execute(INSERT_HISTORY_GROUP, (new, begin, group))
    connection.execute(SHRINK_GROUP, (now_last, group))


class _Rollback(Exception):
    """Rolls back the transaction of `write`."""

    def __init__(self, archived_op: int) -> None:
        super().__init__(archived_op)
        self.archived_op = archived_op


@contextmanager
def extended_bounds(connection: BoundedConnection) -> Iterator[None]:
    """Allow long statements within the block. After an exception, the caller must close the connection.

    The idle timeout stays, because it releases the session's lock if this machine loses power.
    """
    usual = connection.bounds
    _set_bounds(connection, replace(WHOLE_BOUNDS, idle_ms=usual.idle_ms))
    yield
    _set_bounds(connection, usual)


def _set_bounds(connection: BoundedConnection, bounds: Bounds) -> None:
    connection.execute(bounds.settings())
    connection.bounds = bounds


def _write_rows(
    connection: BoundedConnection, request: Write, first: int, last: int, *, has_change_log: bool
) -> None:
    """Write the images: to `objects` in round 0, otherwise to `newer`, with tombstones for deletions."""
    for partition in {image.oid >> 48 for image in request.images}:
        # The fence protects only this group's rows.
        assert first <= partition <= last, f"partition {partition} belongs to another group"
    stored = [image for image in request.images if request.round or image.data is not None]
    deleted = [to_bigint(image.oid) for image in request.images if image.data is None]
    if request.whole:
        deleted = _find_deleted(connection, request.images, bigint_ranges(first, last))
        if request.round:
            stored += [Image(from_bigint(number), "", 0, None) for number in deleted]
    condition = IF_CHANGED if request.whole else ""
    if request.round:
        statement = INSERT_NEWER + condition + REPLACE.format(key="round, oid")
    else:
        statement = INSERT + condition + REPLACE.format(key="oid")
    for rows in statements(stored):
        columns = {
            "round": request.round,
            "oids": id_array([image.oid for image in rows]),
            "kinds": text_array([image.kind for image in rows]),
            "schemas": integer_array([image.schema for image in rows]),
            "data": bytes_array([image.data for image in rows]),
        }
        connection.execute(statement, columns)
    if not request.round:
        for start in range(0, len(deleted), ARCHIVE_STATEMENT_ROWS):
            connection.execute(DELETE, (deleted[start : start + ARCHIVE_STATEMENT_ROWS],))
        if has_change_log and (stored or deleted):
            changed = [*(image.oid for image in stored), *map(from_bigint, deleted)]
            connection.execute(change_log.APPEND, (id_array(changed),))


def _find_deleted(
    connection: BoundedConnection, images: Iterable[Image], ranges: tuple[tuple[int, int], ...]
) -> list[int]:
    """Return the group's ids in `objects` that are not among `images`, and clear its rows in `newer`."""
    # The lock keeps a round from completing, which would change `objects` during the comparison.
    connection.execute("SELECT FROM cluster FOR SHARE")
    present = {to_bigint(image.oid) for image in images}
    deleted = []
    for low, high in ranges:
        connection.execute(DELETE_NEWER, (low, high))
        with connection.cursor(name="ids", binary=True) as cursor:
            cursor.execute(READ_IDS, (low, high))
            while rows := cursor.fetchmany(ID_BATCH_ROWS):
                deleted += [number for (number,) in rows if number not in present]
    return deleted


def statements(images: Iterable[Image]) -> Iterator[list[Image]]:
    """Split the images into batches for one statement each, limited by rows and bytes."""
    rows: list[Image] = []
    size = 0
    for image in images:
        length = len(image.data or b"")
        if rows and (len(rows) >= ARCHIVE_STATEMENT_ROWS or size + length > ARCHIVE_STATEMENT_BYTES):
            yield rows
            rows, size = [], 0
        rows.append(image)
        size += length
    if rows:
        yield rows


class Snapshot:
    """A consistent view of a group's archived state. `batches` can be read once, while it is open.

    For a group that a pending split will create, `comes_from` is the group that still owns its partitions.
    `round` is the group's round, or 0 if the cluster has none. `batches(since=…)` works only for rounds after
    `unknown_upto`.
    """

    def __init__(self, connection: BoundedConnection, dsn: str, group: int) -> None:
        self._connection = connection
        self._dsn = dsn
        self._group = group
        self.renew()
        if self.comes_from is not None:
            connection.execute("SELECT pg_advisory_lock_shared(%s)", (KEEP_ROUNDS,))
            self.renew()  # a round may have completed before the lock was granted

    def renew(self) -> None:
        """Start a new transaction, so that the snapshot shows the current state."""
        connection = self._connection
        group = self._group
        if connection.info.transaction_status:
            connection.execute("COMMIT")
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        row = connection.execute(READ_GROUP, (group,)).fetchone()
        if connection.execute(IS_UNFILLED, (group,)).fetchone() == (True,):
            # Unlike an initial group, it never was empty, so its log cannot be replayed onto this state.
            raise StorageError(f"the database was replaced, and has yet to receive group {group}")
        self.comes_from: int | None = None
        if row is None:  # a split has yet to create the group
            next_image = _next_groups(connection, group)
            planned = groups_in(next_image)
            self.comes_from = Groups(planned.firsts[:group]).of(object_id(planned.firsts[group], 0))
            self._comes_from_first = planned.firsts[self.comes_from]
            self._groups = Image(
                object_id(planned.firsts[group], GROUPS_LOCAL), GROUPS, next_image.schema, next_image.data
            )
            row = (0, 0, 0, *planned.partitions(group))
        owner = group if self.comes_from is None else self.comes_from
        self.round, self.unknown_upto = connection.execute(READ_ROUNDS, (owner,)).fetchone() or (0, 0)
        self.era: int = row[0]
        self.view: int = row[1]
        self.archived_op: int = row[2]
        self.first_partition: int = row[3]
        self.last_partition: int = row[4]
        self.lacks_split = lacks_split(connection)

    def fixed(self) -> list[Image]:
        """Return the current state of the objects that the pending split will copy to this group."""
        assert self.comes_from is not None
        return [*self._copies(self._comes_from_first, 1, FIRST_LOCAL - 1), self._groups]

    def system_objects(self, first_local: int, last_local: int) -> list[Image]:
        """Return the objects with these local ids in the group's first partition."""
        return self._copies(self.first_partition, first_local, last_local)

    def _copies(self, partition: int, first_local: int, last_local: int) -> list[Image]:
        first, last = (to_bigint(object_id(partition, at)) for at in (first_local, last_local))
        rows = {row[0]: row for row in self._connection.execute(READ_OBJECTS, (first, last))}
        rows |= {row[0]: row for row in self._connection.execute(READ_NEWER, (first, last))}
        return [
            Image(object_id(self.first_partition, local_of(from_bigint(oid))), *rest)
            for oid, *rest in rows.values()
            if rest[-1] is not None
        ]

    def batches(self, since: int = 0) -> Iterator[list[Image]]:
        """Yield the latest images in batches. Raises StorageError if the connection is lost.

        With `since`, yields only the changes from that round on, and deleted objects as images without data.
        """
        with storage_errors(self._dsn):
            for low, high in bigint_ranges(self.first_partition, self.last_partition):
                if since:
                    for rows in self._read(READ_SINCE, low, high, since):
                        yield _images(rows)
                    continue
                changed: set[int] = set()
                for rows in self._read(READ_NEWER, low, high):
                    changed.update(row[0] for row in rows)
                    yield _images([row for row in rows if row[3] is not None])
                for rows in self._read(READ_OBJECTS, low, high):
                    yield _images([row for row in rows if row[0] not in changed] if changed else rows)

    def read_into(self, load: BulkLoad) -> Iterator[None]:
        """Like `batches`, but faster. Adds the objects to `load`, and yields after each step."""
        first, last = self.first_partition, self.last_partition
        if last - first + 1 < MIN_SCAN_PARTITIONS:
            yield from map(load.add, self.batches())
            return
        with storage_errors(self._dsn):
            changed: set[int] = set()
            for low, high in bigint_ranges(first, last):
                for images in map(_images, self._read(READ_NEWER, low, high)):
                    changed.update(image.oid for image in images)
                    load.add([image for image in images if image.data is not None])
                    yield
            for chunks, large in read_chunks(self._connection, first, last):
                load.add_chunks(chunks, changed)
                yield
                if oids := [oid for oid in map(from_bigint, large) if oid not in changed]:
                    yield from map(load.add, map(_images, self._read(READ_LISTED, id_array(oids))))

    def _read(self, statement: str, *arguments: object) -> Iterator[list[TupleRow]]:
        with self._connection.cursor(name="snapshot", binary=True) as cursor:
            cursor.execute(statement, arguments)
            count = FIRST_ROWS
            while rows := cursor.fetchmany(count):
                yield rows
                size = sum([len(row[3] or b"") for row in rows]) // len(rows)
                count = min(2 * count, ARCHIVE_STATEMENT_BYTES // (size + 1) + 1, ARCHIVE_STATEMENT_ROWS)


def _next_groups(connection: BoundedConnection, group: int) -> Image:
    """Read the planned groups of the pending split. Raises StorageError unless they include `group`."""
    oid = object_id(0, NEXT_LOCAL)
    row = connection.execute(READ_NEXT, {"oid": to_bigint(oid)}).fetchone()
    if row is not None and row[0] is not None:
        next_image = Image(oid, NEXT, 1, row[0])
        if group < len(groups_in(next_image)):
            return next_image
    raise StorageError(
        f"the archive has no partition group {group}; unless a split is about to create it, check that "
        "this is the cluster's database"
    )


def _images(rows: list[TupleRow]) -> list[Image]:
    """`from_bigint` is inlined, because this runs for millions of rows when a worker starts."""
    return [Image(oid & 0xFFFF_FFFF_FFFF_FFFF, kind, schema, data) for oid, kind, schema, data in rows]


@contextmanager
def open_snapshot(access: ArchiveAccess, group: int) -> Iterator[Snapshot]:
    """Open a snapshot of a group; StorageError if that fails. Blocks, so not for the event loop."""
    connection = access.connect(f"load of group {group}", SNAPSHOT_BOUNDS)
    try:
        with storage_errors(access.dsn):
            snapshot = Snapshot(connection, access.dsn, group)
        yield snapshot
    finally:
        connection.close()
