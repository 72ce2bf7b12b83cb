"""All that clients see of a room at one moment: read once, and packed once as far as they see the same."""

from __future__ import annotations

import msgpack

from connserver.protocol.model import Message, pack
from connserver.protocol.packing import map_header
from partition.group.rooms.room import Room, Viewer
from partition.group.sync.fast_fields import FastFields
from partition.group.sync.visibility import Audience

_SET = bytes(msgpack.packb("set"))
_ALL = bytes(msgpack.packb("all")) + bytes(msgpack.packb(True))


class FullState:
    """The state of a room. `fast`: its fast fields, `changed`: their present values if they are others."""

    fast: FastFields | None = None
    changed: Message | None = None

    def __init__(self, audience: Audience, stored: Message) -> None:
        """`stored`: the stored fields."""
        self._audience = audience
        common = {name: value for name, value in stored.items() if audience.is_common(name)}
        self._limited = {name: value for name, value in stored.items() if name not in common}
        self._common_count, self._common = len(common), _items(common)

    def message(self, head: Message, room: Room, viewer: Viewer, key: str) -> bytes:
        """The packed message for a viewer: these fields, then what it sees. `key`: of its user."""
        seen = self._audience.visible_state(self._limited, viewer, key)
        if self.fast is not None:
            seen = {**seen, **self.fast.initial_state(room, viewer, self.changed)}
        count = map_header(self._common_count + len(seen))
        chunks = [map_header(len(head) + 2), _items(head), _SET, count, self._common, _items(seen), _ALL]
        return b"".join(chunks)


FullStates = dict[int, FullState]
"""By the id of the room."""


def _items(fields: Message) -> bytes:
    """The packed fields without the header of their map."""
    return pack(fields)[len(map_header(len(fields))) :]
