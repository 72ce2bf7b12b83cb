"""What a client has that outlives its connections: its calls, its rooms, and the events for its user.

* A call runs once: it is sent again with the same id until it is answered. The session keeps the last
  replies, and those of older calls because the client says from time to time which ones are open.
* Ordered events are passed on once and in order, or reported as missing.
* A leave belongs to the joins that have returned, and a later join leads to a new membership.

It is a part of the client's machine, and has no sockets, clocks or tasks either.
"""

from __future__ import annotations

import json
from math import inf
from typing import Any, Final

from connserver.client.calls import Call, Calls
from connserver.client.effects import Answered, ClientEffect, Send
from connserver.client.events import ClientEvent, DirectEvent, EventsLost, Loss
from connserver.client.inputs import Inputs
from connserver.client.reading import error_of, integer, result_of, text
from connserver.client.room import Ask, Room, Submit
from connserver.client.shares import Shares
from connserver.client.streams import Stream
from connserver.errors import NOT_NOW, ClientError, SessionClosed, SessionExpired, SessionOver
from connserver.limits import (
    CLIENT_CONNECTIONS,
    CLIENT_ENTER_S,
    CLIENT_EVENTS,
    CLIENT_IN_FLIGHT,
    CLIENT_RESUME_BYTES,
    CLIENT_ROOMS,
    CLIENT_SAY_OPEN_IDS,
    ROOM_HISTORY,
)
from connserver.protocol.model import Message, Value

RETRYABLE: Final = frozenset({"unavailable", "overloaded", "rate_limited", "timeout"})
"""Errors after which a call can succeed later."""
UNKNOWN_OUTCOME: Final = RETRYABLE | {"id_expired"}
"""Errors that do not say whether a call has run. Of `NOT_NOW` that holds only if the call was sent again."""
RETRY_S: Final = 0.1
"""Pause before such a call is sent again, if the error has no `retry_after_ms`."""


class Session:
    """The session of a client, and the next one if it expires.

    `ask` and `submit`: how rooms make calls and send inputs. `own`: gets what is shared of the user's own
    object. `out`: effects for the shell. `patience_s`: how long calls are retried. `events`: how many are
    kept for each reader.
    """

    def __init__(
        self,
        ask: Ask,
        own: Shares[Any],
        *,
        submit: Submit = lambda room, method, fields: 0,
        patience_s: float = 0.0,
        in_flight: int = CLIENT_IN_FLIGHT,
        events: int = CLIENT_EVENTS,
    ) -> None:
        self.token = ""
        """Resumes the session; "" if there is none."""
        self.rooms: dict[str, Room[Any]] = {}
        """The rooms that the client is in, and those that the program has asked for."""
        self.live: set[str] = set()
        """Those in which seconds count."""
        self.events: Stream[ClientEvent] = Stream(events, EventsLost)
        """For this user only."""
        self.calls = Calls(in_flight)
        self.out: list[ClientEffect] = []
        self._over: Exception | None = None
        self._ask = ask
        self._submit = submit
        self._own = own
        self._patience_s = patience_s
        self._most = events
        self._tickets = 0

    # --- connections ----------------------------------------------------------------------------------------

    def disconnected(self) -> None:
        """The connection has ended."""
        for room in self.rooms.values():
            room._inputs.disconnected()

    def resume(self) -> Message:
        """The request that continues the session on a new connection.

        It has the last seq of each room. Of rooms that are left out all events since the join come again,
        also those that are held.
        """
        listed: list[Value] = []
        size = 0
        for room in self.rooms.values():
            room._held.clear()
            entry: Message = {"room": room.name, "seq": room.stream.last}
            if room._is_in and room.stream.last >= 0:
                size += len(json.dumps(entry)) + 1
                listed += [entry] if size <= CLIENT_RESUME_BYTES else []
        return {"msg": "session.resume", "resume": self.token, "n": self.events.last, "rooms": listed}

    def resumed(self) -> None:
        """Send the calls in flight again, except those that were sent on too many connections."""
        for call in [one for one in self.calls.in_flight.values() if one.sends]:
            self.calls.retry(call, 0.0)
            call.connections += 1
            if call.connections == CLIENT_CONNECTIONS:
                self.calls.remove(call)
                reason = (
                    f"{call.message['msg']!s}: no reply on {call.connections} connections; it may have run"
                )
                error = ClientError("timeout", reason)
                error.may_have_run = True
                self._fail(call, error)

    def expired(self, reason: str) -> None:
        """Calls that were sent fail, since they may have run. The others go to the next session, and joins,
        too. There the program's rooms are joined again first."""
        self.token, self.events.last = "", 0
        calls = self.calls.take_all()
        self.live.clear()
        for room in self.rooms.values():
            room._forget_session()
            if room._join is not None:
                join: Message = {**room._join, "room": room.name, "history": ROOM_HISTORY}
                self.calls.waiting.append(Call(0, join, inf))
        for call in calls:
            if call.sends and not call.joins:
                self._fail(call, SessionExpired(reason))
            elif call.ticket > 0:
                call.sends = 0
                self.calls.waiting.append(call)

    def end(self, error: Exception) -> None:
        """The client has ended."""
        self._over = error
        for call in self.calls.take_all():
            if call.ticket:
                self._fail(call, error)
        asked_for = None if isinstance(error, SessionClosed) else error
        self.events.end(asked_for)
        for room in self.rooms.values():
            room.stream.end(asked_for)

    # --- calls ----------------------------------------------------------------------------------------------

    def call(self, message: Message, now: float) -> int:
        """Start a call; returns its ticket, which its result will have."""
        self._tickets += 1
        call = Call(self._tickets, message, now + self._patience_s)
        if self._over is not None:
            self._fail(call, self._over)
            return call.ticket
        if call.leaves:
            self._leave(call)
        self.calls.waiting.append(call)
        return call.ticket

    def send(self, now: float) -> None:
        """Send the calls that are due."""
        for call in self.calls.begin(now):
            if not call.sends and call.id % CLIENT_SAY_OPEN_IDS == 0:
                self.out.append(Send({"msg": "hello", "open": [*self.calls.in_flight]}))
            call.sends += 1
            call.due = inf
            self.out.append(Send({**call.message, "id": call.id}))

    def answered(self, call: Call, reply: Message, now: float) -> None:
        """Handle the reply to a call."""
        error = None if reply["status"] == 0 else error_of(reply)
        if error is not None and error.error in RETRYABLE:
            at = now + max(RETRY_S, (error.retry_after_ms or 0) / 1000)
            if error.error in NOT_NOW and call.sends == 1:
                call.sends = 0  # it has not run
            if at <= call.retry_until:
                self.calls.retry(call, at)
                return
        if error is None and call.joins:
            self._joined(call, reply, now)
            return
        self.calls.remove(call)
        if error is not None:
            error.may_have_run = call.sends > 0 and error.error in UNKNOWN_OUTCOME
            self._fail(call, error)
        elif call.ticket:
            self.out.append(Answered(call.ticket, result_of(reply)))

    def input_answered(self, reply: Message) -> None:
        """Handle the reply to an input that was sent as a call."""
        room = self.rooms.get(Inputs.room_of(text(reply, "id")))
        if room is not None:
            room._inputs.answered(reply)

    def _fail(self, call: Call, error: Exception) -> None:
        if call.ticket:
            about = error.about_call(sent=call.sends > 0) if isinstance(error, SessionOver) else error
            self.out.append(Answered(call.ticket, about))
        elif isinstance(error, ClientError) and call.room in self.rooms:
            self.rooms[call.room]._lost(error)

    # --- rooms ----------------------------------------------------------------------------------------------

    def room(self, name: str) -> Room[Any]:
        """The room of this name. The client may not be in it yet."""
        if name not in self.rooms:
            self.rooms[name] = Room(name, self._ask, self._most, self._submit)
        return self.rooms[name]

    def _joined(self, call: Call, reply: Message, now: float) -> None:
        """A join has led to a room. The program gets it when its state is there."""
        name = text(reply, "room", call.room)
        leaves = [one for one in self.calls if one.leaves and (one.room == call.room or one.goes_to(name))]
        room = leaves[-1].found if leaves else call.found
        if room is None or room.name != name:
            room = self.room(name)
        if leaves and not room._gone:  # the program has left the kind before this room was found
            room._end("left")
            leaves[-1].found = room
        if call.found is not None and call.found is not room and call.reply is not None:
            call.found._join = None  # an earlier answer has led there, and the user was removed
        call.found, call.reply, room._join = room, reply, call.message
        if "key" in reply and call.sends > 1 and not (room._is_in or room._gone):
            # This was kept for an earlier connection, and a plugin can have removed the user since. If the
            # state does not come, join again.
            self.calls.postpone(call, now + CLIENT_ENTER_S)
        elif not room._gone:
            room._joined(call.message, reply, fresh=call.sends == 1)
        self._settle(room)

    def joins_ended(self, name: str, now: float) -> None:
        """The program waits for no join of this room or kind any more. Leave, if a cancelled one has led
        there or will, and no other has returned the room."""
        joins = [call for call in self.calls if call.joins and call.room == name]
        rooms = [
            room
            for room in self.rooms.values()
            if room.name == name or (room._join or {}).get("room") == name
        ]
        found = [call.found for call in joins]
        is_used = any(
            room._is_given or (room._is_in and not room._join and room not in found) for room in rooms
        )
        if (joins or rooms) and not is_used:
            self.call({"msg": "room.leave", "room": name}, now)

    def _leave(self, leave: Call) -> None:
        """The program leaves a room, or the one that it has found by this kind. Joins that are under way lead
        there, and are not retried."""
        joined = [room for room in self.rooms.values() if room._join and room._join["room"] == leave.room]
        leave.found = joined[-1] if joined else self.room(leave.room)
        leave.found._end("left")
        for call in self.calls:
            if call.joins and call.covers(leave.room):
                call.retry_until = 0.0
        self._settle(leave.found)

    def _room_event(self, name: str, message: Message) -> None:
        room = self.rooms.get(name)
        joins: list[Call] = []
        if room is None or not room._is_in:
            if any(call.leaves and call.goes_to(name) for call in self.calls):
                return  # it belongs to the membership that ends
            if room is None and len(self.rooms) >= CLIENT_ROOMS:
                return
            room = self.room(name)
            joins = [call for call in self.calls if call.joins and call.id and call.covers(name)]
            if message["msg"] != "room.shared" and any(call.room == name for call in joins):
                room._held.append(message)
                return
        room._received(message, max((integer(call.message, "history") for call in joins), default=0))
        for call in joins:  # they can have led here
            call.found = room if call.reply is None else call.found
        if message.get("all") is True:
            (self.live.add if room._is_live else self.live.discard)(name)
        if joins or room._gone:
            self._settle(room)

    def _settle(self, room: Room[Any]) -> None:
        """The state of a room is there, or it has ended: answer the joins that have led to it."""
        if room._gone and self.rooms.get(room.name) is room:
            del self.rooms[room.name]
            self.live.discard(room.name)
        for call in list(self.calls) if room._is_in or room._gone else ():
            if call.found is room and call.reply is not None:
                self.calls.remove(call)
                if call.ticket:
                    self.out.append(Answered(call.ticket, result_of(call.reply), room))

    # --- events ---------------------------------------------------------------------------------------------

    def received(self, name: str, message: Message) -> None:
        """Handle an event."""
        if name == "room.rejected":
            room = self.rooms.get(text(message, "room"))
            if room is not None:
                room._inputs.rejected(text(message, "method"), message)
        elif name.startswith("room.") and "room" in message:
            self._room_event(text(message, "room"), message)
        elif name == "session.gap":
            self.events.skip(integer(message, "from"), integer(message, "to"), Loss.GONE)
        elif name == "session.shared":
            self._own._change(message)
        else:
            number = integer(message, "n")
            fields = {key: value for key, value in message.items() if key not in ("msg", "n")}
            event = DirectEvent(name, number, fields)
            if number:
                self.events.number(number, event)
            else:
                self.events.put(event)

    def check_invariants(self) -> None:
        """Called after each test."""
        self.calls.check_invariants()
        assert self.live <= self.rooms.keys()
        for name, room in self.rooms.items():
            assert room.name == name and not room._gone
            assert all(room._values.values()), "a key without senders"
