"""Sends a resuming client what it has missed of a room: events, and the ends of its memberships."""

from __future__ import annotations

from connserver.cluster.messages import OutputKind
from connserver.protocol.model import Message
from connserver.protocol.records import replace
from connserver.protocol.watch_rooms import is_watch_room
from partition.features.core import Core
from partition.features.rooms.endings import Ending, Endings
from partition.features.rooms.room import NOT_CONNECTED, Room, Viewer, key_of
from partition.features.sessions.initial_state_rates import InitialStateRates
from partition.features.sync.addressed_events import events_for
from partition.features.sync.audiences import own_name
from partition.kernel.turn import TURN_BYTES
from partition.messages.operations import Binding, Departure, Resume

SINCE_JOIN = -1
"""A placeholder `seq` for a client that did not report which of the room's events it has."""


class Replays:
    """Replays from the histories of rooms, and from their `endings`."""

    def __init__(self, core: Core, endings: Endings, rates: InitialStateRates) -> None:
        self._dispatcher = core.dispatcher
        self._turn = core.turn
        self._endings = endings
        self._rates = rates

    def send_events(self, room: Room, viewer: Viewer, seen: int) -> None:
        """Send the events after `seen`, and `room.gap` for those that are no longer available."""
        first = viewer.since or 0
        newest = room.history.last
        if seen > newest:
            # The client saw a deleted room of the same name, and must restart its count.
            self._send(viewer.binding, {"msg": "room.anew", "room": room.name, "seq": first})
        if seen > newest or seen == SINCE_JOIN:
            seen = first
        seen = max(seen, room.history.base)  # a client may expect more history than there ever was
        lost, events = room.history.since(seen)
        self._send_gap(viewer.binding, room.name, seen, seen + lost)
        self._send_packed(viewer, room.key(viewer.user, viewer.name), events)
        self._rates.add(viewer.user, sum(map(len, events)))

    def send_departures(self, resume: Resume, room: Room | None) -> Resume:
        """Replay the memberships whose ends the client has missed. Returns the resume as it stands then."""
        unsent = self._unsent(resume)
        missed = _missed(resume, unsent, room)
        if missed is None:
            return resume  # they stay unsent, because the newest join may have been refused
        for departure in unsent:
            self._endings.set_departure(resume.session, replace(departure, sent_to=resume.binding))
        for departure in missed:
            if resume.seq is not None and 0 <= resume.seq < departure.since:  # it is from an earlier one
                resume = replace(resume, seq=SINCE_JOIN, has_nothing=True)
            size_before = self._turn.size
            self._send_departure(resume, departure)
            self._rates.add(resume.user, self._turn.size - size_before)
            if resume.seq is not None:
                resume = replace(resume, seq=SINCE_JOIN, has_nothing=True)
        return resume

    def _unsent(self, resume: Resume) -> list[Departure]:
        """Return the departures that the resume's connection has not been sent.

        A resume can cross `Removed`. If that end waited for the session to ask again, a new membership could
        reach the client first, which would take it for the former one.
        """
        announced = self._endings.departures(resume.room, resume.session)
        departures = []
        for departure in resume.departures:
            exact = announced.get(departure.number)  # the session may only have expected this end
            if exact is None:
                departures.append(departure)
            elif exact.sent_to != resume.binding or resume.has_discarded:
                departures.append(replace(exact, sent_to=departure.sent_to))
        if resume.seq not in (None, SINCE_JOIN):
            newest_known = max((departure.number for departure in resume.departures), default=-1)
            crossed = (each for each in announced.values() if each.number > newest_known)
            departures += [each for each in crossed if each.sent_to != resume.binding]
        return departures

    def _send_departure(self, resume: Resume, departure: Departure) -> None:
        ending = self._endings.find(resume.room, resume.session, departure.number)
        if self._turn.size > TURN_BYTES:
            ending = None  # one resume can have many departures, and its log entry must stay bounded
        last = departure.last or 0
        if ending is not None:
            last = max(last, ending.last)
        has_state = self._send_last_state(resume, departure, ending, last)
        if resume.seq is not None:
            seen = departure.since if resume.seq == SINCE_JOIN else resume.seq
            if ending is not None:
                seen = max(seen, ending.since)
                before_first = ending.last - len(ending.events)
                self._send_gap(resume.binding, resume.room, seen, before_first)
                viewer, key = _former_viewer(resume, ending)
                self._send_packed(viewer, key, ending.events[max(0, seen - before_first) :])
                seen = max(seen, ending.last)
            is_last_unknown = ending is None and departure.last is None
            if is_last_unknown or not has_state:
                # Libraries report only gaps of events, so whatever else is lost counts as one more.
                last = max(last, seen) + 1
            self._send_gap(resume.binding, resume.room, seen, last)
        self._send(resume.binding, {"msg": "room.left", "room": resume.room, "reason": departure.reason})

    def _send_last_state(
        self, resume: Resume, departure: Departure, ending: Ending | None, last: int
    ) -> bool:
        """Send the state at the end of a membership. Returns False if there was one, and it is lost."""
        kind = self._dispatcher.plugins.room_kind(resume.room).kind
        if kind is None and not is_watch_room(resume.room):
            return True
        seq = departure.since + departure.history if resume.has_nothing else last
        message: Message = {"msg": "room.shared", "room": resume.room, "seq": seq, "all": True}
        state = None
        if kind is not None and ending is not None and ending.state is not None:
            viewer, key = _former_viewer(resume, ending)
            message["key"] = key
            state = ending.state.seen_by(kind, viewer, own_name(viewer, key))
        # A join completes only with a full state, so an empty one must do if the real one is lost.
        if state is not None or resume.has_nothing:
            self._send(resume.binding, {**message, "set": state or {}})
        return state is not None

    def _send_gap(self, binding: Binding, room: str, after: int, last: int) -> None:
        if after < last:
            self._send(binding, {"msg": "room.gap", "room": room, "from": after + 1, "to": last})

    def _send_packed(self, viewer: Viewer, key: str, events: list[bytes]) -> None:
        gateway, connection = viewer.binding
        for body in events_for(events, own_name(viewer, key)):
            self._turn.output(gateway, [connection], OutputKind.EVENT, body)

    def _send(self, binding: Binding, message: Message) -> None:
        self._turn.message(binding[0], binding[1], OutputKind.EVENT, message)


def _former_viewer(resume: Resume, ending: Ending) -> tuple[Viewer, str]:
    """Return the viewer of a membership that has ended, and the key of its user."""
    former = ending.viewers[resume.session]
    viewer = Viewer(0, resume.session, resume.user, resume.name, resume.binding)
    viewer.roles = former.roles & resume.roles
    viewer.view = former.view
    viewer.watches = former.watches
    return viewer, key_of(resume.user, resume.name, ending.secret)


def _missed(resume: Resume, departures: list[Departure], room: Room | None) -> list[Departure] | None:
    """Return the departures from that of the membership in which the client still is, or None if unknown.

    A client names only a room and a `seq`. If the session has been in that room several times, it means the
    newest membership that has that `seq`, but none after an end that it was never sent.
    """
    seen = resume.seq
    if not departures or seen is None or seen == SINCE_JOIN:
        return departures
    has_seq: list[bool] = []
    for departure in departures:
        has_seq.append(departure.last is None or departure.since <= seen <= departure.last)
        if departure.sent_to == NOT_CONNECTED:
            break
    else:
        if resume.is_member and room is not None and resume.session in room.viewers:
            since = room.viewers[resume.session].since or 0
            has_seq.append(since <= seen <= room.history.last)
        elif resume.is_member and departures[-1].number < resume.number:
            return None  # the newest has just ended too, without an ending, and the session will ask again
    matches = [position for position, is_match in enumerate(has_seq) if is_match]
    return departures[max(matches, default=len(has_seq) - 1) :]
