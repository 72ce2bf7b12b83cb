"""The IDs of system objects that are found by a key, and stay in the partition of another object."""

from __future__ import annotations

from connserver.protocol.ids import local_of, named_id, object_id, partition_of


def record_id(kind: str, key: int | str, near: int) -> int:
    """Return the ID of the record with this key in the partition of `near`."""
    return object_id(partition_of(near), local_of(named_id(kind, str(key))))
