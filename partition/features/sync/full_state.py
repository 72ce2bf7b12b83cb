"""A room's full state at one moment. It is read once, and the part that all viewers see is packed once."""

from __future__ import annotations

import msgpack

from connserver.protocol.model import Message, pack
from connserver.protocol.packing import map_header
from partition.features.rooms.room import Room, Viewer
from partition.features.sync.audiences import own_name
from partition.features.sync.fast_fields import FastFields
from partition.features.sync.visibility import Visibility
from partition.objects.teams import Teams

_SET = bytes(msgpack.packb("set"))
_ALL = bytes(msgpack.packb("all")) + bytes(msgpack.packb(True))


class FullState:
    """The state of a room. `changed` holds the current values of its `fast` fields if they are
    unpublished.
    """

    fast: FastFields | None = None
    changed: Message | None = None

    def __init__(self, visibility: Visibility, teams: Teams, stored: Message) -> None:
        """`stored` holds the room's stored shared fields."""
        self._visibility = visibility
        self._teams = teams
        common = {name: value for name, value in stored.items() if visibility.is_common(name)}
        self._limited = {name: value for name, value in stored.items() if name not in common}
        self._common_count = len(common)
        self._common = _items(common)

    def message(self, head: Message, room: Room, viewer: Viewer, key: str) -> bytes:
        """Pack `head` and the state that a viewer may see. `key` is the key of its user."""
        names = self._teams.names_of(own_name(viewer, key))
        seen = self._visibility.visible_state(self._limited, viewer, names)
        if self.fast is not None:
            seen = {**seen, **self.fast.initial_state(room, self._teams, viewer, self.changed)}
        count = map_header(self._common_count + len(seen))
        chunks = [map_header(len(head) + 2), _items(head), _SET, count, self._common, _items(seen), _ALL]
        return b"".join(chunks)


FullStates = dict[int, FullState]
"""Full states by room id."""


def _items(fields: Message) -> bytes:
    """The packed fields without the header of their map."""
    return pack(fields)[len(map_header(len(fields))) :]
