"""Delivers the datagrams of `connserver.parts.relay`. They are neither logged nor kept for a resume."""

from __future__ import annotations

from connserver.cluster.messages import OutputKind
from connserver.protocol.model import Message
from partition.features.rooms.room import NOT_CONNECTED
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.handlers.effects import RoomDatagram
from partition.kernel.outcomes import Outcomes
from partition.kernel.turn import TurnBuilder
from partition.messages.callers import Caller
from partition.messages.pending_requests import PendingRequest


class Datagrams:
    """Sends each datagram from its room's group straight to the receiver's gateway."""

    def __init__(self, rooms: RoomRegistry, outcomes: Outcomes, turn: TurnBuilder) -> None:
        self._rooms = rooms
        self._turn = turn
        outcomes.handle(RoomDatagram, self._send)

    def _send(self, effect: RoomDatagram, caller: Caller, request: PendingRequest | None) -> None:
        room = self._rooms.get(effect.room)
        viewer = room.viewers.get(effect.session) if room is not None else None
        if viewer is None or viewer.binding == NOT_CONNECTED:
            return
        event: Message = {
            "msg": "room.datagram",
            "room": effect.room,
            "peer": effect.peer,
            "data": effect.data,
        }
        self._turn.message(*viewer.binding, OutputKind.DATAGRAM, event)
