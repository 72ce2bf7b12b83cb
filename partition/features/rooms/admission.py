"""Admits only guests to private rooms. A *guest* has entered the code, was invited, or has been inside."""

from __future__ import annotations

from typing import Final

from connserver.errors import ClientError
from connserver.protocol.private_rooms import Privacy
from partition.declared.plugin_table import RoomKind
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.members import CLOSED
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.handlers.effects import RoomInvite, RoomProtect
from partition.messages.operations import Join

MAX_GUESTS: Final = 1_000
"""A private room forgets earlier invitations, because its record is rewritten with each change."""


class Guests:
    """The guests of a group's private rooms."""

    def __init__(self, rooms: RoomRegistry, outcomes: GroupOutcomes) -> None:
        self._rooms = rooms
        self._outcomes = outcomes
        outcomes.handle(RoomInvite, lambda effect, caller, request: self.invite(effect.room, effect.user))
        outcomes.handle(RoomProtect, lambda effect, caller, request: self._protect(effect))

    def invite(self, name: str, user: int) -> None:
        """Let a user's clients join and watch a room, if it is private."""
        room = self._rooms.get(name)
        if room is not None and room.privacy:
            self._add(room, user)

    def on_arrival(self, room: Room, join: Join) -> None:
        """Let a user whom a plugin has added come back. Call this before the session is added."""
        if not join.is_bot:
            self.invite(room.name, join.user)
        elif room.has_player(join.user) or join.user in room.former:
            self._add(room, join.user)  # the bot stands in for the player of its name

    def _add(self, room: Room, user: int) -> None:
        if user not in room.guests:
            room.guests = [*room.guests, user][-MAX_GUESTS:]
            self._rooms.write(room)

    def _protect(self, effect: RoomProtect) -> None:
        room = self._rooms.get(effect.room)
        if room is None or room.privacy >= effect.privacy:
            return
        room.privacy = effect.privacy
        # Client libraries join again by name when their session has expired.
        present = [viewer.user for viewer in room.viewers.values() if not viewer.is_bot]
        room.guests = list(dict.fromkeys([*room.guests, *room.former, *present]))[-MAX_GUESTS:]
        self._rooms.write(room)

    def refusal(self, room: Room | None, kind: RoomKind, join: Join) -> ClientError | None:
        """Return why a client cannot join or watch a room. A plugin can add any user."""
        if join.question is None or not self._needs_invitation(join.room, kind):
            return None
        if join.search:
            return None  # the room's rules send matchmaking on to the next room
        if room is None:
            return ClientError("refused", f"there is no room {join.room}", code=CLOSED)
        if room.has_player(join.user) or join.user in room.guests:
            return None
        return ClientError("refused", f"{room.name} is private: enter its code first", code="private")

    def _needs_invitation(self, name: str, kind: RoomKind) -> bool:
        privacy = self._rooms.privacy(name)
        if privacy == Privacy.CODE and kind.kind is not None:
            return True
        return privacy == Privacy.PASSWORD
