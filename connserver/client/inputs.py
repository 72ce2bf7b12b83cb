"""Player input: numbering, acknowledgements, fallback to calls; see docs/reference/netcode.md, "Inputs".

An input is never queued or resent, so none of this outlives a connection except the numbering.
"""

from __future__ import annotations

import logging
from typing import Final

from connserver.client.reading import integer, text
from connserver.client_constants import FALLBACK_IN_FLIGHT
from connserver.protocol.model import Message, Value

TRANSIENT_ERRORS: Final = frozenset({"unavailable", "overloaded", "timeout"})
"""An input that fails with one of these is simply lost, as in any failover."""

_log = logging.getLogger("connserver.client")


class Inputs:
    """The inputs of one client to one room."""

    def __init__(self, room: str) -> None:
        self.ack = 0
        """The number of the last input that the server has acknowledged."""
        self._room = room
        self._number = 0
        self._streamed: list[Value] | None = None
        """The methods that accept inputs; None until the full state has arrived on this connection."""
        self._calls: dict[str, int] = {}
        """The numbers of the inputs that are in flight as calls, by id."""
        self._warned: set[tuple[str, str]] = set()

    def begin(
        self, method: str, args: Message, render_time: float
    ) -> tuple[int, Message | list[Value] | None]:
        """Number an input, and return the number with what to send: a list, a call, or None to drop it."""
        if self._streamed is None or (
            method not in self._streamed and len(self._calls) >= FALLBACK_IN_FLIGHT
        ):
            return 0, None
        number = self._number = self._number + 1
        if method in self._streamed:
            seen = [round(render_time, 3)] if render_time else []
            return number, [self._room, number, method, args, *seen]
        # The server does not deduplicate a call whose id is a string, and keeps no reply for it.
        call_id = f"{number} {self._room}"
        self._calls[call_id] = number
        return number, {**args, "msg": method, "room": self._room, "id": call_id}

    @staticmethod
    def room_of(call_id: str) -> str:
        """The name of the room to which an input with this call id was sent."""
        return call_id.partition(" ")[2]

    def state_received(self, message: Message) -> None:
        """Handle a `room.shared`."""
        if message.get("all") is True:
            methods = message.get("inputs")
            self._streamed = methods if isinstance(methods, list) else []
        if "ack" in message:
            self.ack = integer(message, "ack")
            self._number = max(self._number, self.ack)  # the session was in this room before

    def answered(self, reply: Message) -> None:
        """Handle the reply to an input that was sent as a call."""
        number = self._calls.pop(text(reply, "id"), 0)
        self.ack = max(self.ack, number)
        if number and reply["status"] != 0 and text(reply, "error") not in TRANSIENT_ERRORS:
            self.rejected(text(reply, "msg"), reply)

    def rejected(self, method: str, message: Message) -> None:
        """Warn about a rejected input, once for each method and error."""
        error = text(message, "error")
        if (method, error) not in self._warned:
            self._warned.add((method, error))
            reason = text(message, "reason")
            _log.warning("room %s: input %s was rejected: %s: %s", self._room, method, error, reason)

    def disconnected(self) -> None:
        """Drop inputs until the full state arrives again."""
        self._streamed = None
        self._calls.clear()
