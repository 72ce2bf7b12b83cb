"""The most recent events of a room, or direct events of a session, for replay after a resume.

Invariant: event numbers have no gaps, even across a failover. Events are stored in consecutive objects and
loaded lazily, so that a failover does not have to read them for every room and session.
"""

from __future__ import annotations

from collections import OrderedDict

from connserver.limits import REPLAY_BYTES
from partition.kernel.system_objects import Fields, SystemObjects


class EventLog:
    """A ring buffer of the last `size` events, stored as `kind` from the id `first` on.

    `number` names the stored field for the event's number, and `extra` holds constant fields to store with
    each event. `is_new` means that nothing is stored yet, so there is nothing to load. The numbers
    begin after `base`.
    """

    __slots__ = (
        "_events",
        "_extra",
        "_last",
        "_number",
        "_objects",
        "_size",
        "_unread",
        "base",
        "first",
        "kind",
    )

    def __init__(
        self,
        objects: SystemObjects,
        kind: str,
        first: int,
        size: int,
        *,
        number: str,
        extra: Fields | None = None,
        is_new: bool,
        base: int = 0,
    ) -> None:
        self.kind = kind
        self.first = first
        self._objects = objects
        self._size = size
        self._number = number
        self._extra = extra or {}
        self._unread = not is_new
        self._events: OrderedDict[int, bytes] = OrderedDict()
        self.base = base
        self._last = base

    def _read(self) -> None:
        self._unread = False
        stored = self._objects.read_block(self.first, self._size, self.kind)
        self._events.update(sorted((fields[self._number], fields["body"]) for fields in stored))
        self._last = next(reversed(self._events), self.base)

    def __len__(self) -> int:
        if self._unread:
            self._read()
        return len(self._events)

    @property
    def last(self) -> int:
        """The number of the newest event; `base` if there was none."""
        if self._unread:
            self._read()
        return self._last

    def add(self, body: bytes) -> None:
        """Store an event under the number `last + 1`."""
        number = self._last = self.last + 1
        self._events[number] = body
        if len(self._events) > self._size:
            self._events.popitem(last=False)
        self._write(number, body)

    def overwrite(self, number: int, body: bytes) -> None:
        """Replace a stored event."""
        if not self._unread:
            self._events[number] = body
        self._write(number, body)

    def _write(self, number: int, body: bytes) -> None:
        fields = {**self._extra, self._number: number, "body": body}
        self._objects.write(self.first + number % self._size, self.kind, fields)

    def since(self, number: int) -> tuple[int, list[bytes]]:
        """Return the events after `number` as (count no longer available, the remaining events in order)."""
        if self._unread and self._ends_by(number):
            return 0, []  # every session asks after a failover, and hardly any has missed an event
        last = self.last
        events = last_within([body for n, body in self._events.items() if n > number], REPLAY_BYTES)
        return max(0, last - number - len(events)), events

    def _ends_by(self, number: int) -> bool:
        """Whether the place of the following event proves that there is none."""
        oid = self.first + (number + 1) % self._size
        fields = self._objects.read(oid, self.kind)
        return number >= self.base and (
            fields[self._number] <= number if fields else oid not in self._objects
        )

    def delete(self) -> None:
        """Delete the stored events."""
        if self._unread or self._last >= self._size:
            self._objects.delete_block(self.first, self._size, self.kind)
        elif self._last:
            self._objects.delete_block(self.first + 1, self._last, self.kind)

    def check_invariants(self) -> None:
        """Assert that the numbers in memory are consecutive and end at `last`."""
        assert list(self._events) == list(range(self._last - len(self._events) + 1, self._last + 1))


def last_within(bodies: list[bytes], limit: int) -> list[bytes]:
    """Return the longest suffix of `bodies` that fits in `limit` bytes."""
    size = 0
    for count, body in enumerate(reversed(bodies)):
        size += len(body)
        if size > limit:
            return bodies[len(bodies) - count :]
    return bodies
