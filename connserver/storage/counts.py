"""Counts what the archive contains, so that commands can say how much they delete or load."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final

from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.limits import PACKED_ROW_BYTES, PACKED_TABLE_ROWS
from connserver.protocol.ids import from_bigint
from connserver.runtime.memory_needs import GroupSize
from connserver.storage.connection import BoundedConnection, Bounds
from connserver.storage.history_segments import read_segments
from connserver.storage.ranges import bigint_ranges
from connserver.storage.tables import own_tables
from connserver.storage.world import NEWEST

COUNT_OBJECTS: Final = """
SELECT count(*) FROM (
    SELECT kind FROM objects WHERE oid BETWEEN %(low)s AND %(high)s
    AND NOT EXISTS (SELECT FROM newer WHERE newer.oid = objects.oid)
    UNION ALL
    SELECT kind FROM (SELECT DISTINCT ON (oid) * FROM newer ORDER BY oid, round DESC) AS latest
    WHERE oid BETWEEN %(low)s AND %(high)s AND data IS NOT NULL
) AS newest WHERE NOT starts_with(kind, 'cs.')
"""
COUNT_HISTORY: Final = "SELECT count(*) FROM history WHERE oid BETWEEN %(low)s AND %(high)s"
COUNT_OLD_HISTORY: Final = "SELECT count(*) FROM history WHERE at < now() - make_interval(days => %s)"
READ_RANGES: Final = (
    "SELECT first_partition, last_partition FROM partition_groups WHERE %s OR group_id = ANY(%s::integer[])"
)
READ_GROUPS: Final = READ_RANGES.replace("SELECT ", "SELECT group_id, ")
READ_TABLE_BYTES: Final = "SELECT pg_relation_size('objects')"
MEASURE_OBJECTS: Final = """
SELECT oid, octet_length(data) AS size FROM objects {sample}
WHERE oid BETWEEN %(low)s AND %(high)s AND NOT EXISTS (SELECT FROM newer WHERE newer.oid = objects.oid)
"""
MEASURE_NEWER: Final = """
SELECT DISTINCT ON (oid) oid, octet_length(data) AS size FROM newer WHERE oid BETWEEN %(low)s AND %(high)s
ORDER BY oid, round DESC
"""
SUM_SIZES: Final = """
SELECT sum(objects), sum(bytes), sum(small) FILTER (WHERE objects <= %(crowded)s), count(*) FROM (
    SELECT count(size) AS objects, sum(size) AS bytes, count(*) FILTER (WHERE size <= %(small)s) AS small
    FROM ({sizes}) AS sizes GROUP BY oid >> 48
) AS partitions
"""
CROWDED_OBJECTS: Final = 3 * PACKED_TABLE_ROWS
"""A partition with more objects is assumed to have them in tables that are too large to pack."""
SAMPLE: Final = "TABLESAMPLE SYSTEM (%(percent)s::real)"
SAMPLE_BYTES: Final = 128 << 20
"""Sizes are extrapolated from about this much of a larger `objects` table."""
SIZE_BOUNDS: Final = Bounds(statement_ms=5_000)


class Contents(Struct, frozen=True):
    """Row counts. `objects` excludes system objects such as sessions."""

    objects: int
    history_rows: int


def count_contents(connection: BoundedConnection, groups: Sequence[int] | None = None) -> Contents:
    """Count the archived objects and history rows of these groups, by default of all."""
    has_history = "history" in own_tables(connection)
    objects = history_rows = 0
    for partitions in connection.execute(READ_RANGES, (groups is None, list(groups or ()))).fetchall():
        for low, high in bigint_ranges(*partitions):
            bounds = {"low": low, "high": high}
            objects += connection.execute(COUNT_OBJECTS, bounds).fetchall()[0][0]
            if has_history:
                history_rows += connection.execute(COUNT_HISTORY, bounds).fetchall()[0][0]
    return Contents(objects, history_rows)


def group_sizes(connection: BoundedConnection, groups: Sequence[int] | None = None) -> dict[int, GroupSize]:
    """Measure the latest archived state of these groups, by default of all, including system objects."""
    share = min(1.0, SAMPLE_BYTES / (connection.execute(READ_TABLE_BYTES).fetchall()[0][0] or 1))
    measures = (MEASURE_OBJECTS.format(sample=SAMPLE if share < 1 else ""), share), (MEASURE_NEWER, 1.0)
    sizes = {}
    for group, first, last in connection.execute(
        READ_GROUPS, (groups is None, list(groups or ()))
    ).fetchall():
        totals = [0, 0, 0]
        partitions = 0
        for (low, high), (statement, measured) in product(bigint_ranges(first, last), measures):
            arguments = {"low": low, "high": high, "percent": 100 * share}
            arguments |= {"small": PACKED_ROW_BYTES, "crowded": CROWDED_OBJECTS * measured}
            *row, occupied = connection.execute(SUM_SIZES.format(sizes=statement), arguments).fetchall()[0]
            partitions += occupied
            totals = [
                total + round(int(more or 0) / measured) for total, more in zip(totals, row, strict=True)
            ]
        objects, packed_bytes, packable = totals
        sizes[group] = GroupSize(objects, packed_bytes, packable, min(partitions, last - first + 1))
    return sizes


def count_history(connection: BoundedConnection, older_than_days: int) -> int:
    """Count the history rows that are older than the given number of days."""
    if "history" not in own_tables(connection):
        return 0
    return int(connection.execute(COUNT_OLD_HISTORY, (older_than_days,)).fetchall()[0][0])


def count_excess_history(connection: BoundedConnection, budget: int) -> int:
    """Estimate how many history rows do not fit into this many bytes."""
    size = sum(segment.size for segment in read_segments(connection))
    if size <= budget:
        return 0
    ((rows,),) = connection.execute("SELECT count(*) FROM history")
    return int(rows - rows * budget // size)


def newest_images(connection: BoundedConnection, kind: str) -> Iterator[Image]:
    """Yield the latest archived state of each object of a kind."""
    for _, oid, data in connection.cursor().stream(NEWEST, {"kinds": [kind]}):
        yield Image(from_bigint(oid), kind, 0, data)
