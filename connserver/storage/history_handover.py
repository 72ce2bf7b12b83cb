"""Copies the history of a replaced database into the one that awaits it; see `awaited_history`.

Invariants: a history is accepted only if it reaches the seam of every group, because states are computed
backwards from the present. One transaction adds its rows and moves the start, and archivers keep writing
meanwhile. Where both databases have an operation, the former one's rows count, which erasures have purged.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from psycopg.errors import DataCorrupted, IndexCorrupted, LockNotAvailable

from connserver.errors import StorageError
from connserver.storage import awaited_history
from connserver.storage.awaited_history import GroupHistory, Seam, read_groups
from connserver.storage.connection import BoundedConnection, connect, storage_errors
from connserver.storage.history_segments import (
    BOUNDS,
    ROW_BYTES,
    TRIM_LOCK,
    create_older_segment,
    lock_segments,
    read_segments,
)
from connserver.storage.ownership import is_owned_by

READ_LAST_EXCESS: Final = f"""
SELECT extract(epoch FROM max(second))::float8 FROM (
    SELECT second, sum(sum({ROW_BYTES})) OVER (ORDER BY second DESC) AS size
    FROM history, date_trunc('second', at) AS second GROUP BY second
) AS seconds WHERE size > %s
"""
ESTIMATE_MARGIN: Final = 0.9
"""ROW_BYTES omits the unused space in pages."""
DAMAGE: Final = (DataCorrupted, IndexCorrupted)
READ_EVERY_VALUE: Final = "SELECT sum(length(record_send(history))) FROM history"
DELETE_OVERLAP: Final = "DELETE FROM history WHERE oid BETWEEN %s AND %s AND op <= %s"
MOVE_START: Final = """
UPDATE history_groups SET since = to_timestamp(%s)
WHERE extract(epoch FROM since)::float8 = %s
    AND group_id IN (SELECT group_id FROM partition_groups WHERE first_partition BETWEEN %s AND %s)
"""
"""Includes the groups that were split off since, which have inherited the start."""


def hand_over(source_dsn: str, target_dsn: str, room: float, on_progress: Callable[[int], None]) -> bool:
    """Copy the newest `room` bytes of the history. Returns False if the target does not continue it.

    `on_progress` receives percentages. Raises StorageError, after which it can be repeated.
    """
    with (
        connect(source_dsn, "handover", BOUNDS) as source,
        connect(target_dsn, "handover", BOUNDS) as target,
        storage_errors(target_dsn),
    ):
        ((cluster_id,),) = target.execute("SELECT id FROM cluster")
        if not is_owned_by(source, cluster_id):
            return False
        start = _start_within(source, room)
        with target.transaction():
            target.execute("SELECT pg_advisory_xact_lock(%s)", (TRIM_LOCK,))
            if not awaited_history.is_awaited(target):
                return False
            # A database that was replaced during its refill lacks some groups, which keep their seams.
            groups = [group for group in read_groups(source) if group.op]
            seams = awaited_history.read_seams(target)
            if not all(_reaches(group, seams.get(group.group)) for group in groups):
                return False
            _delete_overlap(target, groups)
            _copy_segments(source, target, start, on_progress)
            _wait_for_readers(target)
            for group in groups:
                partitions = group.first_partition, group.last_partition
                target.execute(MOVE_START, (max(group.since, start), seams[group.group].since, *partitions))
            awaited_history.inherit_wait(source, target)
    return True


def is_source_damaged(source_dsn: str, error: StorageError) -> bool:
    """Whether `hand_over` has failed for good. Its error does not say which database has a damaged page."""
    if not isinstance(error.__context__, DAMAGE):
        return False
    with connect(source_dsn, "handover", BOUNDS) as source, storage_errors(source_dsn):
        try:
            source.execute("TABLE cluster")
            read_groups(source)
            read_segments(source)
            source.execute(READ_EVERY_VALUE)
        except DAMAGE:
            return True
    return False


def _reaches(group: GroupHistory, seam: Seam | None) -> bool:
    # After `recover` has begun another era, the same op can be another change.
    return seam is not None and seam.era == group.era and seam.op <= group.op


def _start_within(source: BoundedConnection, room: float) -> float:
    """The Unix time from which the rows fit into `room` bytes."""
    if sum(segment.size for segment in read_segments(source)) <= room:
        return -inf
    ((second,),) = source.execute(READ_LAST_EXCESS, (room * ESTIMATE_MARGIN,))
    return -inf if second is None else float(second) + 1


def _delete_overlap(target: BoundedConnection, groups: Sequence[GroupHistory]) -> None:
    archived = {group.group: group.op for group in read_groups(target)}
    for group in groups:
        if archived[group.group] < group.op:
            raise StorageError(f"group {group.group} has yet to catch up with the former database")
        for low, high in group.id_ranges:
            target.execute(DELETE_OVERLAP, (low, high, group.op))


def _copy_segments(
    source: BoundedConnection, target: BoundedConnection, start: float, on_progress: Callable[[int], None]
) -> None:
    """Copy into new tables, whose space is returned if the transaction fails."""
    segments = read_segments(source)
    total = sum(segment.size for segment in segments)
    copied = 0
    for segment in reversed(segments):
        on_progress(100 * copied // total)
        name = create_older_segment(target)
        rows = f"SELECT * FROM ONLY {segment.name} WHERE at >= to_timestamp(%s)"
        with (
            target.cursor().copy(f"COPY {name} FROM STDIN (FORMAT binary)") as writer,
            source.cursor().copy(f"COPY ({rows}) TO STDOUT (FORMAT binary)", (start,)) as reader,
        ):
            for data in reader:
                writer.write(data)
        target.execute(f"ANALYZE {name}")
        copied += segment.size


def _wait_for_readers(target: BoundedConnection) -> None:
    """Each attempt waits for a while. Failing instead would waste the copy."""
    while True:
        with suppress(LockNotAvailable), target.transaction():
            lock_segments(target)
            return
