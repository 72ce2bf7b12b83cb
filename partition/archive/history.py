"""Writes the history: one row per change of an object, with its cause and the object's previous state.

Invariants:

* An operation's rows are written in the transaction that advances the group's `archived_op` past it. They
  exist if and only if its images do, whichever worker writes them.
* `history_groups` records since when a group's rows are complete. An archiver resets that time if it lacks
  the cause of a change, or if the recorded op shows that another archiver wrote without history.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime
from math import inf
from typing import Final, NamedTuple
from uuid import UUID

from psycopg.errors import LockNotAvailable

from connserver.cluster.messages import Cause
from connserver.limits import ARCHIVE_STATEMENT_BYTES, ARCHIVE_STATEMENT_ROWS
from connserver.protocol.ids import split_base_op, to_bigint
from connserver.protocol.records import pack_record
from connserver.storage.awaited_history import is_awaited, record_seam
from connserver.storage.connection import BoundedConnection
from connserver.storage.history_segments import HOLD_SEGMENTS, segment_names
from partition.archive.outcomes import Write

INSERT: Final = """
INSERT INTO {}
SELECT oid, op, number, %(round)s, action, depth, to_timestamp(at), user_oid, user_name, called, kind, schema,
    former, patch
FROM unnest(%(oid)b::bigint[], %(op)b::bigint[], %(number)b::integer[], %(action)b::uuid[],
    %(depth)b::integer[], %(at)b::float8[], %(user_oid)b::bigint[], %(user_name)b::text[],
    %(called)b::text[], %(kind)b::text[], %(schema)b::integer[], %(former)b::bytea[], %(patch)b::bytea[])
AS new (oid, op, number, action, depth, at, user_oid, user_name, called, kind, schema, former, patch)
"""
MOVE_POSITION: Final = """
INSERT INTO history_groups
VALUES (%(group)s, %(op)s, %(since)s)
ON CONFLICT (group_id) DO UPDATE SET op = excluded.op,
    since = CASE WHEN history_groups.op = %(before)s AND %(complete)s THEN history_groups.since
        ELSE excluded.since END
"""
READ_START: Final = "SELECT extract(epoch FROM since)::float8 FROM history_groups WHERE group_id = %s"
EXPIRE: Final = """
DELETE FROM ONLY {0} WHERE ctid = ANY(ARRAY(
    SELECT ctid FROM ONLY {0} WHERE action < %s AND at < to_timestamp(%s) ORDER BY action LIMIT %s
))
"""
EXPIRED_ROWS: Final = 2_000
"""The number of rows deleted per statement, which takes a few tens of milliseconds."""
EXPIRY_INTERVAL_S: Final = 60.0
"""The interval between checks for expired rows."""
DAY_S: Final = 86_400


class Row(NamedTuple):
    """A row of the table, without its round."""

    oid: int
    op: int
    number: int
    action: UUID
    depth: int
    at: float
    user_oid: int
    user_name: str
    called: str
    kind: str
    schema: int
    former: bytes | None
    patch: bytes | None


def write(connection: BoundedConnection, group: int, request: Write, before: int, at: datetime) -> None:
    """Write the causes of the operations after `before`, the `archived_op` that was written at `at`."""
    assert request.causes is not None
    new = [(op, causes) for op, causes in request.causes if op > before]
    last_unknown = max((op for op, causes in new if causes is None), default=0)
    is_first = before in (0, split_base_op(group))
    has_seam = is_first and is_awaited(connection)
    # An untrimmed log has every cause, but still names the users whom the former database has purged.
    is_refill = not before and (request.whole or has_seam)
    complete = not last_unknown and not is_refill
    if request.whole and not complete and not has_seam:
        new = []  # they precede the new start, so nobody could read them
    rows = (row for op, causes in new for row in _rows(op, causes or []))
    is_first_after_split = is_first and before != 0
    if is_first_after_split and not has_seam:
        # A refill can repeat a split, whose new group then inherits a start that is later than its log's.
        (start,) = connection.execute(READ_START, (group,)).fetchone() or (-inf,)
        rows = (row for row in rows if row.at >= start)
    for batch in _batches(rows):
        columns = zip(*batch, strict=True)
        connection.execute(HOLD_SEGMENTS)
        connection.execute(
            INSERT.format(segment_names(connection)[-1]),
            {"round": request.round, **dict(zip(Row._fields, map(list, columns), strict=True))},
        )
    # `since` applies only if these rows do not continue a complete history; see MOVE_POSITION.
    since: datetime | str
    if not complete:
        since = "now"
    elif before:
        since = at  # for example, the history has just been enabled
    else:
        since = "-infinity"  # the rows begin with the group's first operation
    position = {"group": group, "op": request.op, "before": before, "complete": complete, "since": since}
    connection.execute(MOVE_POSITION, position)
    if has_seam:
        record_seam(connection, group, last_unknown)


def _rows(op: int, causes: list[Cause]) -> Iterator[Row]:
    number = 0
    for cause in causes:
        cause_columns = (
            UUID(bytes=cause.action),
            cause.depth,
            cause.at,
            to_bigint(cause.user),
            cause.name,
            cause.called,
        )
        for former in cause.former:
            yield Row(
                to_bigint(former.oid),
                op,
                number,
                *cause_columns,
                former.kind,
                former.schema,
                former.data,
                None,
            )
            number += 1
        for patch in cause.patches:
            yield Row(to_bigint(patch.oid), op, number, *cause_columns, "", 0, None, pack_record(patch))
            number += 1


def _batches(rows: Iterator[Row]) -> Iterator[list[Row]]:
    """Split the rows into batches for one statement each, limited by rows and bytes."""
    batch: list[Row] = []
    size = 0
    for row in rows:
        batch.append(row)
        size += len(row.former or row.patch or b"")
        if len(batch) >= ARCHIVE_STATEMENT_ROWS or size >= ARCHIVE_STATEMENT_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


class HistoryExpiry:
    """Deletes rows older than `days`, in small batches so that nothing waits long for their locks.

    With 0 days, all rows are deleted once. `cluster_days()` returns the cluster's active setting. The longer
    retention applies, because a node can become primary before it has restarted with the active settings.
    """

    def __init__(self, days: int, cluster_days: Callable[[], int] = lambda: 0) -> None:
        self._days = days
        self._cluster_days = cluster_days
        self._next = 0.0

    def run(self, connection: BoundedConnection, now: float) -> None:
        """Delete a batch of rows if one is due. Called after each write."""
        if now < self._next:
            return
        # Action ids begin with their time in milliseconds, so the index on `action` finds the old rows.
        row = connection.execute("SELECT extract(epoch FROM now())::float8").fetchone()
        assert row is not None
        days = max(self._days, self._cluster_days())
        until = row[0] - days * DAY_S
        first = UUID(int=int(until * 1000) << 80)
        # A segment is locked while it is divided, which can take minutes. The archiver must not wait.
        with suppress(LockNotAvailable), connection.transaction():
            self._next = now + EXPIRY_INTERVAL_S
            remaining = EXPIRED_ROWS
            connection.execute("LOCK TABLE history IN ROW EXCLUSIVE MODE NOWAIT")
            for name in segment_names(connection):
                remaining -= connection.execute(EXPIRE.format(name), (first, until, remaining)).rowcount
            if not remaining:
                self._next = now
            elif not days:
                self._next = inf
