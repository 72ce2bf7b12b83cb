"""Client state that outlives a connection: pending calls, rooms and the user's direct events.

* A call runs exactly once: it is resent with the same id until it is answered. The server caches recent
  replies, and also older ones whose ids the client periodically reports as still pending.
* Ordered events are delivered once and in order, or reported as missing.
* A leave ends the membership that earlier joins returned. A later join starts a new membership.

Like the rest of the state machine, this module uses no sockets, clocks or tasks.
"""

from __future__ import annotations

import json
from collections import defaultdict
from math import inf
from typing import Any, Final

from connserver.client.calls import Call, Calls
from connserver.client.effects import Answered, ClientEffect, Send
from connserver.client.events import ClientEvent, DirectEvent, EventsLost, Loss
from connserver.client.inputs import Inputs
from connserver.client.reading import error_of, integer, text
from connserver.client.room import Ask, Room, Submit
from connserver.client.shares import SharedState, Shares, local_time
from connserver.client.streams import Stream
from connserver.errors import NOT_NOW, ClientError, SessionClosed, SessionExpired, SessionOver
from connserver.limits import (
    CLIENT_CONNECTIONS,
    CLIENT_EVENTS,
    CLIENT_IN_FLIGHT,
    CLIENT_LOGIN_TIMEOUT_S,
    CLIENT_REPORT_PENDING_EVERY,
    CLIENT_RESUME_BYTES,
    CLIENT_ROOMS,
    CLIENT_UNCLAIMED_ROOM_S,
    ROOM_HISTORY,
)
from connserver.protocol.model import Message, Value
from connserver.protocol.results import result_of

RETRYABLE: Final = frozenset({"unavailable", "overloaded", "rate_limited", "timeout"})
"""Errors after which a call can succeed later."""
UNKNOWN_OUTCOME: Final = RETRYABLE | {"id_expired"}
"""Errors after which the call may or may not have run. For `NOT_NOW` errors, only if the call was resent."""
RETRY_S: Final = 0.1
"""The minimum delay before a retry. An error's `retry_after_ms` can extend it."""


class Session:
    """A client's current session. The object is reused for the next session if this one expires.

    * `ask`, `submit`: the functions through which rooms make calls and send inputs.
    * `own`: receives the shared fields of the user's own object.
    * `patience_s`: how long to retry a call after a retryable error.
    * `in_flight`: the maximum number of calls in flight.
    * `events`: the capacity of each event queue.

    Effects for the shell are appended to `out`.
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
        """The resume token, or "" if there is no session."""
        self.rooms: dict[str, Room[Any]] = {}
        """The rooms that the client is in, and those that the application expects to be added to."""
        self.live: set[str] = set()
        """The names of the real-time rooms, which shorten the silence timeout."""
        self.events: Stream[ClientEvent] = Stream(events, EventsLost)
        """Events addressed to this user."""
        self.game_states: defaultdict[str, SharedState[Any]] = defaultdict(SharedState)
        self.calls = Calls(in_flight)
        self.out: list[ClientEffect] = []
        self._end_error: Exception | None = None
        """Why the client has ended, or None until then. Later calls fail with it."""
        self._send_call = ask
        self._send_input = submit
        self._own = own
        self._patience_s = patience_s
        self._queue_capacity = events
        self._last_ticket = 0
        self._unclaimed: dict[str, tuple[Room[Any], float]] = {}
        """Rooms that have ended before the application asked for them, and until when each is kept."""

    # --- connections ----------------------------------------------------------------------------------------

    def disconnected(self) -> None:
        """Stop sending inputs until each room's full state has arrived on a new connection."""
        for room in self.rooms.values():
            room._inputs.disconnected()

    def resume(self) -> Message:
        """Build the `session.resume` request for a new connection.

        It lists the last `seq` of as many rooms as fit. For an unlisted room the server replays all events
        since the join, including buffered ones, so the buffers are cleared.
        """
        listed: list[Value] = []
        size = 0
        for room in self.rooms.values():
            room._early_events.clear()
            entry: Message = {"room": room.name, "seq": room.stream.last}
            if room._is_member and room.stream.last >= 0:
                size += len(json.dumps(entry)) + 1
                if size <= CLIENT_RESUME_BYTES:
                    listed.append(entry)
        return {"msg": "session.resume", "resume": self.token, "n": self.events.last, "rooms": listed}

    def resumed(self) -> None:
        """Resend the calls in flight, and fail those that have gone unanswered on too many connections."""
        for call in [pending for pending in self.calls.in_flight.values() if pending.sends]:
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
        """Prepare for a new session after this one has expired.

        Calls that were sent fail: they may have run, and the new session cannot deduplicate them. Joins and
        unsent calls carry over, queued behind the rejoins of the application's rooms.
        """
        self.token = ""
        self.events.last = 0
        calls = self.calls.take_all()
        self.live.clear()
        for room in self.rooms.values():
            room._forget_session()
            if room._join_request is not None:
                join: Message = {**room._join_request, "room": room.name, "history": ROOM_HISTORY}
                self.calls.waiting.append(Call(ticket=0, message=join, retry_until=inf))
        for call in calls:
            if call.sends and not call.joins:
                self._fail(call, SessionExpired(reason))
            elif call.ticket > 0:  # neither an earlier rejoin nor a cancelled join
                call.sends = 0
                self.calls.waiting.append(call)

    def abandon(self) -> None:
        """Prepare for a session of another user. No call or room carries over."""
        self.token = ""
        self.events.last = 0
        for call in self.calls.take_all():
            if call.ticket:
                self._fail(call, SessionClosed("the client has signed in as another player"))
        for room in self.rooms.values():
            room._end("left")
        self.rooms.clear()
        self._unclaimed.clear()
        self.live.clear()

    def end(self, error: Exception) -> None:
        """Fail all pending calls and end all event streams, because the client has ended."""
        self._end_error = error
        for call in self.calls.take_all():
            if call.ticket:
                self._fail(call, error)
        stream_error = None if isinstance(error, SessionClosed) else error
        self.events.end(stream_error)
        for room in self.rooms.values():
            room.stream.end(stream_error)

    # --- calls ----------------------------------------------------------------------------------------------

    def call(self, message: Message, now: float) -> int:
        """Start a call, and return the ticket that its `Answered` effect will carry."""
        self._last_ticket += 1
        call = Call(self._last_ticket, message, now + self._patience_s)
        if self._end_error is not None:
            self._fail(call, self._end_error)
            return call.ticket
        if call.leaves:
            self._leave(call)
        self.calls.waiting.append(call)
        return call.ticket

    def send(self, now: float) -> None:
        """Send the calls that are due."""
        for call in self.calls.begin(now):
            if not call.sends and call.id % CLIENT_REPORT_PENDING_EVERY == 0:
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
                call.sends = 0  # the only attempt was rejected, so it has not run
            if at <= call.retry_until:
                self.calls.retry(call, at)
                return
        if error is None and call.joins:
            self._joined(call, reply, now)
            return
        self.calls.remove(call)
        if error is not None:
            is_parked = error.code == "parked" and error.error != "refused"
            error.may_have_run = call.sends > 0 and (error.error in UNKNOWN_OUTCOME or is_parked)
            self._fail(call, error)
        elif call.ticket:
            self.out.append(Answered(call.ticket, result_of(reply)))

    def input_answered(self, reply: Message) -> None:
        """Handle the reply to an input that was sent as a call."""
        room = self.rooms.get(Inputs.room_of(text(reply, "id")))
        if room is not None:
            room._inputs.answered(reply)

    def _fail(self, call: Call, error: Exception) -> None:
        """Report an error to the caller. The client's own rejoins have ticket 0, and report to their room."""
        if call.ticket:
            call_error = error.about_call(sent=call.sends > 0) if isinstance(error, SessionOver) else error
            self.out.append(Answered(call.ticket, call_error))
        elif isinstance(error, ClientError) and call.room in self.rooms:
            room = self.rooms[call.room]
            is_awaited = any(other.joins and other.found is room for other in self.calls)
            room._rejoin_failed(error, is_awaited=is_awaited)

    # --- rooms ----------------------------------------------------------------------------------------------

    def room(self, name: str) -> Room[Any]:
        """Get or create the room with this name. The client may not be a member yet."""
        if name not in self.rooms:
            self._unclaimed.pop(name, None)
            self.rooms[name] = Room(name, self._send_call, self._queue_capacity, self._send_input)
        return self.rooms[name]

    def take_unclaimed(self, name: str) -> Room[Any] | None:
        """Return a room that has just ended, if the application has never had it.

        A resume can replay a whole match before the application has read the event that names its room.
        """
        room, until = self._unclaimed.pop(name, (None, -inf))
        return room if local_time() < until else None

    def _keep_unclaimed(self, room: Room[Any]) -> None:
        now = local_time()
        self._unclaimed = {name: kept for name, kept in self._unclaimed.items() if now < kept[1]}
        self._unclaimed[room.name] = room, now + CLIENT_UNCLAIMED_ROOM_S

    def _joined(self, call: Call, reply: Message, now: float) -> None:
        """Handle a successful join reply. The join completes once the room's initial state has arrived."""
        name = text(reply, "room", call.room)
        # `call.room` is what was asked for, which can be a kind. `name` is the room that the server chose.
        leaves = [
            pending
            for pending in self.calls
            if pending.leaves and (pending.room == call.room or pending.goes_to(name))
        ]
        # If the application has left while this join was in flight, the join resolves to the ended room.
        room = leaves[-1].found if leaves else call.candidates.get(name, call.found)
        call.candidates.clear()
        if room is None or room.name != name:
            room = self.room(name)
        if leaves and not room._end_reason:  # the kind was left before matchmaking chose this room
            room._end("left")
            leaves[-1].found = room
        was_answered_before = call.reply is not None
        if was_answered_before and call.found is not None and call.found is not room:
            call.found._join_request = None  # the user was removed from the room of an earlier reply
        call.found = room
        call.reply = reply
        room._join_request = call.message
        if "claim" in reply:
            room._join_request = {**call.message, "claim": reply["claim"]}
        was_resent = call.sends > 1
        is_membership_unknown = not room._is_member and not room._end_reason
        if "key" in reply and was_resent and is_membership_unknown:
            # This may be a cached reply from an earlier connection, and a plugin may have removed the user
            # since. Join again if the state does not arrive.
            self.calls.postpone(call, now + CLIENT_LOGIN_TIMEOUT_S)
        elif not room._end_reason:
            room._joined(call.message, reply, fresh=call.sends == 1)
        self._complete_joins(room)

    def joins_ended(self, name: str, now: float) -> None:
        """Undo cancelled joins, once the application has no pending join of this room or kind.

        Leave the room that a cancelled join has entered or will enter, unless another join has returned it.
        """
        joins = [call for call in self.calls if call.joins and call.room == name]
        rooms = [
            room
            for room in self.rooms.values()
            if room.name == name or (room._join_request or {}).get("room") == name
        ]
        targets = [room for call in joins for room in (call.found, *call.candidates.values())]
        is_used = any(
            room._was_returned or (room._is_member and not room._join_request and room not in targets)
            for room in rooms
        )
        if (joins or rooms) and not is_used:
            self.call({"msg": "room.leave", "room": name}, now)

    def _leave(self, leave: Call) -> None:
        """End the membership of a room, addressed by its name or by the kind that was joined.

        Pending joins resolve to the ended room, and are not retried.
        """
        joined = [
            room
            for room in self.rooms.values()
            if room._join_request and room._join_request["room"] == leave.room
        ]
        leave.found = joined[-1] if joined else self.room(leave.room)
        leave.found._end("left")
        for call in self.calls:
            if call.joins and call.covers(leave.room):
                call.retry_until = 0.0
        self._complete_joins(leave.found)

    def is_leaving(self, name: str) -> bool:
        """Whether a leave is unanswered. Until then, events belong to the membership that is being left."""
        return any(call.leaves and call.goes_to(name) for call in self.calls)

    def _room_event(self, name: str, message: Message) -> None:
        """Pass an event to its room. It can precede the join's reply, or a plugin may have added the user."""
        room = self.rooms.get(name)
        joins: list[Call] = []
        if room is None or not room._is_member:
            if self.is_leaving(name):
                return
            if room is None and len(self.rooms) >= CLIENT_ROOMS:
                return
            room = self.room(name)
            joins = [call for call in self.calls if call.joins and call.id and call.covers(name)]
            # A world can remove the player between the join's reply and its first frame.
            is_end = message["msg"] == "room.left" and any(call.reply is not None for call in joins)
            if message["msg"] != "room.shared" and not is_end and any(call.room == name for call in joins):
                room._early_events.append(message)
                return
        was_member = room._is_member
        room._received(message, max((integer(call.message, "history") for call in joins), default=0))
        for call in joins:  # any of these joins may have resolved to this room
            if call.reply is None:
                call.candidates[name] = room
        if message.get("all") is True:
            if room._is_live:
                self.live.add(name)
            else:
                self.live.discard(name)
        is_claimed = room._join_request or room._was_returned or room._was_requested
        if room._end_reason and was_member and not is_claimed:
            self._keep_unclaimed(room)
        if joins or room._end_reason:
            self._complete_joins(room)

    def _complete_joins(self, room: Room[Any]) -> None:
        """Complete the joins that resolved to `room`, if its state has arrived or the membership has
        ended.
        """
        if room._end_reason and self.rooms.get(room.name) is room:
            del self.rooms[room.name]
            self.live.discard(room.name)
        if not room._is_member and not room._end_reason:
            return
        for call in list(self.calls):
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
        elif name == "session.state" and "n" not in message:  # a plugin's own events are numbered
            self.game_states[text(message, "state")]._change(message)
        else:
            number = integer(message, "n")
            fields = {key: value for key, value in message.items() if key not in ("msg", "n")}
            event = DirectEvent(name, number, fields)
            if number:
                self.events.number(number, event)
            else:
                self.events.put(event)

    def check_invariants(self) -> None:
        """Assert that the state is consistent. For tests."""
        self.calls.check_invariants()
        assert self.live <= self.rooms.keys()
        for name, room in self.rooms.items():
            assert room.name == name and not room._end_reason
            assert all(room._values.values()), "a key without senders"
