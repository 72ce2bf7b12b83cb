"""Decides which matches stand still during maintenance, as all would in a stop.

A paused match runs no timers or ticks, does not start, and keeps its members' seats. `outages` extends its
deadlines. A match whose members are all connected runs as usual, so staff can test the game, and play goes on
as soon as everybody is back.

Once the gate is open and its members are back, a disconnect does not pause a match again, or a losing player
could stop it. That alone is not stored, because a new primary starts the wait for the players over.
"""

from __future__ import annotations

from partition.features.dispatcher import Dispatcher
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.stops import Stops


class Pauses:
    """The paused matches of a group."""

    def __init__(self, rooms: RoomRegistry, dispatcher: Dispatcher, stops: Stops) -> None:
        self._rooms = rooms
        self._dispatcher = dispatcher
        self._stops = stops
        self._reunited: set[int] = set()
        """The rooms whose members have all been connected since the gate opened."""
        rooms.viewers_changed.connect(self._note_return)

    def _note_return(self, room: Room) -> None:
        if self._stops.maintenance is None or self._stops.is_closed:
            return
        if room.kind and room.oid not in self._reunited and not room.lost_users():
            self._reunited.add(room.oid)

    def forget_returns(self) -> None:
        """Let every match pause again, because the gate has closed."""
        self._reunited.clear()

    def is_paused(self, room: Room) -> bool:
        """Whether a room waits for players whom maintenance keeps out."""
        if self._stops.maintenance is None or room.closing:
            return False
        kind = self._dispatcher.plugins.rooms.get(room.kind)
        if kind is None or not kind.is_match:
            return False
        if kind.declared.kept_s and (room.former or not room.users):
            return True  # as in a correspondence game, whose players leave between their moves
        return room.oid not in self._reunited and bool(room.lost_users())

    def is_object_paused(self, oid: int) -> bool:
        """Whether an object is that of a paused room."""
        if self._stops.maintenance is None:
            return False
        room = self._rooms.of_object(oid)
        return room is not None and self.is_paused(room)
