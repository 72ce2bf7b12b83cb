"""Commands on users, sessions and rooms. Each is sent to the group that owns the user or room."""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

from msgspec import Meta, field

from connserver.cluster.admin_api.base import (
    AdminRecord,
    Command,
    Empty,
    Oid,
    OidCursor,
    Page,
    PageSize,
    Request,
    RunsOn,
    ShortText,
    UserName,
)
from connserver.cluster.admin_api.objects import StoredObject
from connserver.cluster.states import ErasurePhaseName
from connserver.errors import StateChanged
from connserver.limits import ADMIN_ROWS, ROOM_NAME_CHARS, USER_NAME_CHARS
from connserver.protocol.records import fallback
from connserver.util.quantities import counted

RequiredUserName: TypeAlias = Annotated[
    str, Meta(min_length=1, max_length=USER_NAME_CHARS, description="the name of a user")
]
LARGEST_PLAYER_LIMIT: Final = 100_000_000
RoomName: TypeAlias = Annotated[str, Meta(max_length=ROOM_NAME_CHARS)]

# --- users ---


class UserRow(AdminRecord):
    """A stored user. `user` is the login name."""

    user: str
    oid: str
    kind: str
    connected: bool
    rooms: list[str]
    roles: list[str]
    worlds: list[str] = fallback([])
    """Those of `rooms` that are worlds."""


class UserPage(Page[UserRow]):
    """Users in the order of their ids."""

    rows: list[UserRow] = field(name="users")


class ListUsers(Request[UserPage]):
    """List the users whose names contain `search`, or only the one named `user`.

    With `online`, list the connected users instead. Release 0.9.0 ignores that argument.
    """

    command = Command("worker.users", RunsOn.PRIMARY, mutates=False)
    group: int
    user: UserName = ""
    search: ShortText = ""
    after: OidCursor = ""
    limit: PageSize | None = None
    online: bool = False


class ListUserGateways(Request[list[str]]):
    """List the names of the gateways to which a user's sessions are connected."""

    command = Command("worker.user_gateways", RunsOn.PRIMARY, mutates=False)
    group: int
    oid: Oid


class PlayerObjects(AdminRecord):
    """Objects that belong to players."""

    objects: list[StoredObject]


class ListPlayerObjects(Request[PlayerObjects]):
    """List the objects in these users' partitions whose indexed field `player` has the user's name.

    The result has at most ADMIN_ROWS objects of each user and kind: the newest.
    """

    command = Command("worker.player_objects", RunsOn.PRIMARY, mutates=False)
    group: int
    users: Annotated[list[UserName], Meta(max_length=ADMIN_ROWS)]
    kinds: Annotated[list[ShortText], Meta(max_length=64)]


class UserRoles(AdminRecord):
    """The roles that operators have given to a user, and whether that user exists."""

    roles: list[str]
    known: bool


class ChangeRoles(Request[UserRoles]):
    """Add and remove roles of a user. With neither, only read them."""

    command = Command("worker.roles", RunsOn.PRIMARY, mutates=True)
    group: int
    user: RequiredUserName
    add: list[str] = field(default_factory=list)
    remove: list[str] = field(default_factory=list)


class EraseUser(Request[Empty]):
    """Begin to erase a user's data."""

    command = Command("worker.erase", RunsOn.PRIMARY, mutates=True)
    group: int
    user: RequiredUserName
    operator: UserName = ""


ERASURE_PHASES: Final[dict[ErasurePhaseName, str]] = {
    "rooms": "ending the sessions and removing messages from rooms",
    "objects": "deleting the user's objects",
    "history": "removing the user from the history",
}
"""What an erasure does in each phase, in order."""


class Erasure(AdminRecord):
    """An unfinished erasure."""

    user: str
    phase: ErasurePhaseName
    problem: str


class Erasures(AdminRecord):
    """The unfinished erasures of a group."""

    erasures: list[Erasure]


class ListErasures(Request[Erasures]):
    """List the unfinished erasures of one user, or of all users."""

    command = Command("worker.erasures", RunsOn.PRIMARY, mutates=False)
    group: int
    user: UserName = ""


# --- sessions ---


class SessionRow(AdminRecord):
    """A session. `oid` is the id of its user."""

    session: str
    user: str
    oid: str
    connected: bool
    rooms: list[str]


class SessionPage(Page[SessionRow]):
    """Sessions in the order of their ids."""

    rows: list[SessionRow] = field(name="sessions")


class ListSessions(Request[SessionPage]):
    """List the sessions of the users whose names contain `search`."""

    command = Command("worker.sessions", RunsOn.PRIMARY, mutates=False)
    group: int
    search: UserName = ""
    after: OidCursor = ""
    limit: PageSize | None = None


class SessionsEnded(AdminRecord):
    """The number of sessions that were ended."""

    sessions: int


class KickUser(Request[SessionsEnded]):
    """End all sessions of the user with this id."""

    command = Command("worker.kick", RunsOn.PRIMARY, mutates=True)
    group: int
    oid: Oid


class Occupancy(AdminRecord, omit_defaults=True):
    """The limit on online players, or 0, and one group's players and waiting logins."""

    limit: int
    players: int
    waiting: int
    is_held: bool = False
    """Whether a restore keeps the game closed in place of its own gate."""


class GetOccupancy(Request[Occupancy]):
    """Count a group's players and waiting logins."""

    command = Command("worker.occupancy", RunsOn.PRIMARY, mutates=False)
    group: int


class LimitPlayers(Request[Empty]):
    """Set the limit on online players, or remove it with 0. It is sent to the first group."""

    command = Command("worker.limit_players", RunsOn.PRIMARY, mutates=True)
    group: int
    limit: Annotated[int, Meta(ge=0, le=LARGEST_PLAYER_LIMIT)]


# --- rooms ---


class RoomRow(AdminRecord):
    """A room."""

    room: str
    members: int
    spectators: int
    seq: int
    """The sequence number of its last event."""
    kept: int
    """The number of stored events."""
    object: str
    """The id of its object; "" if it has none."""


class RoomPage(Page[RoomRow]):
    """Rooms in the order of their names."""

    rows: list[RoomRow] = field(name="rooms")


class ListRooms(Request[RoomPage]):
    """List the rooms whose names contain `search`, or only the one named `room`."""

    command = Command("worker.rooms", RunsOn.PRIMARY, mutates=False)
    group: int
    room: RoomName = ""
    search: RoomName = ""
    after: RoomName = ""
    limit: PageSize | None = None


class MemberPage(Page[str]):
    """User names, sorted."""

    rows: list[str] = field(name="members")


class ListMembers(Request[MemberPage]):
    """List the members of a room, or its spectators. A room that does not exist has none."""

    command = Command("worker.members", RunsOn.PRIMARY, mutates=False)
    group: int
    room: RoomName
    spectators: bool = False
    after: UserName = ""
    limit: PageSize | None = None


class RoomClosed(AdminRecord):
    """The number of members that the room had."""

    members: int


class CloseRoom(Request[RoomClosed]):
    """Remove all members from a room, and delete it."""

    command = Command("worker.close", RunsOn.PRIMARY, mutates=True)
    group: int
    room: RoomName
    based_on: int | None = None

    def check_basis(self, members: int) -> None:
        """Raise StateChanged if the room has more members than the operator saw."""
        if self.based_on is not None and members > self.based_on:
            raise StateChanged(f"{self.room} was not closed, because it has {counted(members, 'member')} now")
