"""What really happened in a trial, according to the game's journal and the friend."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Membership:
    """One stay of the player in a room with state."""

    room: str
    """The room's identity."""
    ticket: str
    """The tag of the join that began it, or "" if the game added the player."""
    first: int
    last: int
    """The numbers of its first and last event."""
    state: dict[str, Any]
    reason: str
    """`removed` or `closed`; `left` after a leave or an expiry; "" while it lasts."""
    is_room_closed: bool = False
    """Whether the game has closed the room before the player was in it again."""
    base_seq: int = 0
    """An event's `seq` minus its number."""


@dataclass
class Truth:
    records: list[dict[str, Any]] = field(default_factory=list)
    plain_events: list[str] = field(default_factory=list)
    plain_members: list[str] = field(default_factory=list)
    village: list[dict[str, Any] | str] = field(default_factory=list)
    """Each version of the watched object: its state, or the reason with which it ends a watch."""
    world_removals: int = 0

    def of_kind(self, kind: str) -> list[dict[str, Any]]:
        return [record for record in self.records if record["kind"] == kind]

    def memberships(self, place: str) -> list[Membership]:
        return [Membership(**fields) for room in self.of_kind(place) for fields in room["memberships"]]

    def runs_of(self, tag: str) -> int:
        return self.plain_events.count(tag) + sum(record["calls"].count(tag) for record in self.records)
