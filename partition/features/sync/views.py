"""Implements `ctx.view` and `ctx.follow`.

A view belongs to a user. All its sessions share it in all their rooms, so a second window reveals nothing,
and the sessions' group forwards it to those rooms. A view that a room's own handler sets applies there
immediately, and is not sent back. Following an entry (see `following`) affects only that room.

These operations are not logged, and can be lost in a failover.
"""

from __future__ import annotations

from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.watch_rooms import is_watch_room
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.sync.following import followed_view
from partition.kernel.call_routing import CallRouter
from partition.kernel.handlers.effects import SetView
from partition.messages.callers import Caller
from partition.messages.operations import SetRoomView, SetUserView
from partition.messages.pending_requests import PendingRequest


class Views:
    """Sets the views of users, in their sessions and their rooms."""

    def __init__(
        self, sessions: SessionRegistry, rooms: RoomRegistry, outcomes: GroupOutcomes, router: CallRouter
    ) -> None:
        self._sessions = sessions
        self._rooms = rooms
        self._store = outcomes.dispatcher.store
        self._dispatcher = outcomes.dispatcher
        self._router = router
        outcomes.handle(SetView, self._set)
        router.handle(SetUserView, self._set_in_sessions)
        router.handle(SetRoomView, self._set_in_room)

    def _set(self, effect: SetView, caller: Caller, request: PendingRequest | None) -> None:
        room = self._rooms.of_object(effect.room)
        source = room.name if room is not None and self._set_directly(room, effect) else ""
        if effect.follow is None:
            self._router.send_volatile(
                effect.user, SetUserView(effect.session, effect.view, effect.user, source)
            )

    def _set_directly(self, room: Room, effect: SetView) -> bool:
        """Apply what a room's handler has set to that room. False if the user is not there."""
        viewers = room.viewers_of_user(effect.user)
        follow = effect.follow
        for viewer in viewers:
            view = effect.view
            viewer.last_set = effect
            if follow is not None:
                view = followed_view(self._store.live(room.object), follow, viewer.view)
            if viewer.view != view:
                self._rooms.set_view(room, viewer, view)
            if viewer.follow != follow:
                self._rooms.set_follow(room, viewer, follow)
        return bool(viewers)

    def _set_in_sessions(self, request: SetUserView) -> None:
        user = request.user
        view = request.view
        source = request.source
        if not user and (named := self._sessions.get(request.session)) is not None:
            user = named.user
        for session in self._sessions.of_user(user):
            if session.view != view:
                self._sessions.set_view(session, view)
            # A view from elsewhere may have reached the source room after it set this one, and replaced it.
            may_have_crossed = session.view_source != source
            session.view_source = source
            # An unchanged view is sent, too: an earlier message to a room may have been lost.
            for room in session.rooms:
                if (room != source or may_have_crossed) and not is_watch_room(room):
                    self._router.send_volatile(
                        named_id("room", room), SetRoomView(room, session.oid, view, room == source)
                    )

    def _set_in_room(self, request: SetRoomView) -> None:
        room = self._rooms.get(request.room)
        viewer = room.viewers.get(request.session) if room is not None else None
        if room is None or viewer is None or viewer.follow is not None:
            return
        # The room may have set newer views while this one was on its way back.
        view = viewer.last_set.view if request.is_echo and viewer.last_set is not None else request.view
        if viewer.view != view:
            self._rooms.set_view(room, viewer, view)
            self._dispatcher.called_partitions.add(partition_of(room.oid))
