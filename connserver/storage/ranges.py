"""Maps partitions to ranges of object ids in PostgreSQL.

Object ids are unsigned, but `bigint` is signed, so ids of partitions from 32,768 are negative there. A group
that has both partition 32,767 and 32,768 therefore has two ranges.
"""

from __future__ import annotations

from connserver.protocol.ids import LOCALS, PARTITIONS, Groups, object_id, to_bigint
from connserver.storage.connection import BoundedConnection

FIRST_NEGATIVE_PARTITION = PARTITIONS // 2
"""The first partition whose ids are negative in PostgreSQL."""


def stored_groups(connection: BoundedConnection) -> Groups:
    """Read the partition groups from the database."""
    rows = connection.execute("SELECT first_partition FROM partition_groups ORDER BY group_id")
    return Groups(tuple(first for (first,) in rows))


def bigint_ranges(first_partition: int, last_partition: int) -> tuple[tuple[int, int], ...]:
    """Return the inclusive ranges of signed ids that cover these partitions, in partition order."""
    if not first_partition <= last_partition:
        raise ValueError(f"partitions {first_partition}..{last_partition}: the last is before the first")
    parts = [(first_partition, last_partition)]
    if first_partition < FIRST_NEGATIVE_PARTITION <= last_partition:
        parts = [
            (first_partition, FIRST_NEGATIVE_PARTITION - 1),
            (FIRST_NEGATIVE_PARTITION, last_partition),
        ]
    return tuple(
        (to_bigint(object_id(first, 0)), to_bigint(object_id(last, LOCALS - 1))) for first, last in parts
    )
