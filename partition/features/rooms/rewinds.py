"""Lets clients follow a room's `seq` back to the point of a restore or recovery.

A library keeps its position when it logs in again. If the room has reached that number once more by then, the
library would drop new events as duplicates. Its rejoin is therefore followed by `room.anew`.
"""

from __future__ import annotations

from typing import Final

from connserver.limits import ROOM_HISTORY
from partition.features.rooms.room import Room
from partition.messages.operations import Join

REWIND_S: Final = 86_400.0
"""How long after a step back in time a rejoin can come from before it."""


class Rewinds:
    """Records where each room stood at the last step back in time."""

    def __init__(self) -> None:
        self.at = 0.0
        """The time of that step, or 0; set by `sessions.eras`."""

    def mark(self, room: Room, now: float) -> bool:
        """Call this before an event or a join. Returns whether the room's record has changed."""
        if room.rewound_at == self.at or not self._is_recent(now):
            return False
        room.rewound_at = self.at
        room.rewound_seq = room.history.last
        room.rewound_users = None
        return True

    def seq_for(self, room: Room, join: Join, now: float) -> int | None:
        """Note a new viewer of a marked room, and return the `seq` to which its client must go back."""
        if not self._is_recent(now):
            room.rewound_users = None
            return None
        if room.rewound_users is None:
            room.rewound_users = set()
        # Such a user returns after an ordinary expiry, and would get events twice.
        has_followed = join.user in room.rewound_users and len(room.viewers_of_user(join.user)) == 1
        room.rewound_users.add(join.user)
        is_rejoin = join.history == ROOM_HISTORY  # every library asks for all of it
        if is_rejoin and not has_followed and room.history.last > room.rewound_seq:
            return room.rewound_seq
        return None

    def _is_recent(self, now: float) -> bool:
        return bool(self.at) and now < self.at + REWIND_S
