"""Keeps the change history within a number of bytes.

Deleting rows returns no space to the file system, so a large history is stored in *segments*: the table
`history` itself, which is the oldest, and numbered tables that inherit from it. Queries on `history` see them
all, archivers write to the newest, and the oldest is dropped whole. A row's `ctid` is not unique across
segments.

Invariants:

* The transaction that drops rows moves `history_groups.since` past them.
* The list of segments changes only under an exclusive lock on `history`; see `HOLD_SEGMENTS`.
* That lock is not requested while a long reader is known, because archivers would queue behind the request.
"""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import datetime, timedelta
from math import inf
from typing import Final, NamedTuple

from psycopg.errors import DeadlockDetected, LockNotAvailable

from connserver.storage.connection import BoundedConnection, Bounds

SEGMENTS: Final = 16
"""A full history has about this many segments."""
FIRST_NUMBER: Final = 1_000_000
"""Leaves room below, because the parts of a divided segment are numbered downwards."""
EMPTY_BYTES: Final = 1 << 20
"""An empty segment of less than this size is not worth a lock."""
REWRITE_LOCK: Final = 0x6373_7075_7267_65
"""The advisory lock for rewriting or moving rows, which a purge would otherwise miss."""
TRIM_LOCK: Final = 0x6373_7472_696D
"""The advisory lock that lets one host at a time change the segments."""
BOUNDS: Final = Bounds(
    statement_ms=3_600_000, lock_ms=1_500, idle_in_transaction_ms=60_000, transaction_ms=6 * 3_600_000
)
"""Archivers queue behind a lock request, so it is short. Autovacuum yields its locks after one second."""
POLL_INTERVAL_S: Final = 0.05

HOLD_SEGMENTS: Final = "LOCK TABLE ONLY history IN ACCESS SHARE MODE"
"""Keeps the segments as they are. It must precede a snapshot, which does not protect dropped tables."""
READ_HOLDERS: Final = """
SELECT virtualtransaction, format('process %s (%s)', pid, coalesce(nullif(application_name, ''), usename))
FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE granted AND datname = current_database() AND usename IS NOT NULL
    AND application_name <> current_setting('application_name')
    AND (relation = 'history'::regclass
        OR relation IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = 'history'::regclass))
"""
"""Selects the transactions that use a segment, except those of autovacuum and of any host's trimming."""
READ_NAMES: Final = """
SELECT relname::text FROM pg_inherits JOIN pg_class ON oid = inhrelid
WHERE inhparent = 'history'::regclass AND relname ~ '^history_[0-9]+$' ORDER BY length(relname), relname
"""
MEASURE: Final = """
SELECT pg_total_relation_size('{0}'),
    (SELECT extract(epoch FROM now() - at)::float8 / 86400 FROM ONLY {0} ORDER BY action LIMIT 1)
"""
ROW_BYTES: Final = "240 + coalesce(pg_column_size(former), pg_column_size(patch), 0)"
"""Estimates the size of a row, including its index entries."""
READ_PARTS: Final = f"""
SELECT min(second), max(second) FROM (
    SELECT second, div(sum(sum({ROW_BYTES})) OVER (ORDER BY second DESC), %s) AS part
    FROM ONLY {{}}, date_trunc('second', at) AS second GROUP BY second
) AS seconds GROUP BY part ORDER BY part
"""
"""Selects the first and last second of each part of about the given size, newest first."""
MOVE_START: Final = (
    "UPDATE history_groups SET since = greatest(since, least(%s::timestamptz + '1 ms', clock_timestamp()))"
)
"""Never into the future, where a wrong clock may have dated a row."""


class Segment(NamedTuple):
    """A table, its bytes on disk, and the age of its oldest row, or None if it is empty."""

    name: str
    size: int
    age_days: float | None


def segment_names(connection: BoundedConnection) -> list[str]:
    """Return the tables of the history, oldest first."""
    return ["history", *(name for (name,) in connection.execute(READ_NAMES))]


def read_segments(connection: BoundedConnection) -> list[Segment]:
    """Measure the segments, oldest first."""
    with connection.transaction():
        connection.execute(HOLD_SEGMENTS)
        return [_measure(connection, name) for name in segment_names(connection)]


def find_reader(connection: BoundedConnection) -> str:
    """Wait for the history's current transactions. Describe one that outlasts a lock request, or ""."""
    deadline = time.monotonic() + connection.bounds.lock_ms / 1000
    connection.execute("SELECT pg_stat_clear_snapshot()")  # a transaction caches the list of sessions
    holders = {*connection.execute(READ_HOLDERS)}
    while holders and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)
        holders &= {*connection.execute(READ_HOLDERS)}
    return min((str(description) for _, description in holders), default="")


def clear_history(connection: BoundedConnection) -> None:
    """Delete the whole history without reading it. Raises LockNotAvailable while it is in use."""
    with connection.transaction():
        lock_segments(connection)
        connection.execute("TRUNCATE history")
        connection.execute(MOVE_START, ("infinity",))


def trim_history(connection: BoundedConnection, budget: float, days: int, room: float = inf) -> bool:
    """Drop empty segments and the oldest beyond `budget` bytes, and start a new one if that is due.

    `days` is the retention, and `room` the bytes available for a copy. Returns whether rows were lost.
    """
    has_lost_rows = False
    with suppress(LockNotAvailable, DeadlockDetected):  # the history is in use; the next call resumes
        while (outcome := _take_step(connection, budget, days, room)) is not None:
            has_lost_rows |= outcome
    return has_lost_rows


def _take_step(connection: BoundedConnection, budget: float, days: int, room: float) -> bool | None:
    """Change one segment. Returns whether rows were lost, or None if there was nothing to do."""
    with connection.transaction():
        connection.execute("SELECT pg_advisory_xact_lock(%s)", (TRIM_LOCK,))
        segments = read_segments(connection)
        excess = sum(each.size for each in segments) - budget
        newest = segments[-1]
        oldest = next((each for each in segments if each.age_days is not None), newest)
        if empty := next((each for each in segments if _is_obsolete(each, newest)), None):
            lock_segments(connection)
            if _measure(connection, empty.name).age_days is None:  # an archiver may have written since
                _drop(connection, empty.name)
            return False
        if _is_complete(newest, budget, days):
            lock_segments(connection)
            create_segment(connection, _number(newest.name) + 1)
            return False
        if excess <= 0 or oldest == newest:
            return None
        kept = min(oldest.size - excess, room) if _is_oversized(oldest, budget) else 0
        return _give_up(connection, oldest.name, kept, int(budget / SEGMENTS))


def _yield_to_readers(connection: BoundedConnection) -> None:
    if reader := find_reader(connection):
        raise LockNotAvailable(f"{reader} is using the change history, and must end first")


def lock_segments(connection: BoundedConnection) -> None:
    """Let this transaction change the list of segments. Raises LockNotAvailable while it is in use."""
    _yield_to_readers(connection)
    connection.execute("LOCK TABLE ONLY history IN ACCESS EXCLUSIVE MODE")


def _measure(connection: BoundedConnection, name: str) -> Segment:
    return Segment(name, *connection.execute(MEASURE.format(name)).fetchall()[0])


def _is_obsolete(segment: Segment, newest: Segment) -> bool:
    is_needed = segment.name in ("history", newest.name) and segment.size < EMPTY_BYTES
    return segment.age_days is None and not is_needed


def _is_oversized(segment: Segment, budget: float) -> bool:
    """Such a segment comes from an earlier release, a restore, a move, or a larger budget."""
    return segment.size > 2 * budget / SEGMENTS


def _is_complete(newest: Segment, budget: float, days: int) -> bool:
    """Whether further rows belong in a new segment.

    An oversized one continues if the whole retention will fit. It reuses the space of its expired rows,
    whereas a successor would need as much again.
    """
    if newest.age_days is None or newest.size < budget / SEGMENTS:
        return False
    will_fit = newest.size <= budget and newest.size * days <= budget * newest.age_days
    return not (will_fit and _is_oversized(newest, budget))


def _give_up(connection: BoundedConnection, name: str, kept_bytes: float, part_bytes: int) -> bool:
    """Drop the oldest segment, except for its newest `kept_bytes`. Returns whether rows were lost."""
    _yield_to_readers(connection)  # or every attempt would scan and copy the segment in vain
    end = _copy_newest(connection, name, kept_bytes, part_bytes) if kept_bytes > 0 else "infinity"
    ((last_lost,),) = connection.execute(f"SELECT max(at) FROM ONLY {name} WHERE at < %s", (end,))
    lock_segments(connection)
    connection.execute(f"DROP INDEX IF EXISTS {name}_dividing")
    _drop(connection, name)
    if last_lost is not None:
        connection.execute(MOVE_START, (last_lost,))
    return last_lost is not None


def _copy_newest(connection: BoundedConnection, name: str, size: float, part_bytes: int) -> datetime | str:
    """Copy at most `size` bytes into segments of the usual size. Returns the time at which they begin."""
    connection.execute("SELECT pg_advisory_xact_lock(%s)", (REWRITE_LOCK,))
    # The index saves a scan for each part, and its lock keeps the rows from changing until the commit.
    connection.execute(f"CREATE INDEX {name}_dividing ON {name} USING brin (at)")
    start: datetime | str = "infinity"
    parts = connection.execute(READ_PARTS.format(name), (1 + int(min(part_bytes, size / 2)),))
    for first, last in parts.fetchall():
        part = create_older_segment(connection)
        copy = f"INSERT INTO {part} SELECT * FROM ONLY {name} WHERE at >= %s AND at < %s"
        connection.execute(copy, (first, last + timedelta(seconds=1)))
        size -= _measure(connection, part).size
        if size < 0:
            connection.execute(f"TRUNCATE {part}")  # the next step drops it
            break
        start = first
    return start


def _number(name: str) -> int:
    return int(name.partition("_")[2] or FIRST_NUMBER)


def create_older_segment(connection: BoundedConnection) -> str:
    """Create a segment before all numbered ones, of which there must be one."""
    return create_segment(connection, _number(segment_names(connection)[1]) - 1)


def create_segment(connection: BoundedConnection, number: int) -> str:
    """Create a segment with the indexes that the migrations give `history`."""
    name = f"history_{number}"
    connection.execute(
        f"CREATE TABLE {name} (PRIMARY KEY (oid, op, number)) INHERITS (history);"
        f"CREATE INDEX ON {name} (action);"
        f"CREATE INDEX ON {name} (user_oid, action) WHERE user_oid <> oid AND user_oid <> 0"
    )
    return name


def _drop(connection: BoundedConnection, name: str) -> None:
    connection.execute("TRUNCATE ONLY history" if name == "history" else f"DROP TABLE {name}")
