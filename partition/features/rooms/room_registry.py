"""The rooms that this group owns, and their persistence.

Invariant: a room's events get consecutive numbers (`seq`) in the log entry that holds them, and every viewer
receives them in that order.

A room, its viewers and its recent events are system objects. Volatile values are not, so a failover loses
them. Changed views are stored later, by `write_views`.

A game may keep an empty room for each of its players. Such *dormant* rooms (see `is_dormant`) are set aside
until they are asked for. A new primary reads only the rooms with viewers at once, and the others
on demand or in a scan.
"""

from __future__ import annotations

from collections import defaultdict
from heapq import heappop, heappush
from math import inf

from msgspec.structs import replace

from connserver.cluster.admin_api.players import RoomRow
from connserver.limits import ROOM_HISTORY
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.model import Message, pack
from connserver.protocol.private_rooms import initial_privacy
from connserver.protocol.watch_rooms import room_id, watched_id
from partition.features.rooms.rewinds import Rewinds
from partition.features.rooms.room import NOT_CONNECTED, Room, Viewer
from partition.features.rooms.stored_form import (
    COMMON_FIELDS,
    StoredRoom,
    StoredViewer,
    is_dormant,
    stored_room,
    stored_viewer,
)
from partition.features.sync.addressed_events import hidden_gap, is_addressed
from partition.features.sync.grid import View
from partition.features.sync.volatile_values import VolatileValues
from partition.kernel.event_log import EventLog
from partition.kernel.handlers.effects import Follow
from partition.kernel.scans import Scans
from partition.kernel.signals import Signal
from partition.kernel.stops import Stops
from partition.kernel.system_objects import SystemObjects
from partition.objects.erased_user import ErasedUser

HISTORY = "cs.room.event"
LONG_AGO = 1.0
"""When a room whose members are damaged counts as having become empty."""
ARRIVAL_S = 30.0
"""How long a room remembers where the events of a user begin whose join is in flight."""
ERASED_PAGE = 1_024
"""The number of events that an erasure scans at once: a few milliseconds of work."""


class RoomRegistry:
    """All rooms of a group. A returned `Room` stays valid until the room is deleted."""

    def __init__(self, objects: SystemObjects, scans: Scans, stops: Stops) -> None:
        self.woken: Signal[[Room]] = Signal()
        """A room has been read from its record, or is no longer set aside."""
        self.opening: Signal[[Room]] = Signal()
        """A new room with an object is about to be stored."""
        self.viewers_changed: Signal[[Room]] = Signal()
        """A session has joined, resumed or left."""
        self.events_erased: Signal[[ErasedUser]] = Signal()
        """The histories of this group's rooms no longer mention a user."""
        self._objects = objects
        self._scans = scans
        self._stops = stops
        self._rooms: dict[str, Room] = {}
        """By name, the rooms that are not set aside."""
        self._dormant: dict[str, Room | int] = {}
        """The rooms that are set aside; only the id of one that nothing has asked for since `load`."""
        self._may_sleep: set[str] = set()
        """The empty rooms that have been used since `set_aside_dormant`."""
        self._unread: set[int] = set()
        """The partitions whose rooms are not known yet."""
        self._stored_empty: defaultdict[str, list[tuple[float, str]]] = defaultdict(list)
        """Like `_empty`, as heaps, for the rooms that were empty when read. Entries can be outdated."""
        self._empty: defaultdict[str, dict[str, float]] = defaultdict(dict)
        """Kind → its empty rooms and when they became empty, oldest first. Plain rooms have the empty
        kind.
        """
        self._by_object: dict[int, str] = {}
        """The names of the rooms with an object, by its id."""
        self.watching: dict[int, dict[str, Room]] = {}
        """The watch rooms by their objects and names. An object has one for each way to name it."""
        self._occupied: defaultdict[str, set[int]] = defaultdict(set)
        """Kind → the objects of its rooms with members."""
        self._changed_views: dict[tuple[int, int], Room] = {}
        """(room, session) of views that have changed and are not stored yet."""
        self.rewinds = Rewinds()
        self.base_seqs: dict[str, int] = {}
        """By name, the `seq` after which a recreated room continues; kept by `endings`."""
        self.changed_values: dict[str, Room] = {}
        """Rooms with volatile values to publish."""
        self.moved_views: dict[str, Room] = {}
        """Rooms in which views have changed since fast fields were sent."""

    def __len__(self) -> int:
        return self._objects.count(StoredRoom)

    def names(self) -> list[str]:
        """The names of the rooms, in any order."""
        for partition in sorted(self._unread):
            self._read_partition(partition)
        return [*self._dormant, *(name for name in self._rooms if name not in self._dormant)]

    def describe(self, name: str) -> RoomRow:
        """Describe a room for an operator."""
        room = self.get(name)
        assert room is not None
        oid = room.object or room.watched
        return RoomRow(
            room=name,
            members=len(room.users),
            spectators=len({viewer.user for viewer in room.spectators.values()}),
            seq=room.history.last,
            kept=len(room.history),
            object=format_oid(oid) if oid else "",
        )

    def load(self) -> None:
        """Load the viewers and their rooms from the group's objects."""
        by_oid: dict[int, Room] = {}
        for oid, stored in self._objects.all(StoredViewer):
            if stored.room not in by_oid:
                record = self._objects.get(stored.room, StoredRoom)
                if record is None or is_dormant(record):
                    continue  # the room is damaged, and starts over
                by_oid[stored.room] = self._rooms[record.name] = self._restore(stored.room, record)
            viewer = stored.viewer(oid)
            room = by_oid[stored.room]
            room.add(viewer)
            if room.kind:
                self._by_object[room.object] = room.name
                self._occupied[room.kind].add(room.object)
            elif room.watched:
                self.watching.setdefault(room.watched, {})[room.name] = room
        partitions = self._objects.partitions(StoredRoom)
        self._unread = set(partitions)
        self._scans.start("rooms", map(self._read_partition, partitions))

    def _read_partition(self, partition: int) -> int:
        """Add the unknown rooms of a partition, and return how many it has.

        A callback's time limit may interrupt this at any point, and the next call then completes it.
        """
        records = self._objects.in_partition(StoredRoom, partition) if partition in self._unread else ()
        for oid, record in records:
            if record.name in self._rooms or isinstance(self._dormant.get(record.name), Room):
                continue
            if record.kind:
                self._by_object[record.object] = record.name
            heappush(self._stored_empty[record.kind], (record.empty_since or LONG_AGO, record.name))
            self._dormant[record.name] = oid
            if not is_dormant(record):
                self._wake(record.name)
        self._unread.discard(partition)
        return len(records)

    def _restore(self, oid: int, record: StoredRoom) -> Room:
        fields = {name: getattr(record, name) for name in COMMON_FIELDS}
        history = self._history(oid, record.block, record.base_seq, is_new=False)
        return Room(oid, history=history, loaded=not record.watched, **fields)

    def _wake(self, name: str) -> Room:
        room = self._dormant[name]
        if isinstance(room, int):
            record = self._objects.get(room, StoredRoom)
            assert record is not None
            room = self._restore(room, record)
            room.empty_since = room.empty_since or LONG_AGO
        self.woken.emit(room)
        self._may_sleep.add(name)
        self._rooms[name] = room
        del self._dormant[name]
        return room

    def set_aside_dormant(self) -> None:
        """Take the rooms that have become dormant out of `all` and `with_objects`."""
        while self._may_sleep:
            room = self._rooms.get(self._may_sleep.pop())
            if room is not None and is_dormant(room) and not room.inputs:
                room.fast = room.updates = None  # they refer to classes that a reload may replace
                self._dormant[room.name] = self._rooms.pop(room.name)

    # --- lookup ---

    def get(self, name: str) -> Room | None:
        """The room with this name."""
        room = self._rooms.get(name)
        if room is None and self._unread:
            self._read_partition(partition_of(room_id(name)))
            room = self._rooms.get(name)
        return self._wake(name) if room is None and name in self._dormant else room

    def privacy(self, name: str) -> int:
        """The `Privacy` of a room, which may be about to open."""
        room = self.get(name)
        return initial_privacy(name) if room is None else room.privacy

    def all(self) -> list[Room]:
        """All rooms except dormant ones, in any order."""
        return list(self._rooms.values())

    def of_object(self, oid: int) -> Room | None:
        """The room whose object has this id."""
        name = self._by_object.get(oid)
        if name is None and self._unread and self._read_partition(partition_of(oid)):
            name = self._by_object.get(oid)
        return None if name is None else self._rooms.get(name) or self.get(name)

    def with_transactions(self, oid: int) -> Room | None:
        """Like `of_object`, but only if the room has transactions. It reads no dormant room."""
        room = self._rooms.get(self._by_object.get(oid, ""))
        return room if room is not None and room.transactions else None

    def occupied(self, kind: str) -> set[int]:
        """The objects of the rooms of this kind that have members."""
        return self._occupied[kind]

    def with_objects(self) -> list[Room]:
        """All rooms with an object, except dormant ones."""
        return [room for room in self._rooms.values() if room.kind]

    def at_gateway(self, gateway: int) -> dict[int, list[Room]]:
        """The sessions, of any group, that are connected to this gateway, with their rooms here."""
        by_session: dict[int, list[Room]] = {}
        for room in self._rooms.values():
            for session in room.at_gateway(gateway):
                by_session.setdefault(session, []).append(room)
        return by_session

    def unused(self, kind: str, kept_s: float) -> Room | None:
        """A room of this kind that has had no members for `kept_s`, not counting stops."""
        name, since = self._longest_empty(kind)
        return self.get(name) if self._objects.turn.now - since >= kept_s else None

    def empty_since(self, kind: str) -> float:
        """Return when the longest-empty room of this kind became empty, plus later stops, or infinity."""
        return self._longest_empty(kind)[1]

    def _longest_empty(self, kind: str) -> tuple[str, float]:
        """Return the longest-empty room and when it became empty, plus later stops, or else ("", inf)."""
        stored = self._stored_empty[kind]
        while stored and not self._is_still_empty(*stored[0]):
            heappop(stored)
        first_since, first = stored[0] if stored else (inf, "")
        name, since = next(iter(self._empty[kind].items()), ("", inf))
        if first_since <= since:
            name = first
            since = first_since
        return name, since + self._stops.seconds_since(since)

    def _is_still_empty(self, since: float, name: str) -> bool:
        """Whether an entry of `_stored_empty` is still valid."""
        room = self._rooms.get(name) or self._dormant.get(name)
        if isinstance(room, Room):
            return room.empty_since == since
        return room is not None

    @property
    def has_changed_views(self) -> bool:
        """Whether `write_views` has something to do."""
        return bool(self._changed_views)

    # --- rooms ---

    def open(self, name: str, *, kind: str = "", object_: int = 0, search: int = 0, secret: str = "") -> Room:
        """Create a room, which has no members yet."""
        oid = room_id(name)
        first = self._objects.allocate(partition_of(oid), ROOM_HISTORY, ROOM_HISTORY)
        history = self._history(oid, first, self.base_seqs.get(name, 0), is_new=True)
        room = Room(oid, name, history, kind=kind, object=object_, search=search, secret=secret)
        room.watched = watched_id(name)
        room.privacy = int(initial_privacy(name))
        self._rooms[name] = room
        if kind:
            self._by_object[object_] = name
            self.opening.emit(room)
        self._mark_empty(room)
        return room

    def write(self, room: Room) -> None:
        """Store a changed room."""
        self._objects.put(room.oid, stored_room(room))
        if room.empty_since and not room.transactions:
            self._empty[room.kind].setdefault(room.name, room.empty_since)
            self._may_sleep.add(room.name)

    def await_transactions(self, room: Room) -> None:
        """Store a room that ends with its transactions, and keep it out of the search for idle rooms."""
        self._empty[room.kind].pop(room.name, None)
        # An entry deeper in the heap brings the room back here when it expires.
        if (stored := self._stored_empty[room.kind]) and stored[0][1] == room.name:
            heappop(stored)
        self.write(room)

    def touch(self, room: Room) -> None:
        """Restart an empty room's idle timeout, because an event was sent to it.

        This is not stored. At worst, the empty room is deleted early after a failover.
        """
        if room.empty_since:
            self._empty[room.kind].pop(room.name, None)
            room.empty_since = self._empty[room.kind][room.name] = self._objects.turn.now

    def _mark_empty(self, room: Room) -> None:
        room.empty_since = self._empty[room.kind][room.name] = self._objects.turn.now
        self._occupied[room.kind].discard(room.object)
        self.write(room)

    def delete(self, room: Room) -> None:
        """Delete a room without members, and its history."""
        assert not room.viewers
        self._empty[room.kind].pop(room.name, None)
        self._by_object.pop(room.object, None)
        self.changed_values.pop(room.name, None)
        self.moved_views.pop(room.name, None)
        del self._rooms[room.name]
        self._dormant.pop(room.name, None)  # a callback's time limit may have interrupted `_wake`
        room.history.delete()
        self._objects.delete(room.oid, StoredRoom.KIND)

    def _history(self, room: int, first: int, base: int, *, is_new: bool) -> EventLog:
        extra = {"room": room}
        return EventLog(
            self._objects, HISTORY, first, ROOM_HISTORY, number="seq", extra=extra, is_new=is_new, base=base
        )

    def erase_events(self, user: ErasedUser, first: int) -> int | None:
        """Replace the stored events that a user sent, or that name the user, with empty ones.

        Looks at one page of events from the id `first` on, and returns the id of the next page, if any.
        """
        images = self._objects.page(HISTORY, first, ERASED_PAGE)
        for image in images:
            stored = self._objects.read(image.oid, HISTORY)
            record = self._objects.get(stored["room"], StoredRoom) if stored is not None else None
            if stored is None or record is None or (room := self.get(record.name)) is None:
                continue
            body = stored["body"]
            # Without the map's one-byte header, this is the field as it appears within a packed event.
            sender = pack({"from": room.shown(user.name)})[1:]
            if sender in body or (user.is_distinctive and user.is_named_in(body)):
                empty: Message = {"msg": "room.message", "room": room.name, "seq": stored["seq"], "from": ""}
                erased = pack({**empty, "erased": True})
                gap = hidden_gap(room.name, stored["seq"])
                room.history.overwrite(stored["seq"], gap if is_addressed(body) else erased)
        if len(images) == ERASED_PAGE:
            return images[-1].oid + 1
        self.events_erased.emit(user)
        return None

    def erase_admissions(self, user: int, first: int) -> int | None:
        """Withdraw a user's rights to enter private and locked rooms, because their name can be given away.

        Looks at one page of rooms from the id `first` on, and returns the id of the next page, if any.
        """
        images = self._objects.page(StoredRoom.KIND, first, ERASED_PAGE)
        for image in images:
            record = self._objects.get(image.oid, StoredRoom)
            if record and user in (*record.guests, *record.former) and (room := self.get(record.name)):
                room.guests = [other for other in room.guests if other != user]
                room.former = [other for other in room.former if other != user]
                self.write(room)
        return images[-1].oid + 1 if len(images) == ERASED_PAGE else None

    # --- viewers ---

    def await_arrivals(self, room: Room, users: list[int]) -> None:
        """Let the events of these users begin now, although a plugin's joins for them are still in flight."""
        now = self._objects.turn.now
        room.arriving = {user: (seq, until) for user, (seq, until) in room.arriving.items() if until > now}
        for user in users:
            room.arriving.setdefault(user, (room.history.last, now + ARRIVAL_S))
        self.write(room)

    def add(self, room: Room, viewer: Viewer) -> Viewer:
        """Add or replace a viewer. `viewer.oid` is 0 for a new one."""
        if not viewer.oid:
            viewer = replace(viewer, oid=self._objects.allocate(partition_of(room.oid)))
        room.add(viewer)
        self._write_viewer(room, viewer)
        if room.kind:
            self._occupied[room.kind].add(room.object)
        elif room.watched:
            self.watching.setdefault(room.watched, {})[room.name] = room
        if viewer.view is not None and room.has_placed_values:
            self.volatile(room).set_view(viewer.session, viewer.view, fresh=True)
        if room.empty_since:
            room.empty_since = 0.0
            self._empty[room.kind].pop(room.name, None)
            self.write(room)
        self.viewers_changed.emit(room)
        return viewer

    def remove(self, room: Room, viewer: Viewer) -> None:
        """Remove a session from a room."""
        room.remove(viewer)
        self._objects.delete(viewer.oid, StoredViewer.KIND)
        self._changed_views.pop((room.oid, viewer.session), None)
        if room.volatile is not None or room.loaded:  # it may have had values before a failover
            self.modify_volatile(room).leave(viewer.session)
        if not room.viewers:
            self._mark_empty(room)
            self._end_watch(room)
        self.viewers_changed.emit(room)

    def _end_watch(self, room: Room) -> None:
        if room.watched:
            del self.watching[room.watched][room.name]
            if not self.watching[room.watched]:
                del self.watching[room.watched]

    def disconnect(self, room: Room, session: int, *, lost: bool = False) -> None:
        """Stop sending to a session until it resumes."""
        viewer = replace(room.viewers[session], binding=NOT_CONNECTED, lost=lost)
        room.add(viewer)
        self._write_viewer(room, viewer)

    def set_view(self, room: Room, viewer: Viewer, view: View | None) -> None:
        """Change a session's view (area of interest). With None, it receives everything."""
        self._changed_views[room.oid, viewer.session] = self.moved_views[room.name] = room
        self.move_view(room, viewer, view)

    def move_view(self, room: Room, viewer: Viewer, view: View | None) -> None:
        """Change a view without storing it, in a room whose fast fields are to be published anyway."""
        room.set_view(viewer, view)
        if room.has_placed_values:
            self.modify_volatile(room).set_view(viewer.session, view)

    def set_follow(self, room: Room, viewer: Viewer, follow: Follow | None) -> None:
        """Change the entry that a session's view follows. This is stored at once: games set it only once."""
        viewer.follow = follow
        room.add(viewer)
        self._write_viewer(room, viewer)

    def place_values(self, room: Room) -> None:
        """Start applying views to a room's volatile values, because one now has a position."""
        room.has_placed_values = True
        for viewer in room.viewers.values():
            self.volatile(room).set_view(viewer.session, viewer.view, fresh=True)

    def write_views(self, limit: int) -> int:
        """Store up to `limit` changed views, and return the unused part of `limit`."""
        while self._changed_views and limit > 0:
            limit -= 1
            (_, session), room = next(iter(self._changed_views.items()))
            del self._changed_views[room.oid, session]
            self._write_viewer(room, room.viewers[session])
        return limit

    def volatile(self, room: Room) -> VolatileValues:
        """The volatile values of a room."""
        if room.volatile is None:
            room.volatile = VolatileValues(room.name, restarted=room.loaded)
        return room.volatile

    def modify_volatile(self, room: Room) -> VolatileValues:
        """Return a room's volatile values for modification, and schedule their publication."""
        self.changed_values[room.name] = room
        return self.volatile(room)

    def _write_viewer(self, room: Room, viewer: Viewer) -> None:
        self._objects.put(viewer.oid, stored_viewer(room, viewer))

    def check_invariants(self) -> None:
        """Assert that each room is consistent, and that the indexes agree with the rooms."""
        for room in self._rooms.values():
            room.check_invariants()
        empty = {name for name, room in self._rooms.items() if not room.viewers} | self._dormant.keys()
        waiting = {name for name, room in self._rooms.items() if room.transactions}
        listed = {name for rooms in self._empty.values() for name in rooms}
        for stored in self._stored_empty.values():
            listed.update(name for since, name in stored if self._is_still_empty(since, name))
        assert empty - waiting <= listed <= empty
        occupied = {(room.kind, room.object) for room in self._rooms.values() if room.kind and room.viewers}
        assert {(kind, oid) for kind, objects in self._occupied.items() for oid in objects} == occupied
        watches = {
            (room.watched, name) for name, room in self._rooms.items() if room.watched and room.viewers
        }
        assert {(oid, name) for oid, names in self.watching.items() for name in names} == watches
        for (_, session), room in self._changed_views.items():
            assert session in room.viewers
