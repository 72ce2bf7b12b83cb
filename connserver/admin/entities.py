"""Follows the ID of an entity to its body, which is stored in the partition of its current zone.

The imports of `partition` are deferred, because most objects are found at their own IDs.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.polling import attempts
from connserver.cluster.admin_api.objects import GetObject, StoredObject
from connserver.errors import TRY_AGAIN, NotFound, Retryable
from connserver.protocol.ids import format_oid
lazy from partition.interface.worlds import locator_id

HANDOVER_TIMEOUT_S: Final = 2.0


class RemoteEntity(StoredObject, kw_only=True):
    """An entity outside its home partition. `oid` is its permanent ID, and `body` where it is stored now."""

    body: str


def read_object(admin: Admin, oid: int) -> StoredObject:
    """Read an object, or an entity wherever it is. Raises NotFound."""
    request = GetObject(oid=format_oid(oid))
    for _ in attempts(admin.clock, HANDOVER_TIMEOUT_S):
        with suppress(NotFound):
            return admin.call(request)
        if (body := _locate(admin, oid)) is None:
            return admin.call(request)  # an entity may have returned home between the two requests
        with suppress(NotFound):  # during a handover, no partition has the body
            stored = admin.call(GetObject(oid=body))
            return RemoteEntity(**{**asdict(stored), "oid": request.oid}, body=body)
    raise Retryable(f"the entity {request.oid} is moving between two zones; {TRY_AGAIN}")


def stored_id(admin: Admin, oid: int) -> str:
    """Return the ID under which an object is stored now. It differs from `oid` only for an entity."""
    with suppress(NotFound):
        stored = read_object(admin, oid)
        if isinstance(stored, RemoteEntity):
            return stored.body
    return format_oid(oid)


def _locate(admin: Admin, entity: int) -> str | None:
    try:
        return format_oid(admin.call(GetObject(oid=format_oid(locator_id(entity)))).fields["body"])
    except NotFound:
        return None
