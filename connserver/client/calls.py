"""The calls of a client that are not answered yet, in the order in which they were made.

This is the client's half of exactly-once: a call keeps its id each time it is sent, on every connection.

Joins and leaves of a room do not overlap: each waits for the answer to the one before, and so do other calls
in that room.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import chain, islice
from math import inf
from typing import TYPE_CHECKING, Any, Final

from connserver.client.reading import text
from connserver.limits import CLIENT_IN_FLIGHT, KEPT_REPLIES
from connserver.protocol.model import Message

if TYPE_CHECKING:
    from connserver.client.room import Room


CANCELLED: Final = -1


class Call:
    """One call. `ticket`: its number for the program, 0 for calls of the client itself, or CANCELLED.

    `retry_until`: after this time it is not retried. `sends`: how often it was sent. `connections`: how many
    connections broke while it was in flight. `due`: when to send it, 0 as soon as possible, inf while a reply
    is awaited. `found`: the room to which a join has led, or which is left. `reply`: of a join whose room has
    no state yet. Times are in monotonic seconds.
    """

    def __init__(self, ticket: int, message: Message, retry_until: float) -> None:
        self.ticket = ticket
        self.message = message
        self.retry_until = retry_until
        self.room = text(message, "room")
        self.joins = message["msg"] == "room.join"
        self.leaves = message["msg"] == "room.leave"
        self.id = self.sends = self.connections = 0
        self.due = 0.0
        self.found: Room[Any] | None = None
        self.reply: Message | None = None

    def covers(self, room: str) -> bool:
        """Whether it names this room or its kind."""
        return room == self.room or room.startswith(f"{self.room}:")

    def goes_to(self, room: str) -> bool:
        """Whether a join has led to this room, or a leave concerns it."""
        return self.found is not None and self.found.name == room

    def waits_for(self, earlier: Call) -> bool:
        """Whether it must wait until this earlier join or leave is answered."""
        if self.joins or self.leaves:
            return self.covers(earlier.room) or earlier.covers(self.room)
        return self.room == earlier.room


class Calls:
    """All calls that are not answered. `in_flight`: by id. `waiting`: those that get an id later."""

    def __init__(self, window: int = CLIENT_IN_FLIGHT) -> None:
        if not 1 <= window <= KEPT_REPLIES // 2:
            raise ValueError(f"in_flight: must be from 1 to {KEPT_REPLIES // 2}, not {window}")
        self.in_flight: dict[int, Call] = {}
        self.waiting: deque[Call] = deque()
        self.next_due = inf
        """When `begin` has the next call, if no reply comes before."""
        self._window = window
        self._next_id = 1

    def __iter__(self) -> Iterator[Call]:
        return chain(self.in_flight.values(), self.waiting)

    def remove(self, call: Call) -> None:
        """The call is complete."""
        if self.in_flight.pop(call.id, None) is None:
            self.waiting.remove(call)

    def retry(self, call: Call, at: float) -> None:
        """Send a call again at this time."""
        call.due = at
        self.next_due = min(self.next_due, at)

    def postpone(self, call: Call, until: float) -> None:
        """The call did not run: give it a new id at this time."""
        del self.in_flight[call.id]
        call.sends = 0
        self.retry(call, until)
        self.waiting.insert(sum(one.ticket < call.ticket for one in islice(self.waiting, self._window)), call)

    @property
    def _free(self) -> int:
        """How many more calls can be in flight."""
        return self._window - len(self.in_flight)

    def begin(self, now: float) -> list[Call]:
        """The calls to send now, in order. Those that begin get an id, greater than all before."""
        due: list[Call] = []
        if now >= self.next_due:
            due = [call for call in self.in_flight.values() if call.due <= now]
            self.next_due = min((call.due for call in self if call.due > now), default=inf)
        if not self.waiting or not self._free:
            return due
        moves = [call for call in self.in_flight.values() if call.joins or call.leaves]
        for call in list(islice(self.waiting, self._window)):
            if call.due <= now and not any(map(call.waits_for, moves)):
                self.waiting.remove(call)
                call.id = self._next_id
                call.sends = call.connections = 0
                self._next_id += 1
                self.in_flight[call.id] = call
                due.append(call)
                if not self._free:
                    break
            if call.joins or call.leaves:
                moves.append(call)
        return due

    def forget(self, ticket: int) -> None:
        """The program does not wait for this call any more, so it is not repeated. Only a leave goes on, and
        a join that was sent, for which the next one must wait."""
        for call in [one for one in self if one.ticket == ticket and not one.leaves]:
            if call.joins and call.sends:
                call.ticket = CANCELLED
            else:
                self.remove(call)

    def take_all(self) -> list[Call]:
        """Remove and return all calls, in the program's order, so that they can begin again."""
        calls = sorted(self, key=lambda call: call.ticket)
        for call in calls:
            call.due, call.reply = 0.0, None
        self.in_flight.clear()
        self.waiting.clear()
        return calls

    def check_invariants(self) -> None:
        """Called after each test: ids are in order, and calls that wait are in the program's order."""
        assert list(self.in_flight) == sorted(self.in_flight)
        assert all(number == call.id < self._next_id for number, call in self.in_flight.items())
        tickets = [call.ticket for call in self.waiting]
        assert tickets == sorted(tickets)
