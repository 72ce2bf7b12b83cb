"""Advances `objects` from one consistent snapshot to the next, at the end of each round (snapshot epoch).

Archivers write changes to `newer`, each row tagged with its round. Once every group is archived up to the
current round, no row of an earlier round can follow. One transaction then moves those rows to `objects` and
begins the next round, which all groups learn from the archive. Any single transaction that reads `objects`,
such as `pg_dump`, therefore sees a consistent cut of the whole cluster.

The archiver of group 0 coordinates this, since no round can complete without that group anyway.

A group that was rewritten in full has no state for the end of earlier rounds (`exact`), so those rounds are
skipped. No round begins unless something changed, so an idle cluster writes nothing.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec import Struct

from connserver.storage import change_log
from connserver.storage.connection import BoundedConnection
from partition.archive.sql import KEEP_ROUNDS, extended_bounds

GROUP: Final = 0
"""The group whose archiver completes the rounds."""
ROUND_S: Final = 1.0
"""The minimum duration of a round. It grows with more than MAX_ENTRIES_PER_S groups."""
MAX_ENTRIES_PER_S: Final = 200
"""The cluster-wide rate limit of the log entries that rounds cause, one per group and round."""

READ_PROGRESS: Final = f"""
SELECT cluster.round, least, latest, exact < least, least >= cluster.round AND changed > complete AND
        abs(extract(epoch FROM now() - round_at)) >= greatest({ROUND_S}, count / {MAX_ENTRIES_PER_S}.0),
    CASE WHEN changed > complete THEN to_char(complete_at AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS') END,
    slowest
FROM cluster, (
    SELECT count(*), min(round) AS least, max(round) AS latest, max(changed) AS changed, max(exact) AS exact,
        (array_agg(group_id ORDER BY round, group_id))[1] AS slowest
    FROM partition_groups
) AS groups
"""
MOVE: Final = """
WITH moved AS (DELETE FROM newer WHERE round <= %s RETURNING *),
latest AS (SELECT DISTINCT ON (oid) * FROM moved ORDER BY oid, round DESC),
deleted AS (DELETE FROM objects USING latest WHERE objects.oid = latest.oid AND latest.data IS NULL)
INSERT INTO objects SELECT oid, kind, schema, data FROM latest WHERE data IS NOT NULL
ON CONFLICT (oid) DO UPDATE SET kind = excluded.kind, schema = excluded.schema, data = excluded.data
"""
COMPLETE: Final = "UPDATE cluster SET complete = %s, complete_at = round_at"
TRY_COMPLETE: Final = "SELECT pg_try_advisory_xact_lock(%s)"
BEGIN: Final = "UPDATE cluster SET round = %s, round_at = now()"


LACKS: Final = (
    "the archive's latest consistent snapshot is from {} UTC, because group {} has not been archived since"
)


class Progress(Struct, frozen=True):
    """The cluster's `round`, and a description of the changes that `objects` lacks, or ""."""

    round: int
    lacks: str


class _Rounds(NamedTuple):
    """The result of READ_PROGRESS."""

    current: int
    least: int
    """The round up to which the `slowest_group` is archived."""
    latest: int
    """The highest round of any group."""
    is_exact: bool
    """Whether every group has a state for the end of the round before `least`."""
    is_due: bool
    complete_at: str | None
    """The time of the snapshot in `objects`, or None if nothing has changed since."""
    slowest_group: int


def advance(connection: BoundedConnection) -> Progress:
    """Complete the last round and begin the next one, if that is due."""
    rounds = _read_progress(connection)
    if not rounds.is_due:
        lacks = LACKS.format(rounds.complete_at, rounds.slowest_group) if rounds.complete_at else ""
        return Progress(rounds.current, lacks)
    with extended_bounds(connection), connection.transaction():
        number = _begin_next_round(connection)
    return Progress(number, "")


def _begin_next_round(connection: BoundedConnection) -> int:
    """Return the cluster's round afterwards. Must run in a transaction."""
    connection.execute("SELECT FROM cluster FOR UPDATE")
    rounds = _read_progress(connection)
    if not rounds.is_due:
        return rounds.current  # a deposed primary's archiver has completed it before we had the row lock
    has_lock = connection.execute(TRY_COMPLETE, (KEEP_ROUNDS,)).fetchone() == (True,)
    if not has_lock:
        return rounds.current  # a worker is preloading a group for a split
    if rounds.is_exact:
        merge_rounds(connection, rounds.least - 1)
        connection.execute(COMPLETE, (rounds.least - 1,))
    connection.execute(BEGIN, (rounds.latest + 1,))
    return rounds.latest + 1


def merge_rounds(connection: BoundedConnection, last_round: int) -> None:
    """Move the changes of all rounds up to this one into the `objects` table."""
    if change_log.has_change_log(connection):
        connection.execute(change_log.APPEND_ROUNDS, (last_round,))
    connection.execute(MOVE, (last_round,))


def _read_progress(connection: BoundedConnection) -> _Rounds:
    row = connection.execute(READ_PROGRESS).fetchone()
    assert row is not None
    return _Rounds(*row)
