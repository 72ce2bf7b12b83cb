"""What a resuming client has reported about its rooms."""

from __future__ import annotations

import json
from collections.abc import Iterable

from msgspec import Struct, field

from connserver.limits import CLIENT_RESUME_BYTES
from connserver.protocol.model import Value

ENTRY_BYTES = 40
"""The most that a client library counts for a listed room, besides its name."""


class RoomPositions(Struct):
    """The `rooms` of a `session.resume`, and the joins that the client has resent after it."""

    seen: dict[str, int] = field(default_factory=dict)
    """By room, the `seq` of the last event that the client has."""
    wants_events: bool = True
    is_complete: bool = False
    """Whether the client has nothing of any other room. Libraries truncate a long list."""
    joining: set[str] = field(default_factory=set)
    """The rooms whose join the client still awaits."""
    continued: set[str] = field(default_factory=set)
    """The rooms whose end was replayed from the client's `seq` on."""
    replaying: set[str] = field(default_factory=set)
    """The rooms that were asked to replay an end, and may not have done so yet."""


def read_positions(listed: Value, rooms: Iterable[str]) -> RoomPositions:
    """Read the argument `rooms` of a resume. `rooms` are all that the client could have listed."""
    if not isinstance(listed, list):
        return RoomPositions(wants_events=False, is_complete=True)
    seen: dict[str, int] = {}
    for entry in listed:
        if isinstance(entry, dict) and isinstance(entry.get("room"), str):
            seq = entry.get("seq")
            if type(seq) is int and seq >= 0:
                seen[str(entry["room"])] = seq
    longest_unlisted = max((_size(room) for room in rooms if room not in seen), default=0)
    is_complete = sum(map(_size, seen)) + longest_unlisted <= CLIENT_RESUME_BYTES
    return RoomPositions(seen, is_complete=is_complete)


def _size(room: str) -> int:
    return len(json.dumps(room)) + ENTRY_BYTES
