"""The volatile values of one room: the latest value for each sender and key, and who receives it.

A value with a position is *placed*. A session with a view receives a placed value only while it is inside the
view, and a removal when it leaves (see `interest`). Each tick sends only the changes, packed once for all
members that receive the same ones.

Volatile values are not logged. After a failover a room starts without any; `restarted` marks the first
message as complete (`all: true`), so that clients drop their old values.
"""

from __future__ import annotations

from itertools import count

import msgpack
from msgspec import Struct, field

from connserver.limits import ROOM_OWN_VALUES, ROOM_STATE_BYTES, ROOM_VALUES_PER_MEMBER
from connserver.protocol.model import Value, pack
from connserver.protocol.packing import array_header
from partition.features.sync.grid import Point, View
from partition.features.sync.interest import InterestTracker

ROOM_OWNER = 0
"""The owner of values that no member has set. They belong to the room, and stay until they are removed."""

Name = tuple[str, str]
"""(sender, key), as clients see it. The value is owned by whichever of the user's sessions set it last."""

Delivery = tuple[list[int] | None, list[bytes]]
"""(sessions, or None for all members without a view; the messages for them)."""

_CHANGES = bytes(msgpack.packb("changes"))


class RoomValue(Struct):
    """The latest value of a name. `packed`: the value as an item of `changes`, made when first needed."""

    number: int
    """Identifies its name within the room. All indexes refer to values by this number."""
    owner: int
    """The session with which it is removed, or ROOM_OWNER."""
    key: str
    sender: str
    value: Value
    at: Point | None
    packed: bytes = b""

    def pack(self) -> bytes:
        """The value as an item of `changes`."""
        if not self.packed:
            self.packed = pack({"from": self.sender, "key": self.key, "value": self.value})
        return self.packed

    def pack_removal(self) -> bytes:
        """An item of `changes` by which a client drops the value."""
        return pack({"from": self.sender, "key": self.key, "value": None})


class Change(Struct):
    """What has happened to a value since the last tick.

    `sent_to_all` means that it had no position, so any client may have it. `was_placed` means that it had
    one.
    """

    value: RoomValue
    sent_to_all: bool
    was_placed: bool
    removed: bool = False

    def pack(self) -> bytes:
        """The change as an item of `changes`."""
        return self.value.pack_removal() if self.removed else self.value.pack()


class _Tick(Struct):
    """The changes of one tick, grouped by who receives them."""

    changes: dict[int, Change]
    common: list[bytes] = field(default_factory=list)
    """Items for every member."""
    unplaced: set[int] = field(default_factory=set)
    """Numbers of the values in `common`."""
    newly_placed: list[Change] = field(default_factory=list)
    """Values that every client may have and that now have a position."""
    all_unplaced: list[bytes] | None = None
    """Items for all values without a position; made when first needed."""


class VolatileValues:
    """All volatile values of a room."""

    def __init__(self, room: str, *, restarted: bool = False) -> None:
        self._room = room
        self._restarted = restarted
        self._used = restarted
        """Whether a client may have received values of this room."""
        self._numbers = count(1)
        self._values: dict[int, RoomValue] = {}
        self._by_name: dict[Name, int] = {}
        self._by_owner: dict[int, dict[Name, int]] = {}
        self._changes: dict[int, Change] = {}
        """By number, since the last tick."""
        self._removed: dict[Name, int] = {}
        """The numbers of values that were removed since the last tick."""
        self._interest: InterestTracker[int] = InterestTracker()
        self._head: tuple[float, bool, bytes] = (-1.0, False, b"")
        """The last message head: (time, `all`, bytes)."""

    # --- values ---

    def update(self, owner: int, sender: str, key: str, value: Value, at: Point | None) -> None:
        """Set the value of a sender's key and make it the owner's; None removes it."""
        name = sender, key
        number = self._by_name.get(name)
        former = self._values[number] if number is not None else None
        if value is None:
            if former is not None:
                self._remove(former)
            return
        if former is None or former.owner != owner:
            number = self._take_name(owner, name, former)
        assert number is not None
        self._used = True
        current = self._values[number] = RoomValue(number, owner, key, sender, value, at)
        change = self._changes.get(number)
        if change is None:
            placed = former is not None and former.at is not None
            self._changes[number] = Change(current, former is not None and not placed, placed)
        else:
            # a snapshot may have sent the former value since the last tick
            change.sent_to_all |= former is not None and former.at is None
            change.value = current
            change.removed = False
        if at is not None:
            self._interest.put(number, at)
        elif former is not None:
            self._interest.drop(number)

    def _take_name(self, owner: int, name: Name, former: RoomValue | None) -> int:
        """Assign a name to an owner. At the owner's limit, its oldest value is dropped."""
        if former is not None:
            self._disown(former)
        owned = self._by_owner.setdefault(owner, {})
        limit = ROOM_VALUES_PER_MEMBER if owner != ROOM_OWNER else ROOM_OWN_VALUES
        if len(owned) >= limit:
            self._remove(self._values[next(iter(owned.values()))])
            owned = self._by_owner.setdefault(owner, {})
        # a value that was removed and set again within one tick keeps its number, so that it has one change
        number = former.number if former else self._removed.pop(name, 0) or next(self._numbers)
        owned[name] = self._by_name[name] = number
        return number

    def _disown(self, value: RoomValue) -> None:
        owned = self._by_owner[value.owner]
        del owned[value.sender, value.key]
        if not owned:
            del self._by_owner[value.owner]

    def _remove(self, value: RoomValue) -> None:
        number = value.number
        self._disown(value)
        del self._values[number], self._by_name[value.sender, value.key]
        self._interest.drop(number)
        change = self._changes.get(number)
        if change is None:
            change = self._changes[number] = Change(value, value.at is None, value.at is not None)
        change.sent_to_all |= value.at is None
        change.value = value
        change.removed = True
        self._removed[value.sender, value.key] = number

    # --- members ---

    def leave(self, session: int) -> None:
        """Remove a session's view and its values."""
        self._interest.forget(session)
        for number in list(self._by_owner.get(session, {}).values()):
            self._remove(self._values[number])

    def set_view(self, session: int, view: View | None, *, fresh: bool = False) -> None:
        """Change a member's view. None means that it receives everything, and `fresh` that its client has no
        values.
        """
        self._interest.set_view(session, view, fresh=fresh)

    # --- messages ---

    def snapshot(self, session: int, now: float, *, resumed: bool = False) -> list[bytes]:
        """Return messages with all values that a member sees. The first is marked as complete.

        Without values there are no messages, except after a resume (`resumed`): the client may then hold
        values that have since been removed, so it gets an empty message.
        """
        inside = self._interest.snapshot_for(session)
        items = [
            value.pack()
            for number, value in self._values.items()
            if inside is None or value.at is None or number in inside
        ]
        if not items and not (resumed and self._used):
            return []
        return self._messages(items, now, complete=True)

    def publish(self, now: float) -> list[Delivery]:
        """The changes since the last tick, grouped by the members that receive the same."""
        self._interest.begin()
        tick = self._group_changes()
        for_all = [change.pack() for change in self._changes.values()]
        complete, self._restarted = self._restarted, False
        deliveries: list[Delivery] = []
        # (whether the items are complete, their bytes) → (the sessions that get them, the items).
        equal: dict[tuple[bool, bytes], tuple[list[int], list[bytes]]] = {}
        concerns_all = complete or tick.common or tick.newly_placed
        affected = self._interest.sessions() if concerns_all else self._interest.due()
        for session in affected:
            if session not in self._interest:  # it sees everything again
                missing = self._interest.take_delta(session).entered - self._changes.keys()
                deliveries.append(([session], self._messages(self._pack(missing), now, complete=False)))
                continue
            everything, own = self._changes_for(session, tick)
            if own or tick.common or complete or everything:
                recipients, _ = equal.setdefault((everything, b"".join(own)), ([], own))
                recipients.append(session)
        if for_all or complete:
            deliveries.append((None, self._messages(for_all, now, complete=complete)))
        for (everything, _), (sessions, own) in equal.items():
            items = own if everything else [*tick.common, *own]
            deliveries.append((sessions, self._messages(items, now, complete=complete or everything)))
        self._changes = {}
        self._removed = {}
        self._interest.end()
        return deliveries

    def _group_changes(self) -> _Tick:
        tick = _Tick(self._changes)
        for number, change in self._changes.items():
            at = None if change.removed else change.value.at
            if at is not None:
                if change.sent_to_all:
                    tick.newly_placed.append(change)
            # Only the removal of a value that was placed throughout is left to the views.
            elif not change.removed or not change.was_placed or change.sent_to_all:
                tick.common.append(change.pack())
                tick.unplaced.add(number)
        return tick

    def _changes_for(self, session: int, tick: _Tick) -> tuple[bool, list[bytes]]:
        """Return (False, a viewer's items besides `tick.common`), or (True, its complete set of items).

        The complete set is sent if that is shorter than removing the values that left the view one by one.
        """
        seen = self._interest.take_delta(session)
        inside = self._interest.visible_keys(session)
        complete_count = len(inside) + len(self._values) - len(self._interest.grid)
        if seen.had_all or len(seen.left) > complete_count + 1:
            return True, [*self._all_unplaced(tick), *self._pack(inside)]
        items = [self._pack_removal(number, tick) for number in sorted(seen.left - tick.unplaced)]
        for change in tick.newly_placed:
            if change.value.number not in inside:
                items.append(change.value.pack_removal())
        return False, items + self._pack(seen.entered | seen.changed)

    def _pack(self, numbers: set[int]) -> list[bytes]:
        """Items for these values; always in the same order, so that equal sets give equal messages."""
        values = self._values
        return [(value := values[number]).packed or value.pack() for number in sorted(numbers)]

    def _all_unplaced(self, tick: _Tick) -> list[bytes]:
        if tick.all_unplaced is None:
            tick.all_unplaced = [value.pack() for value in self._values.values() if value.at is None]
        return tick.all_unplaced

    def _pack_removal(self, number: int, tick: _Tick) -> bytes:
        change = tick.changes.get(number)
        return (change.value if change is not None else self._values[number]).pack_removal()

    def _messages(self, items: list[bytes], now: float, *, complete: bool) -> list[bytes]:
        """Messages of limited size with these items. `complete`: the client drops all other values."""
        messages: list[bytes] = []
        if items and sum(map(len, items)) <= ROOM_STATE_BYTES:
            return [self._message(items, now, complete)]
        start = 0
        while start < len(items) or (complete and not messages):
            size = 0
            end = start
            while end < len(items) and (end == start or size + len(items[end]) <= ROOM_STATE_BYTES):
                size += len(items[end])
                end += 1
            messages.append(self._message(items[start:end], now, complete and not messages))
            start = end
        return messages

    def _message(self, items: list[bytes], now: float, complete: bool) -> bytes:
        if self._head[:2] != (now, complete):
            self._head = now, complete, self._make_head(now, complete)
        return b"".join([self._head[2], array_header(len(items)), *items])

    def _make_head(self, now: float, complete: bool) -> bytes:
        """Pack a message up to its items. Most messages of a tick share this prefix."""
        head: dict[str, Value] = {"msg": "room.state", "room": self._room, "t": round(now, 3)}
        if complete:
            head["all"] = True
        fields = pack(head)
        # One more field follows, `changes`, whose items are packed already: the first byte counts the fields.
        return bytes([fields[0] + 1]) + fields[1:] + _CHANGES

    def check_invariants(self) -> None:
        """The indexes agree, and viewers have only values that exist or whose removal is pending."""
        assert {n for owned in self._by_owner.values() for n in owned.values()} == set(self._values)
        for number, value in self._values.items():
            assert self._by_owner[value.owner][value.sender, value.key] == number == value.number
            assert self._by_name[value.sender, value.key] == number
        assert len(self._by_name) == len(self._values)
        assert len(self._interest.grid) == sum(1 for value in self._values.values() if value.at is not None)
        self._interest.check_invariants()
