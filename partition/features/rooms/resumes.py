"""The room's side of a resume: redirects a viewer to its new connection, and replays missed events."""

from __future__ import annotations

from msgspec.structs import replace

from connserver.cluster.messages import OutputKind
from connserver.protocol.model import Message
from partition.features.rooms.members import REMOVED, Members
from partition.features.rooms.room import NOT_CONNECTED, Room, Viewer
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.rooms.watches import Watches
from partition.features.sync.shared_state import SharedState
from partition.kernel.call_routing import CallRouter
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Binding, EventsDropped, Removed, Resume

SINCE_JOIN = -1
"""A placeholder `seq` for a client that did not report which of the room's events it has."""

SESSIONS_PER_MESSAGE = 256
"""The maximum number of sessions in one `EventsDropped` operation."""


class Resumes:
    """Moves viewers to new connections."""

    def __init__(
        self,
        rooms: RoomRegistry,
        members: Members,
        shared: SharedState,
        router: CallRouter,
        turn: TurnBuilder,
        watches: Watches,
    ) -> None:
        self._rooms = rooms
        self._members = members
        self._shared = shared
        self._router = router
        self._turn = turn
        self._watches = watches
        router.handle(Resume, self._on_resume)

    def _on_resume(self, resume: Resume) -> None:
        if resume.binding == NOT_CONNECTED:
            return
        room = self._rooms.get(resume.room)
        viewer = room.viewers.get(resume.session) if room is not None else None
        if viewer is None and not self._members.is_plain(resume.room, room):
            self._members.notify_left(resume.room, resume.binding, REMOVED)
            self._router.send(resume.session, Removed(resume.room, resume.session, resume.number))
            return
        # For a plain room, trust the session's group: this group may have lost its log.
        room = room or self._rooms.open(resume.room)
        if viewer is None:
            since = room.history.last
            viewer = Viewer(0, resume.session, resume.user, resume.name, NOT_CONNECTED, since=since)
        was_online = room.is_online(viewer.user)
        known = room.member(viewer.user).profile if viewer.user in room.users else None
        viewer = self._rooms.add(
            room,
            replace(
                viewer,
                binding=resume.binding,
                number=max(viewer.number, resume.number),
                view=viewer.view if viewer.follow else resume.view or viewer.view,
                roles=resume.roles,
                lost=False,
                profile=viewer.profile if resume.profile is None else resume.profile,
            ),
        )
        if room.watched:
            self._watches.resume(room, viewer)
            return
        self._shared.send_initial_state(room, viewer, resumed=True)
        if resume.seq is not None:
            self._replay(room, viewer, resume.seq)
        if not (was_online or viewer.watches):
            self._members.on_reconnect(room, viewer.user)
        self._members.check_profile(room, viewer.user, known)

    def _replay(self, room: Room, viewer: Viewer, seen: int) -> None:
        """Send the events after `seen`, and `room.gap` for those that are no longer available."""
        first = viewer.since or 0
        newest = room.history.last
        if seen > newest:
            # The client saw a deleted room of the same name, and must restart its count.
            self._send(viewer.binding, {"msg": "room.anew", "room": room.name, "seq": first})
        if seen > newest or seen == SINCE_JOIN:
            seen = first
        lost, events = room.history.since(seen)
        if lost:
            gap: Message = {"msg": "room.gap", "room": room.name, "from": seen + 1, "to": seen + lost}
            self._send(viewer.binding, gap)
        for body in events:
            self._turn.output(viewer.binding[0], [viewer.binding[1]], OutputKind.EVENT, body)
        self._shared.rates.add(viewer.user, sum(map(len, events)))

    def _send(self, binding: Binding, message: Message) -> None:
        self._turn.message(binding[0], binding[1], OutputKind.EVENT, message)

    def gateway_missed_outputs(self, gateway: int) -> None:
        """Make sessions of other groups resume, because events of rooms in this group were dropped.

        They get no further events until then, or their clients would see a gap that the room can still fill.
        `Connections` notifies this group's own sessions before any later event.
        """
        rooms = self._rooms.at_gateway(gateway)
        by_group: dict[int, list[int]] = {}
        for session in sorted(rooms):
            if not self._router.is_local(session):
                by_group.setdefault(self._router.groups.of(session), []).append(session)
        for sessions in by_group.values():
            for start in range(0, len(sessions), SESSIONS_PER_MESSAGE):
                some = sessions[start : start + SESSIONS_PER_MESSAGE]
                self._router.send(some[0], EventsDropped(gateway, some))
                for session in some:
                    for room in rooms[session]:
                        self._rooms.disconnect(room, session)
                self._turn.end_if_large()
