"""A packed copy of a room's state, which is decoded and filtered only if a client needs it."""

from __future__ import annotations

from typing import Any

import msgspec

from connserver.cluster.messages import Image
from connserver.protocol.model import Message
from connserver.protocol.records import Row
from partition.features.rooms.room import Viewer
from partition.features.sync.audiences import teams_in
from partition.features.sync.grid import is_inside
from partition.features.sync.visibility import Visibility
from partition.objects.schema.kinds import Kind
from partition.objects.shared_change import shared_state


class Snapshot(Row):
    """The room's stored object, and its packed fast fields with the schema of their class."""

    image: Image
    fast: bytes
    schema: int

    def seen_by(self, kind: Kind, viewer: Viewer, own: str) -> Message | None:
        """Return what a viewer with this own name may see, or None if an update has changed the fields."""
        fast: dict[str, Any] = msgspec.msgpack.decode(self.fast)
        if fast.keys() != {field.name for field in kind.fast}:
            return None
        if fast and self.schema != kind.schema:
            return None
        stored = shared_state(kind, self.image)
        if kind.shared and not stored:
            return None
        for field in kind.fast:
            if viewer.view is None or field.shared is None or field.shared.at is None:
                continue
            x, y = field.shared.at
            try:
                fast[field.name] = {
                    name: entry
                    for name, entry in fast[field.name].items()
                    if is_inside((entry[x], entry[y]), viewer.view)
                }
            except AttributeError, KeyError, TypeError:  # a fast field can change without a migration
                return None
        names = teams_in(kind, stored).names_of(own)
        return Visibility((*kind.shared, *kind.fast)).visible_state(stored | fast, viewer, names)
