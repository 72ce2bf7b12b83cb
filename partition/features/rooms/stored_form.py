"""The stored forms of rooms, their viewers, and the open rooms that searches list."""

from __future__ import annotations

from typing import ClassVar

from connserver.protocol.records import field
from partition.features.rooms.room import Lock, Room, Viewer
from partition.features.sync.grid import View
from partition.kernel.handlers.effects import Follow
from partition.kernel.system_objects import Fields, StoredRecord


class StoredRoom(StoredRecord):
    """A room; the fields are those of `Room`. `block` and `base_seq`: its history's `first` and `base`."""

    KIND: ClassVar[str] = "cs.room"

    name: str
    block: int
    empty_since: float
    kind: str = ""
    object: int = 0
    search: int = 0
    start_at: float = 0.0
    started: bool = False
    closing: bool = False
    left: list[tuple[int, str, bool]] = field(default_factory=list)
    secret: str = ""
    former: list[int] = field(default_factory=list)
    expected: list[tuple[int, float]] = field(default_factory=list)
    transactions: int = 0
    has_ended: bool = False
    has_overdue_work: bool = False
    outage: tuple[float, float] | None = None
    privacy: int = 0
    guests: list[int] = field(default_factory=list)
    watched: int = 0
    is_listed: bool = True
    base_seq: int = 0
    rewound_at: float = 0.0
    rewound_seq: int = 0
    arriving: dict[int, tuple[int, float]] = field(default_factory=dict)
    lock: Lock = ""
    deserted_at: float = 0.0


def is_dormant(room: Room | StoredRoom) -> bool:
    """Whether a room is empty, and nothing but its expiry happens in it unless it is addressed."""
    return bool(room.empty_since) and not (room.left or room.closing or room.expected or room.transactions)


COMMON_FIELDS = tuple(name for name in StoredRoom.__struct_fields__ if name not in ("block", "base_seq"))
"""The fields that `Room` and `StoredRoom` share."""


def stored_room(room: Room) -> StoredRoom:
    """The stored form of a room."""
    common = {name: getattr(room, name) for name in COMMON_FIELDS}
    return StoredRoom(block=room.history.first, base_seq=room.history.base, **common)


class StoredViewer(StoredRecord):
    """A session in a room; the fields are those of `Viewer`."""

    KIND: ClassVar[str] = "cs.member"

    room: int
    session: int
    user: int
    name: str
    gateway: int
    connection: int
    view: View | None = None
    hears: str = ""
    since: int | None = None
    roles: list[str] = field(default_factory=list)
    lost: bool = False
    number: int = 0
    profile: Fields = field(default_factory=dict)
    watches: bool = False
    follow: Follow | None = None
    history: int = 0

    def viewer(self, oid: int) -> Viewer:
        """Rebuild the viewer."""
        return Viewer(
            oid=oid,
            session=self.session,
            user=self.user,
            name=self.name,
            binding=(self.gateway, self.connection),
            number=self.number,
            view=self.view,
            hears=self.hears,
            since=self.since,
            roles=frozenset(self.roles),
            lost=self.lost,
            profile=self.profile,
            watches=self.watches,
            follow=self.follow,
            history=self.history,
        )


def stored_viewer(room: Room, viewer: Viewer) -> StoredViewer:
    """The stored form of a session in a room."""
    gateway, connection = viewer.binding
    return StoredViewer(
        room=room.oid,
        session=viewer.session,
        user=viewer.user,
        name=viewer.name,
        gateway=gateway,
        connection=connection,
        view=viewer.view,
        hears=viewer.hears,
        since=viewer.since,
        roles=sorted(viewer.roles),
        lost=viewer.lost,
        number=viewer.number,
        profile=viewer.profile,
        watches=viewer.watches,
        follow=viewer.follow,
        history=viewer.history,
    )


class StoredOpening(StoredRecord):
    """An open room in a search. `sent` counts the joins that the room has not answered yet."""

    KIND: ClassVar[str] = "cs.room.open"

    search: int
    kind: str
    room: str
    free: int
    sent: int = 0
    goes_first: bool = False
    """It was opened because too many rooms had refused a user, and would never be found behind them."""


class LegacySearch(StoredRecord):
    """All open rooms of one search in one stored object, which is only read: room → [free, sent]."""

    KIND: ClassVar[str] = "cs.room.search"

    kind: str
    rooms: dict[str, tuple[int, int]]
