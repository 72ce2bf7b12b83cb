"""A client's pending calls, in the order in which the application made them.

This is the client's half of exactly-once execution: a call keeps its id across retries and connections, so
the server can deduplicate it. Joins and leaves of a room are serialized: each waits for the reply to the
previous one, and other calls to that room wait behind them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import chain, islice
from math import inf
from typing import TYPE_CHECKING, Any, Final

from connserver.client.reading import text
from connserver.errors import ClientError
from connserver.limits import CLIENT_IN_FLIGHT, MAX_CACHED_REPLIES
from connserver.protocol.model import Message

if TYPE_CHECKING:
    from connserver.client.room import Room


CANCELLED: Final = -1
"""The ticket of a join that was cancelled after it had been sent."""


def with_envelope(fields: Message, **envelope: str) -> Message:
    """Add the client's own fields to the application's. Raises ClientError rather than replace one."""
    for name, value in envelope.items():
        if fields.get(name, value) != value:
            raise ClientError("bad_argument", f"`{name}` is set by the client; choose another field name")
    return fields | envelope


class Call:
    """One pending call. Times are in monotonic seconds.

    * `ticket`: identifies the call to the shell; 0 for the client's own rejoins, or CANCELLED.
    * `id`: the request id on the wire; 0 until the call is first sent.
    * `retry_until`: the deadline for retries.
    * `sends`: how many times it was sent. Reset to 0 when it is known not to have run.
    * `connections`: how many connections were lost while it was in flight.
    * `due`: when to send it; 0 for as soon as possible, inf while awaiting a reply.
    * `found`: the room that a join resolved to, or that a leave applies to.
    * `candidates`: by name, the rooms whose events have preceded a join's reply. They may have ended since.
    * `reply`: a join's reply, held until the room's initial state arrives.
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
        self.candidates: dict[str, Room[Any]] = {}
        self.reply: Message | None = None

    def covers(self, room: str) -> bool:
        """Whether the call addresses `room`, by its name or by its kind."""
        return room == self.room or room.startswith(f"{self.room}:")

    def goes_to(self, room: str) -> bool:
        """Whether this join or leave has been resolved to `room`."""
        return self.found is not None and self.found.name == room

    def waits_for(self, earlier: Call) -> bool:
        """Whether the call must wait for the reply to `earlier`, a join or leave."""
        if self.joins or self.leaves:
            return self.covers(earlier.room) or earlier.covers(self.room)
        return self.room == earlier.room


class Calls:
    """All pending calls: `in_flight` by id, and the `waiting` queue of calls that have no id yet."""

    def __init__(self, window: int = CLIENT_IN_FLIGHT) -> None:
        if not 1 <= window <= MAX_CACHED_REPLIES // 2:
            raise ValueError(f"in_flight: must be from 1 to {MAX_CACHED_REPLIES // 2}, not {window}")
        self.in_flight: dict[int, Call] = {}
        self.waiting: deque[Call] = deque()
        self.next_due = inf
        """When the next retry is due."""
        self._window = window
        self._next_id = 1

    def __iter__(self) -> Iterator[Call]:
        return chain(self.in_flight.values(), self.waiting)

    def remove(self, call: Call) -> None:
        """Remove a call, whether it is in flight or queued."""
        if self.in_flight.pop(call.id, None) is None:
            self.waiting.remove(call)

    def retry(self, call: Call, at: float) -> None:
        """Schedule a call to be resent, with the same id."""
        call.due = at
        self.next_due = min(self.next_due, at)

    def postpone(self, call: Call, until: float) -> None:
        """Requeue a call, so that it runs again under a new id at `until`."""
        del self.in_flight[call.id]
        call.sends = 0
        self.retry(call, until)
        self.waiting.insert(
            sum(queued.ticket < call.ticket for queued in islice(self.waiting, self._window)), call
        )

    @property
    def _free_slots(self) -> int:
        """How many more calls can be in flight."""
        return self._window - len(self.in_flight)

    def begin(self, now: float) -> list[Call]:
        """Return the calls to send now, in order. Queued calls among them are assigned increasing ids."""
        due: list[Call] = []
        if now >= self.next_due:
            due = [call for call in self.in_flight.values() if call.due <= now]
            self.next_due = min((call.due for call in self if call.due > now), default=inf)
        if not self.waiting or not self._free_slots:
            return due
        membership_calls = [call for call in self.in_flight.values() if call.joins or call.leaves]
        for call in list(islice(self.waiting, self._window)):
            if call.due <= now and not any(map(call.waits_for, membership_calls)):
                self.waiting.remove(call)
                call.id = self._next_id
                call.sends = call.connections = 0
                self._next_id += 1
                self.in_flight[call.id] = call
                due.append(call)
                if not self._free_slots:
                    break
            if call.joins or call.leaves:
                membership_calls.append(call)
        return due

    def forget(self, ticket: int) -> None:
        """Stop resending a call that the application has cancelled.

        A leave is still carried out. A join that was already sent stays in flight, because the next join or
        leave of that room must wait for its reply.
        """
        for call in [pending for pending in self if pending.ticket == ticket and not pending.leaves]:
            if call.joins and call.sends:
                call.ticket = CANCELLED
            else:
                self.remove(call)

    def take_all(self) -> list[Call]:
        """Remove and return all calls in their original order, reset so that they can be queued again."""
        calls = sorted(self, key=lambda call: call.ticket)
        for call in calls:
            call.due = 0.0
            call.candidates.clear()
            call.reply = None
        self.in_flight.clear()
        self.waiting.clear()
        return calls

    def check_invariants(self) -> None:
        """Assert that ids are increasing and that queued calls are in their original order. For tests."""
        assert list(self.in_flight) == sorted(self.in_flight)
        assert all(number == call.id < self._next_id for number, call in self.in_flight.items())
        tickets = [call.ticket for call in self.waiting]
        assert tickets == sorted(tickets)
