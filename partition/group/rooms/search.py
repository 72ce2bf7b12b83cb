"""Finds a room with a free seat for a join of a kind that limits its members, or creates one.

All joins with the same values of the kind's `by` come to one *search*, which lists the open rooms with free
seats. It sends each join to the first of them. The room answers each one with its free seats, and reports
them when a member leaves. A room that does not let the user in sends the join back, so a search needs to know
the rooms only roughly.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from random import Random

import msgspec
from msgspec import Struct, field

from connserver.protocol.ids import ObjectId, named_id, partition_of
from partition.callbacks.dispatch import Dispatcher
from partition.group.messaging.call_routing import CallRouter
from partition.group.messaging.operations import Find, Join, Report
from partition.group.rooms.stored_form import LegacySearch, StoredOpening
from partition.group.system_objects import SystemObjects

MAX_REFUSALS = 8
"""Most rooms that may refuse a user one after the other; then it gets a new one."""

MAX_SCANNED_ROOMS = 256
"""Most rooms that are looked at for one with seats for several users who stay together."""

_LETTERS = "abcdefghijkmnpqrstuvwxyz23456789"
_NAME_LETTERS = 10


class _Search(Struct):
    """The open rooms of one search. `free`: those that have more free seats than unanswered joins."""

    openings: dict[str, tuple[int, StoredOpening]] = field(default_factory=dict)
    """Room → its stored form, with the id of that."""
    free: dict[str, None] = field(default_factory=dict)


class RoomSearch:
    """The searches of a group."""

    def __init__(self, objects: SystemObjects, dispatcher: Dispatcher, router: CallRouter) -> None:
        self._objects = objects
        self._dispatcher = dispatcher
        self._router = router
        self._searches: dict[int, _Search] = {}
        self._legacy: dict[int, str] = {}
        """Searches that an earlier version has stored in one object, which is kept until they change."""
        router.handle(Find, self._on_find)
        router.handle(Report, self._on_report)

    def load(self) -> None:
        """Load the searches from the group's objects."""
        self._searches.clear()
        for oid, opening in self._objects.all(StoredOpening):
            self._list(oid, opening)
        for search, legacy in self._objects.all(LegacySearch):
            self._legacy[search] = legacy.kind
            for room, (free, sent) in legacy.rooms.items():
                self._list(0, StoredOpening(search, legacy.kind, room, free, sent))

    def _on_find(self, find: Find) -> None:
        """Send a join to a room."""
        kind = self._dispatcher.plugins.rooms.get(find.kind)
        max_members = kind.declared.max_members if kind is not None else None
        if max_members is None:
            self._enter(msgspec.structs.replace(find.join, room=find.kind, search=0))  # changed meanwhile
            return
        search, refused = self._changing(find.search), find.join.refused
        open_rooms = self._with_seats(search, 1 + len(find.join.party))
        open_rooms = islice(open_rooms, len(refused) + 1 if len(refused) < MAX_REFUSALS else 0)
        name = next((room for room in open_rooms if room not in refused), "")
        create = not name
        if create:
            name = f"{find.kind}:{_random_name(self._dispatcher.random)}"
        free, sent = self._seats(search, name) if not create else (max_members, 0)
        self._write(StoredOpening(find.search, find.kind, name, free, sent + 1))
        self._enter(msgspec.structs.replace(find.join, room=name, create=create))

    @staticmethod
    def _with_seats(search: _Search, count: int) -> Iterable[str]:
        """The rooms that have so many free seats, as far as this is known."""
        if count == 1:
            return search.free
        openings = ((room, search.openings[room][1]) for room in islice(search.free, MAX_SCANNED_ROOMS))
        return (room for room, opening in openings if opening.free - opening.sent >= count)

    def _enter(self, join: Join) -> None:
        self._router.send(named_id("room", join.room), join)

    def _on_report(self, report: Report) -> None:
        """A room has so many free seats."""
        search = self._changing(report.search)
        sent = max(0, self._seats(search, report.room)[1] - report.answered)
        if report.free > 0 or sent:
            self._write(StoredOpening(report.search, report.kind, report.room, report.free, sent))
        elif report.room in search.openings:
            oid, _ = search.openings.pop(report.room)
            search.free.pop(report.room, None)
            self._objects.delete(oid, StoredOpening.KIND)
        if not search.openings:
            del self._searches[report.search]

    @staticmethod
    def _seats(search: _Search, room: str) -> tuple[int, int]:
        """The free seats of a room, and how many joins it has not answered yet."""
        opening = search.openings.get(room)
        return (opening[1].free, opening[1].sent) if opening is not None else (0, 0)

    def _changing(self, search: int) -> _Search:
        """A search, in the present stored form."""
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
        search = self._searches.setdefault(opening.search, _Search())
        search.openings[opening.room] = oid, opening
        if opening.free > opening.sent:
            search.free[opening.room] = None
        else:
            search.free.pop(opening.room, None)

    def check_invariants(self) -> None:
        """Each open room is stored, and those with more free seats than unanswered joins can be found."""
        stored = {(record.search, record.room): record for _, record in self._objects.all(StoredOpening)}
        for number, search in self._searches.items():
            assert search.openings or number in self._legacy
            for room, (oid, opening) in search.openings.items():
                assert not oid or stored.pop((number, room)) == opening
                assert (room in search.free) == (opening.free > opening.sent)
        assert not stored


def search_id(kind: str, values: list[object]) -> ObjectId:
    """The id of the search for rooms of a kind with these values of its `by`; equal values have the same."""
    values = [int(value) if isinstance(value, float) and value.is_integer() else value for value in values]
    return named_id("room.search", f"{kind}:{values!r}")


def continue_search(router: CallRouter, join: Join) -> None:
    """Send a join to the next of the rooms in which the user is already, then to its search.

    `join.room`: the kind, or the room that has refused it last.
    """
    kind, _, room = join.room.partition(":")
    if room:
        join = msgspec.structs.replace(join, refused=[*join.refused, join.room])
    if join.present:
        room, *present = join.present
        join = msgspec.structs.replace(join, room=room, present=present, create=False)
        router.send(named_id("room", room), join)
    else:
        router.send(join.search, Find(join.search, kind, join))


def _random_name(random: Random) -> str:
    return "".join(random.choices(_LETTERS, k=_NAME_LETTERS))
