"""Completes, for one connection, the compact updates that workers have packed:

    [room, time, set, gone, names, ack]        `gone`, `names` and `ack` only if needed

Each connection numbers its rooms itself, and is sent each name once. The worker numbers the names. If an
update reuses a number for a different name, as after a failover, the client starts a new table. A client's
table is therefore never larger than the worker's.
"""

from __future__ import annotations

from typing import Final

from connserver.cluster.messages.updates import StateUpdate
from connserver.protocol.records import pack_record, record_reader

MAX_ROOMS: Final = 64
"""Rooms for which a connection has a table. A further room takes the number of the oldest."""

MAX_OVERHEAD_BYTES: Final = 32
"""What a frame can have in addition to the worker's `compact` and `names`, and the name of the room."""

FULL_TIME_INTERVAL_S: Final = 86_400.0
"""A client completes the 32 bits of `time` from the room's last update, which fails after 24 quiet days. Once
in this interval, a room's update is therefore sent in its plain form."""

_read_names = record_reader(dict[int, str])


class _Table:
    """The names that a client has for one room. `last`: the packed names of the last update."""

    __slots__ = ("full_time_due", "last", "names", "number")

    def __init__(self, number: int) -> None:
        self.full_time_due = 0.0
        self.number = number
        self.names: dict[int, str] = {}
        self.last = b""


class CompactTables:
    """The names that one client has, by room."""

    __slots__ = ("_full_time_due", "_tables")

    def __init__(self, now: float) -> None:
        self._tables: dict[str, _Table] = {}
        self._full_time_due = now + FULL_TIME_INTERVAL_S

    def claim_full_time(self, room: str, now: float) -> bool:
        """Return whether this update of a room must be plain, and if so, count it as sent."""
        if now < self._full_time_due:
            return False
        table = self._tables.get(room)
        if table is None:
            table = self._add(room)
        if now < table.full_time_due:
            return False
        table.full_time_due = now + FULL_TIME_INTERVAL_S
        return True

    def payload(self, update: StateUpdate, ack: int) -> bytes:
        """The message for this client, which must receive it. `ack`: 0 for none."""
        compact = update.compact
        table = self._tables.get(update.room)
        if table is None:
            table = self._add(update.room)
        # The first byte of a short MessagePack array is 0x90 plus its length, so an item can be added without
        # packing the update again.
        header = compact[0] + 1  # for the room's number
        tail = b""
        if table.last != update.names:
            names = self._missing_names(table, update)
            if names:
                # The names are the fifth item. An update without a fourth gets an empty array there.
                tail = pack_record(names)
                if header == 0x93:
                    tail = b"\x90" + tail
                header = 0x95
        if not ack:
            return b"%c%c%b%b" % (header, table.number, compact[1:], tail)
        if ack < 0x80:  # MessagePack's positive fixint, followed by uint 8 and uint 16
            packed_ack = b"%c" % ack
        elif ack < 0x100:
            packed_ack = b"\xcc%c" % ack
        elif ack < 0x10000:
            packed_ack = b"\xcd" + ack.to_bytes(2)
        else:
            packed_ack = pack_record(ack)
        return b"%c%c%b%b%b" % (header + 1, table.number, compact[1:], tail, packed_ack)

    def restart(self, room: str) -> None:
        """Reset a room's table before a snapshot: the client may have dropped it when it left the room."""
        table = self._tables.get(room)
        if table is not None:
            table.names = {}
            table.last = b""

    def _add(self, room: str) -> _Table:
        tables = self._tables
        if len(tables) < MAX_ROOMS:
            number = len(tables) + 1
        else:
            oldest = next(iter(tables))
            number = tables.pop(oldest).number
        table = tables[room] = _Table(number)
        return table

    @staticmethod
    def _missing_names(table: _Table, update: StateUpdate) -> dict[int, str]:
        """Add an update's names to the table, and return those that the client must be sent."""
        used: dict[int, str] = _read_names(update.names)
        known = table.names
        table.last = update.names
        if known and used.items() <= known.items():
            return {}
        missing = {number: name for number, name in used.items() if known.get(number) != name}
        if known and known.keys().isdisjoint(missing):
            known.update(missing)
            return missing
        # The table is new, or a number has changed its meaning, as after a failover: replace the table.
        table.names = {0: update.room, **used}
        return table.names
