"""The names that a kind with `reuse_names=False` has used up.

An ID is the hash of a name, so a new object would get the references and calls for a deleted one of that
name. The deletion therefore leaves an empty record in its partition. The record's ID follows from that of
the object: it holds no name that an erasure would have to remove, and outlasts a rename of the kind. It is
never deleted, and has no effect while an undo has brought the object back.
"""

from __future__ import annotations

from typing import Final

from connserver.errors import ClientError
from partition.objects.record_ids import record_id

RETIRED_NAME: Final = "cs.retired"


def retired_name_id(oid: int) -> int:
    """Return the ID of the record that says that this named object was deleted."""
    return record_id(RETIRED_NAME, oid, oid)


def name_retired(name: str) -> ClientError:
    """Return the error for an attempt to use a retired name."""
    reason = f"the name {name!r} belonged to a deleted object, and cannot be used again; choose another name"
    return ClientError("conflict", reason, code="name_retired")
