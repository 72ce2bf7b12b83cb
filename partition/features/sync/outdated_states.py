"""Tracks the rooms and users whose clients still have the state that older plugins shared.

Their full states are sent over several ticks. Meanwhile a record says which kinds are affected, so that the
next primary, or the new group of a split, starts over instead of skipping the rest.
"""

from __future__ import annotations

import itertools
from collections.abc import Set
from typing import ClassVar, Final

from connserver.protocol.ids import object_id
from partition.features.core import Core
from partition.kernel.system_objects import StoredRecord
from partition.objects.schema.kinds import TIME

REFRESH_LOCAL: Final = 0x8_0005
"""The local ID of the record, in the group's first partition."""
REFRESHED_PER_TICK: Final = 256
"""How many rooms and users are sent their full state per tick."""


class StoredRefresh(StoredRecord):
    """The kinds of rooms that an unfinished refresh covers, whether it covers users, and when it began."""

    KIND: ClassVar[str] = TIME

    at: float
    room_kinds: list[str]
    has_users: bool


class OutdatedStates:
    """The objects of a group that wait for their full state to be sent."""

    def __init__(self, core: Core) -> None:
        self.objects: dict[int, None] = {}
        self._core = core
        self._oid = object_id(core.first_partition, REFRESH_LOCAL)
        self._stored: StoredRefresh | None = None

    def load(self) -> None:
        """Repeat a refresh that the previous primary has not finished."""
        self._stored = self._core.objects.get(self._oid, StoredRefresh)
        if self._stored is not None:
            self._mark(set(self._stored.room_kinds), has_users=self._stored.has_users)

    def add(self, room_kinds: Set[str], *, has_users: bool) -> None:
        """Mark the rooms of these kinds as outdated, and with `has_users` the connected users."""
        self._mark(room_kinds, has_users=has_users)
        if len(self.objects) <= REFRESHED_PER_TICK:
            return  # they are sent in the turn that switches the plugins
        if self._stored is not None:
            room_kinds = {*room_kinds, *self._stored.room_kinds}
            has_users = has_users or self._stored.has_users
        self._stored = StoredRefresh(self._core.turn.now, sorted(room_kinds), has_users)
        self._core.objects.put(self._oid, self._stored)

    def _mark(self, room_kinds: Set[str], *, has_users: bool) -> None:
        for room in self._core.rooms.with_objects():
            if room.kind in room_kinds:
                self.objects[room.object] = None
        if has_users:
            for session in self._core.sessions.all():
                if session.binding is not None:
                    self.objects[session.user] = None

    @property
    def has_work(self) -> bool:
        """Whether `next_batch` or `end_if_done` has something to do."""
        return bool(self.objects) or self._stored is not None

    def next_batch(self) -> list[int]:
        """Return the objects to refresh in this tick."""
        return list(itertools.islice(self.objects, REFRESHED_PER_TICK))

    def end_if_done(self) -> None:
        """Delete the record once no object is left."""
        if self._stored is not None and not self.objects:
            self._stored = None
            self._core.objects.delete(self._oid, TIME)
