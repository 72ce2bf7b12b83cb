"""Matchmaking: finds or creates a room with a free seat, for kinds that limit their members.

All joins with the same values for the kind's `by` go to one *search*, which lists the open rooms with free
seats and forwards each join to the first of them. A room reports its free seats after each join and each
leave. A room that refuses a user sends the join back, so the search's counts need only be approximate.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from itertools import islice
from random import Random

import msgspec
from msgspec import Struct, field

from connserver.protocol.ids import ObjectId, named_id, partition_of
from partition.features.dispatcher import Dispatcher
from partition.features.rooms.stored_form import LegacySearch, StoredOpening
from partition.kernel.call_routing import CallRouter
from partition.kernel.system_objects import SystemObjects
from partition.messages.operations import Find, Join, Report
from partition.messages.room_operations import Detour

MAX_REFUSALS = 8
"""After this many consecutive refusals, the user gets a new room, which later users are offered first."""

MAX_SCANNED_ROOMS = 256
"""The maximum number of rooms to examine for one with enough seats for a party."""

GENERATED_PREFIX = "cs."
"""Follows the kind and its colon in the names that matchmaking generates, which clients cannot create."""

_LETTERS = "abcdefghijkmnpqrstuvwxyz23456789"
"""For the names of rooms. It omits the look-alikes l, 1, o and 0."""
_NAME_LETTERS = 10


class _Search(Struct):
    """The open rooms of one search. `free` lists the rooms with more free seats than unanswered joins."""

    openings: dict[str, tuple[int, StoredOpening]] = field(default_factory=dict)
    """Room name → (id, stored opening). The id is 0 until a legacy search is converted."""
    free: OrderedDict[str, None] = field(default_factory=OrderedDict)


class RoomSearch:
    """The searches of a group."""

    def __init__(self, objects: SystemObjects, dispatcher: Dispatcher, router: CallRouter) -> None:
        self._objects = objects
        self._dispatcher = dispatcher
        self._router = router
        self._searches: dict[int, _Search] = {}
        self._unread: set[int] = set()
        """The partitions whose openings are read when one of their searches is first used."""
        self._legacy: dict[int, str] = {}
        """Searches that are stored as one object. Each is converted when it first changes."""
        router.handle(Find, self._on_find)
        router.handle(Report, self._on_report)

    def load(self) -> None:
        """Load the searches from the group's objects."""
        self._searches.clear()
        self._unread = set(self._objects.partitions(StoredOpening))
        for search, legacy in self._objects.all(LegacySearch):
            self._legacy[search] = legacy.kind
            for room, (free, sent) in legacy.rooms.items():
                self._list(0, StoredOpening(search=search, kind=legacy.kind, room=room, free=free, sent=sent))

    def _on_find(self, find: Find) -> None:
        """Send a join to a room."""
        kind = self._dispatcher.plugins.rooms.get(find.kind)
        max_members = kind.declared.max_members if kind is not None else None
        if max_members is None:
            # the plugin has changed since the join was sent
            self._enter(msgspec.structs.replace(find.join, room=find.kind, search=0))
            return
        search = self._modify(find.search)
        refused = find.join.refused
        open_rooms = self._with_seats(search, 1 + len(find.join.party))
        is_exhausted = len(refused) >= MAX_REFUSALS
        # Look past the rooms that have refused. An exhausted join tries only the first room, which another
        # one may have opened meanwhile. Without a candidate, a new room opens.
        open_rooms = islice(open_rooms, 1 if is_exhausted else len(refused) + 1)
        name = next((room for room in open_rooms if room not in refused), "")
        create = not name
        if create:
            name = f"{find.kind}:{GENERATED_PREFIX}{_random_name(self._dispatcher.random)}"
            opening = StoredOpening(find.search, find.kind, name, max_members, goes_first=is_exhausted)
        else:
            opening = search.openings[name][1]
        if opening.goes_first and create:
            for room in filter(search.free.__contains__, refused):  # the rooms behind them get their turn
                search.free.move_to_end(room)
        self._write(msgspec.structs.replace(opening, sent=opening.sent + 1))
        self._enter(msgspec.structs.replace(find.join, room=name, create=create))

    @staticmethod
    def _with_seats(search: _Search, count: int) -> Iterable[str]:
        """Return the rooms that are believed to have at least `count` free seats."""
        if count == 1:
            return search.free
        openings = ((room, search.openings[room][1]) for room in islice(search.free, MAX_SCANNED_ROOMS))
        return (room for room, opening in openings if opening.free - opening.sent >= count)

    def _enter(self, join: Join) -> None:
        self._router.send(named_id("room", join.room), join)

    def _on_report(self, report: Report) -> None:
        """Update a room's number of free seats."""
        search = self._modify(report.search)
        _, opening = search.openings.get(
            report.room, (0, StoredOpening(report.search, report.kind, report.room, 0))
        )
        sent = max(0, opening.sent - report.answered)
        if report.free > 0 or sent:
            self._write(msgspec.structs.replace(opening, free=report.free, sent=sent))
        elif report.room in search.openings:
            oid, _ = search.openings.pop(report.room)
            search.free.pop(report.room, None)
            self._objects.delete(oid, StoredOpening.KIND)
        if not search.openings:
            del self._searches[report.search]

    def _modify(self, search: int) -> _Search:
        """Return a search for modification, converting it from the legacy format if necessary."""
        if (partition := partition_of(search)) in self._unread:
            self._unread.remove(partition)
            for oid, opening in self._objects.in_partition(StoredOpening, partition):
                self._list(oid, opening)
        state = self._searches.setdefault(search, _Search())
        if self._legacy.pop(search, ""):
            self._objects.delete(search, LegacySearch.KIND)
            for _, opening in list(state.openings.values()):
                self._write(opening)
        return state

    def _write(self, opening: StoredOpening) -> None:
        known = self._searches[opening.search].openings.get(opening.room)
        oid = known[0] if known is not None else 0
        if not oid:
            oid = self._objects.allocate(partition_of(opening.search))
        self._objects.put(oid, opening)
        self._list(oid, opening)

    def _list(self, oid: int, opening: StoredOpening) -> None:
        """Index an opening in memory, without storing it."""
        search = self._searches.setdefault(opening.search, _Search())
        search.openings[opening.room] = oid, opening
        if opening.free <= opening.sent:
            search.free.pop(opening.room, None)
        elif opening.room not in search.free:
            search.free[opening.room] = None
            search.free.move_to_end(opening.room, last=not opening.goes_first)

    def check_invariants(self) -> None:
        """Assert that each open room is stored, and listed as free exactly if it has unclaimed seats."""
        stored = {(record.search, record.room): record for _, record in self._objects.all(StoredOpening)}
        for number, search in self._searches.items():
            assert search.openings or number in self._legacy
            for room, (oid, opening) in search.openings.items():
                assert not oid or stored.pop((number, room)) == opening
                assert (room in search.free) == (opening.free > opening.sent)
        assert self._unread.issuperset(partition_of(search) for search, _ in stored)


def search_id(kind: str, values: list[object]) -> ObjectId:
    """Return the id of the search for a kind and its `by` values. Equal values give the same id."""
    values = [int(value) if isinstance(value, float) and value.is_integer() else value for value in values]
    return named_id("room.search", f"{kind}:{values!r}")


def has_generated_name(room: str) -> bool:
    """Whether matchmaking or `Invitations` has named a room."""
    return room.partition(":")[2].startswith(GENERATED_PREFIX)


def continue_search(router: CallRouter, join: Join, via: tuple[int, ...] = ()) -> None:
    """Send a join to the next room that the user is already in or, if none is left, to its search.

    `join.room` is the kind, or the room that last refused the join. `via` are the IDs of a `Detour`.
    """
    kind, _, suffix = join.room.partition(":")
    if suffix:
        join = msgspec.structs.replace(join, refused=[*join.refused, join.room])
    if join.present:
        room, *present = join.present
        target: int = named_id("room", room)
        operation: Join | Find = msgspec.structs.replace(join, room=room, present=present, create=False)
    else:
        target = join.search
        operation = Find(join.search, kind, join)
    if via:
        router.send(via[0], Detour((*via, target), operation))
    else:
        router.send(target, operation)


def _random_name(random: Random) -> str:
    return "".join(random.choices(_LETTERS, k=_NAME_LETTERS))
