"""A room's members and spectators, as its plugin sees them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from connserver.errors import ClientError
from connserver.plugin.rooms import Member
from connserver.protocol.references import Ref
from partition.features.rooms.room import NOT_CONNECTED, Room, Viewer, key_of
from partition.features.rooms.room_registry import RoomRegistry
from partition.messages.operations import INCOMPLETE, READINGS, Join, visible_profile


class _IncompleteProfile(dict[str, Any]):
    """Keeps an access check from taking a lost key, such as "is_barred", for an absent one."""

    def __missing__(self, key: object) -> NoReturn:
        reason = f"the profile lacks {key!r}, because a profile handler has failed or returned too much"
        raise ClientError("plugin_error", reason, code="profile_failed")

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or self.__missing__(key)

    def get(self, key: str, default: Any = None) -> Any:
        return self[key]


class Attendance:
    """The members and spectators of a group's rooms."""

    def __init__(self, rooms: RoomRegistry) -> None:
        self._rooms = rooms
        self._joining: tuple[str, Member] | None = None
        """The room and the user whose `on_join` is running."""
        self.applicant: Join | Viewer | None = None
        """The session about which a hook of a join, or an object's `on_watch`, is deciding."""

    @staticmethod
    def newcomer(join: Join, secret: str) -> Member:
        """Build the `Member` for a joining user."""
        profile = visible_profile(join.profile)
        return Member(
            name=join.name,
            key=key_of(join.user, join.name, secret),
            user=Ref(join.user, join.name),
            online=join.binding != NOT_CONNECTED or join.is_bot,
            is_bot=join.is_bot,
            roles=join.roles,
            profile=_IncompleteProfile(profile) if INCOMPLETE in join.profile else profile,
        )

    @contextmanager
    def joining(self, join: Join, secret: str) -> Iterator[Member]:
        """Treat a user as a member while its `on_join` runs, so that the plugin already sees it in the
        room.
        """
        member = self.newcomer(join, secret)
        self._joining = join.room, member
        try:
            yield member
        finally:
            self._joining = None

    def all(self, name: str) -> list[Member]:
        """Return a room's members in order, including one whose `on_join` is running."""
        room = self._rooms.get(name)
        members = [room.member(user) for user in room.users] if room is not None else []
        if self._joining is not None and self._joining[0] == name:
            newcomer = self._joining[1]
            members = [member for member in members if member.user != newcomer.user] + [newcomer]
        return _in_order(members, room)

    def spectators(self, name: str) -> list[Member]:
        """Return a room's spectators in order."""
        room = self._rooms.get(name)
        if room is None:
            return []
        by_user = {spectator.user: spectator for spectator in room.spectators.values()}
        return _in_order([room.member_of([viewer]) for viewer in by_user.values()], room)

    def readings(self, room_object: int | None, user: int) -> dict[str, Any] | None:
        """Return the readings of the applicant, or of a member or spectator. None if the user is neither."""
        sessions: list[Join | Viewer] = []
        if self.applicant is not None and self.applicant.user == user:
            sessions = [self.applicant]
        elif room_object is not None and (room := self._rooms.of_object(room_object)):
            sessions = [*room.viewers_of_user(user)]
        if not sessions:
            return None
        readings = sessions[-1].profile.get(READINGS)
        return readings if isinstance(readings, dict) else {}

    def member(self, name: str, user: int) -> Member | None:
        """Return a member of a room, including one whose `on_join` is running, or None."""
        room = self._rooms.get(name)
        if room is not None and user in room.users:
            return room.member(user)
        joining = self._joining
        return joining[1] if joining and joining[0] == name and joining[1].user.oid == user else None


def _in_order(members: list[Member], room: Room | None) -> list[Member]:
    """Sort by name, unless the room hides names: the order of a shared dict would then give them away."""
    if room is not None and room.secret:
        return sorted(members, key=lambda member: member.key)
    return sorted(members, key=lambda member: (member.name, member.user))
