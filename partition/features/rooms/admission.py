"""Decides who may enter a room, before its `on_join` or `on_watch` is asked.

Every join passes `Admission.refusal`, whether it comes from a client, matchmaking or a plugin, and whether it
is for a seat or to watch. A *guest* of a private room has entered its code, was invited, or has been inside.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Literal

from connserver.errors import ClientError, PluginLoadError, Refused
from connserver.plugin.room_declarations import is_barred
from connserver.protocol.private_rooms import Privacy
from connserver.protocol.references import Ref
from partition.declared.plugin_table import RoomKind
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.drains import Drains
from partition.features.rooms.members import CLOSED, REMOVED, Members
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.handlers.effects import RoomInvite, RoomProtect
from partition.messages.operations import Join

type Standing = Literal["barred", "member", "reserved", "former", "invited", "stranger"]

DIFFERENT: Final = "different"
"""The error code for a join whose matchmaking criteria do not match the room."""
MAX_GUESTS: Final = 1_000
"""A private room forgets earlier invitations, because its record is rewritten with each change."""


class Admission:
    """The rules on who may enter a group's rooms, and the guest lists."""

    def __init__(
        self, rooms: RoomRegistry, members: Members, outcomes: GroupOutcomes, drains: Drains
    ) -> None:
        self._rooms = rooms
        self._hooks = members.hooks
        self._seats = members.seats
        self._drains = drains
        self._outcomes = outcomes
        outcomes.handle(RoomInvite, lambda effect, caller, request: self.invite(effect.room, effect.user))
        outcomes.handle(RoomProtect, lambda effect, caller, request: self._protect(effect))

    def standing(self, room: Room, join: Join) -> Standing:
        """Return what a joining user is to a room."""
        user = join.user
        if not join.is_bot and self._is_barred(room, user):
            return "barred"
        # A player who merely has the name of a bot has not been admitted.
        if user in room.users and (join.is_bot or room.has_player(user) or user in room.guests):
            return "member"
        if user in self._seats.expected(room):
            return "reserved"
        if user in room.former:
            return "former"
        return "invited" if user in room.guests else "stranger"

    def _is_barred(self, room: Room, user: int) -> bool:
        with suppress(PluginLoadError):  # the hook of a newcomer fails too if the object cannot be read
            live = self._outcomes.dispatcher.store.live(room.object)
            return live is not None and is_barred(live, Ref(user), self._outcomes.now)
        return False

    def refusal(self, room: Room | None, kind: RoomKind, join: Join) -> ClientError | None:
        """Return why a user cannot join or watch a room, or None if the game decides."""
        watches = kind.is_spectator_join(join.fields)
        needs_invitation = self._needs_invitation(kind, join)
        if room is None:
            if not join.create or watches or needs_invitation:
                return Refused(CLOSED, f"there is no room {join.room}")
            return self._drains.refusal(kind.name)
        if join.search not in (0, room.search):
            return Refused("other", f"{room.name} does not match the user's matchmaking criteria")
        standing = self.standing(room, join)
        if standing == "barred":
            return Refused(REMOVED, f"the host has removed you from {room.name}")
        followers = [user for user, _ in self._seats.followers(room, join)]
        if any(self._is_barred(room, user) for user in followers):
            return Refused(REMOVED, f"the host has removed a member of the party from {room.name}")
        if standing == "member" and not followers:
            return None if join.search else self._difference(room, join)
        if standing == "stranger" and needs_invitation:
            return Refused("private", f"{room.name} is private: enter its code first")
        if watches:
            return Refused(CLOSED, f"there is no room {room.name}") if room.closing else None
        return self._seat_refusal(room, kind, join, standing, followers) or self._difference(room, join)

    def _needs_invitation(self, kind: RoomKind, join: Join) -> bool:
        if join.question is None or join.search:
            return False  # a plugin can add any user, and no search lists a private room
        privacy = self._rooms.privacy(join.room)
        return privacy == Privacy.PASSWORD or (privacy == Privacy.CODE and kind.kind is not None)

    def _seat_refusal(
        self, room: Room, kind: RoomKind, join: Join, standing: Standing, followers: list[int]
    ) -> ClientError | None:
        if join.search and (draining := self._drains.refusal(kind.name)):
            return draining
        if room.kind != kind.name:
            return ClientError("unavailable", f"{room.name}: the plugin of this room is not attached")
        if room.transactions and (unfinished := self._hooks.refusal(room, join.user)):
            return unfinished
        if room.closing:
            return Refused(CLOSED, f"{room.name} is being closed")
        passes_lock = standing in ("member", "reserved", "former") or join.is_bot
        if followers and (join.search or not set(followers).issubset(room.former)):
            passes_lock = False  # a party returns only by the room's name, and only if all of it may
        if room.is_locked(kind.declared.late) and not passes_lock:
            if room.lock:
                return Refused("locked", f"{room.name} is locked")
            return Refused("started", f"{room.name} has started")
        max_members = kind.declared.max_members
        needed = self._seats.needed(room, join, is_member=standing == "member")
        if max_members is not None and needed > max_members - self._seats.taken(room):
            return Refused("full", f"{room.name} is full")
        return None

    def _difference(self, room: Room, join: Join) -> ClientError | None:
        """Return an error if the join's matchmaking criteria (`by`) do not match the room."""
        live = self._outcomes.dispatcher.store.live(room.object) if join.by else None
        if live is None:
            return None
        for name, value in join.by.items():
            if name in join.fields and live.__dict__.get(name, value) != value:
                return Refused(DIFFERENT, f"{room.name} has a different {name}")
        return None

    # --- guests ---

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
