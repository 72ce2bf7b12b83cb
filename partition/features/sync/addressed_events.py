"""Events that go to only some viewers of a room. The others get a hidden gap, so `seq` has no holes for them.

A room's history holds such an event with its recipients, so every replay must go through `events_for`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.msgpack import decode

from connserver.protocol.model import pack
from connserver.protocol.records import pack_record

_ADDRESSED: Final = pack_record([0, 0, 0])[:1]
"""The first byte of a stored event with recipients. Any other event is a map."""


def hidden_gap(room: str, seq: int) -> bytes:
    """Return what a viewer gets instead of an event that is not for it."""
    return pack({"msg": "room.gap", "room": room, "from": seq, "to": seq, "hidden": True})


def addressed(recipients: list[str], event: bytes, gap: bytes) -> bytes:
    """Return the stored form of an event for the viewers with these own names."""
    return pack_record([recipients, event, gap])


def is_addressed(stored: bytes) -> bool:
    """Whether a stored event has recipients."""
    return stored.startswith(_ADDRESSED)


def events_for(stored: Iterable[bytes], own: str) -> list[bytes]:
    """Return stored events as the viewer with this own name receives them."""
    events = []
    for body in stored:
        if is_addressed(body):
            recipients, event, gap = decode(body)
            body = event if own in recipients else gap
        events.append(body)
    return events
