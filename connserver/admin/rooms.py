"""Operations on rooms."""

from __future__ import annotations

from msgspec import UNSET, UnsetType
from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Limit, Name, Text, operation, stamped
from connserver.admin.paging import read_page
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.players import CloseRoom, ListMembers, ListRooms, RoomRow
from connserver.errors import NotFound
from connserver.protocol.names import composed
from connserver.protocol.watch_rooms import room_id


class Room(RoomRow):
    """A room, and the group that owns it."""

    group: int


class Rooms(AdminRecord):
    """A page of rooms."""

    rooms: list[Room]
    next: str


class Members(AdminRecord):
    """The sorted names of a room's members or spectators. `next` is set if they are one page of a listing."""

    room: str
    members: list[str]
    next: str | UnsetType = UNSET


class ClosedRoom(AdminRecord):
    """A room that was closed, and the number of members that it had."""

    room: str
    members: int


@operation("room.get", VIEWER, Effect.READS)
def get_room(admin: Admin, room: Name) -> Room:
    """Describe a room. Raises NotFound."""
    name = stored_room_name(admin, room)
    group = admin.groups.of(room_id(name))
    for row in admin.rows(ListRooms(group=group, room=name)):
        if row.room == name:
            return Room(**asdict(row), group=group)
    raise NotFound(f"there is no room {name}")


@operation("room.list", VIEWER, Effect.READS)
def list_rooms(admin: Admin, search: Text = "", after: Text = "", limit: Limit = 100) -> Rooms:
    """Return a page of the rooms whose names contain `search`."""
    page = read_page(
        admin,
        lambda group, cursor, count: ListRooms(group=group, search=search, after=cursor, limit=count),
        after,
        limit,
    )
    return Rooms([Room(**asdict(row), group=group) for group, row in page.rows], page.next)


def all_rooms(admin: Admin) -> list[Room]:
    """Return all rooms, sorted by name."""
    rooms = (
        Room(**asdict(row), group=group)
        for group in admin.groups
        for row in admin.rows(ListRooms(group=group))
    )
    return sorted(rooms, key=lambda room: room.room)


@operation("room.who", VIEWER, Effect.READS)
def list_members(
    admin: Admin, room: Name, after: Text = "", limit: Limit = 100, spectators: bool = False
) -> Members:
    """Return a page of a room's members, or of its spectators."""
    name = stored_room_name(admin, room)
    group = admin.groups.of(room_id(name))
    page = admin.call(ListMembers(group=group, room=name, spectators=spectators, after=after, limit=limit))
    return Members(name, page.rows, page.next)


def all_members(admin: Admin, room: str, *, spectators: bool = False) -> Members:
    """Return all members of a room, or all its spectators."""
    name = stored_room_name(admin, room)
    request = ListMembers(group=admin.groups.of(room_id(name)), room=name, spectators=spectators)
    return Members(name, list(admin.rows(request)))


@operation("room.close", OPERATOR, Effect.DISRUPTS)
@stamped
def close_room(admin: Admin, room: Name, based_on: int | None = None) -> ClosedRoom:
    """Remove all members from a room, and delete its events and state. `based_on`: its number of members."""
    name = stored_room_name(admin, room)
    request = CloseRoom(group=admin.groups.of(room_id(name)), room=name, based_on=based_on)
    if based_on is not None:  # a worker of 0.9.0 does not compare
        request.check_basis(get_room(admin, name).members)
    return ClosedRoom(room=name, members=admin.call(request).members)


def stored_room_name(admin: Admin, room: str) -> str:
    """Return the name under which a room is stored.

    Room names are normalized to NFC, but a stored room can have its name as it was typed.
    """
    normalized = composed(room)
    if normalized == room:
        return room
    members = admin.call(ListMembers(group=admin.groups.of(room_id(room)), room=room))
    return room if members.rows else normalized
