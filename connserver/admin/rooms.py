"""Operations on rooms."""

from __future__ import annotations

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, operation
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.players import CloseRoom, ListMembers, ListRooms, RoomRow
from connserver.errors import NotFound
from connserver.protocol.names import composed


class Room(RoomRow):
    """A room, and the group that owns it."""

    group: int


class ClosedRoom(AdminRecord):
    """A room that was closed, and the number of members that it had."""

    room: str
    members: int


@operation("room.get", VIEWER, Effect.READS)
def get_room(admin: Admin, room: Name) -> Room:
    """Describe a room. Raises NotFound."""
    name = stored_room_name(admin, room)
    group = admin.group_of("room", name)
    for row in admin.rows(ListRooms(group=group, room=name)):
        if row.room == name:  # an earlier release ignores `room` and lists all rooms
            return Room(**asdict(row), group=group)
    raise NotFound(f"there is no room {name}")


@operation("room.close", OPERATOR, Effect.DISRUPTS)
def close_room(admin: Admin, room: Name) -> ClosedRoom:
    """Remove all members from a room, and delete its events and state."""
    name = stored_room_name(admin, room)
    closed = admin.call(CloseRoom(group=admin.group_of("room", name), room=name))
    return ClosedRoom(room=name, members=closed.members)


def stored_room_name(admin: Admin, room: str) -> str:
    """Return the name under which a room is stored.

    Room names are normalized to NFC, but a room that an earlier release created has its name as it was typed.
    """
    normalized = composed(room)
    if normalized == room:
        return room
    members = admin.call(ListMembers(group=admin.group_of("room", room), room=room))
    return room if members.rows else normalized
