"""Finds the joins that an undo must keep. It moves nobody out of a room, so `on_leave` still needs them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from uuid import UUID

from connserver.admin.client import Admin
from connserver.admin.history.change import Change, fields_of
from connserver.cluster.admin_api.objects import ListParkedCalls
from connserver.cluster.admin_api.players import ListMembers
from connserver.protocol.ids import format_oid
from connserver.protocol.watch_rooms import room_id
from partition.interface.objects import NAME

STILL_A_MEMBER: Final = (
    "joined a room whose on_leave has yet to run; `cs-cluster session kick` the player first"
)


def current_joins(admin: Admin, changes: Iterable[Change]) -> list[UUID]:
    """Return the actions in which `on_join` has seated a player who has not left since."""
    joins = (row for row in changes if row.called.endswith(".on_join"))
    latest = {(row.oid, row.user): row for row in sorted(joins, key=lambda row: row.position)}
    return [row.action for row in latest.values() if _is_seated(admin, row)]


def _is_seated(admin: Admin, join: Change) -> bool:
    room = (fields_of(join.after) or {}).get(NAME)
    if not room:
        return False
    group = admin.groups.of(room_id(room))
    if join.user in admin.rows(ListMembers(group=group, room=room)):
        return True
    parked = admin.rows(ListParkedCalls(group=group))
    return any((row.object, row.user) == (format_oid(join.oid), join.user) for row in parked)
