"""Finds where invisible members belong after a handler, which can move records between fields and objects.

Only the parts of disturbed items need a search; see `origins`. Such a part goes to its record and the known
copies of that, in any field. If there are none, the handler may have rebuilt the record. The part then goes
to a new map that has taken its place, or failing that, to an equal new entry in its field.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import compress, count
from operator import attrgetter, itemgetter
from typing import Any, TypeAlias

import msgpack
from msgspec.structs import replace

from connserver.protocol.objects import Object
from partition.objects.schema.invisible import Invisible, Part, Steps
from partition.objects.schema.kinds import Field, Kind
from partition.objects.tracking.invisible_items import NEW_ITEM, Item, locations_at, values_at
from partition.objects.tracking.origins import Loose, Origins, maps_in, note_origins
from partition.objects.tracking.ownership import owns_field
from partition.objects.tracking.watched_maps import WatchedMap

Placed: TypeAlias = dict[str, list[Item]]
"""By field, the items whose parts may have to be packed again, in their current order."""

Used: TypeAlias = tuple[Kind, Object, Mapping[str, Any], Iterable[str]]
"""An object with its kind, its attributes before the transaction, and the fields that may have changed."""

_Known: TypeAlias = dict[int, Part]
"""Parts by the `id` of their records."""

_parts = attrgetter("parts")


def inherit(kind: Kind, live: Object, values: Mapping[str, Any], others: list[Object]) -> None:
    """Give a new object the parts of the records in its initial `values`, of which it has only copies."""
    sources = [origins for other in others for origins in other._invisible.origins.values()]
    copied = {id(original) for origins in sources for original, _ in origins.copies}
    names = [name for name in kind.containers if name in kind.codecs and name in values]
    for name in names:
        maps = maps_in(values[name], live.__dict__[name])
        records = {steps: id(record) for steps, _, record, _ in maps}
        wanted = copied.union(records.values())
        known = _by_record([each for origins in sources for each in origins.parts_of(wanted)], sources)
        parts = [replace(known[record], steps=steps) for steps, record in records.items() if record in known]
        live._invisible = (live._invisible or Invisible()).with_parts(name, parts)
    for name in names:
        note_origins(live, kind.fields[name], live.__dict__[name], None)


def trace(used: list[Used]) -> dict[int, Placed]:
    """Find where the parts are after encoding, and before any check. The result is by each object's `id`."""
    fields = [
        (kind.fields[name], live, before, _settled(kind.fields[name], live, before))
        for kind, live, before, names in used
        for name in names
        if name in kind.containers
    ]
    sources = [origins for *_, origins in fields if origins]
    known = _by_record([each for origins in sources for each in origins.loose], sources)
    searches = [_Search(*each, known) for each in fields if each[-1] or known]
    _replace_lost(searches)
    placed: dict[int, Placed] = {}
    for search in searches:
        if search.had_parts or search.found:
            placed.setdefault(id(search.live), {})[search.field.name] = search.items
    for origins in sources:
        origins.loose, origins.copies = [], []  # the checks would take these references for a plugin's
    return placed


def _by_record(loose: list[Loose], sources: list[Origins]) -> _Known:
    """Index these parts by their records, and by the copies of those."""
    known = {id(record): part for _, record, part in loose if record is not None}
    originals = {id(copy): id(original) for origins in sources for original, copy in origins.copies}
    for copy, original in originals.items():
        while original not in known and originals.get(original, original) != original:  # a copy of a copy
            original = originals[original]
        if original in known:
            known[copy] = known[original]
    return known


def has_moved(live: Object, name: str, items: list[Item]) -> bool:
    """Whether the items of a field that looks unchanged have other parts than before."""
    origins: Origins | None = live._invisible and live._invisible.origins.get(name)
    return origins is None or [*map(_parts, items)] != [*map(_parts, origins.committed.items)]


def _settled(field: Field, live: Object, before: Mapping[str, Any]) -> Origins | None:
    """Return the settled origins of a field, if it had parts. `finish_fields` settles the decoded ones."""
    name = field.name
    hidden: Invisible | None = live._invisible
    if hidden is None or name not in hidden.parts:
        return None
    if name not in hidden.origins:  # it was assigned through `vars`
        note_origins(live, field, before[name], None)
    origins: Origins = hidden.origins[name]
    if origins.carried is None:
        is_owned = field.codec is None and owns_field(live.__dict__, before, name)
        origins.settle(live.__dict__.get(name), is_owned=is_owned)
    return origins


class _Search:
    """Gives the present `items` of one field the `known` parts of their records, which are then `found`."""

    def __init__(
        self, field: Field, live: Object, before: Mapping[str, Any], origins: Origins | None, known: _Known
    ) -> None:
        self.field = field
        self.live = live
        self.had_parts = origins is not None
        self.loose = origins.loose if origins else []
        self.found: list[Part] = []
        self._new: dict[Steps, tuple[int, Steps, Any]] = {}
        """By location, each map that can be new, after the position of its item and its steps in that."""
        length = len(values_at(live.__dict__.get(field.name), field.type.depth))
        carried = origins.carried if origins else None
        self.items = carried if carried and len(carried) == length else [NEW_ITEM] * length
        if not (known or self.loose):
            return
        locations = locations_at(live.__dict__.get(field.name), field.type.depth)
        vacated = {location[0] for location, _, _ in self.loose if location}
        for at, value, plain in _used_items(field, live, before, vacated):
            is_new = self.items[at] is NEW_ITEM
            for steps, _, record, visible in maps_in(value, plain):
                if id(record) in known:
                    self.found.append(known[id(record)])
                    self._give(at, steps, known[id(record)])
                elif is_new:
                    self._new[locations[at] + steps] = at, steps, visible

    def _give(self, at: int, steps: Steps, part: Part) -> None:
        self.items[at] = Item(self.items[at].parts | {steps: part})

    def replace_lost(self, lost: list[Loose]) -> None:
        """Give each part whose record is gone to the map in its place, or else to an equal entry."""
        equal: dict[bytes, list[Part]] = {}
        for location, record, part in lost:
            if location in self._new:
                at, steps, _ = self._new.pop(location)
                self._give(at, steps, part)
            elif record is None or part.path.endswith("*."):  # equal members of different records are common
                is_plain = self.field.codec is None and record is not None  # it has the handler's changes
                visible = msgpack.packb(record if is_plain else part.visible, default=repr)
                equal.setdefault(visible, []).append(part)
        if equal:
            for at, steps, visible in self._new.values():
                if candidates := equal.get(msgpack.packb(visible, default=repr)):
                    self._give(at, steps, candidates.pop(0))


def _replace_lost(searches: list[_Search]) -> None:
    typed = [search for search in searches if not search.field.type.has_any]  # the others may drop a part
    found = {id(part.members) for search in typed for part in search.found}
    for search in searches:
        search.replace_lost([each for each in search.loose if id(each[-1].members) not in found])


def _used_items(
    field: Field, live: Object, before: Mapping[str, Any], vacated: set[Any]
) -> Iterable[tuple[int, Any, Any]]:
    """Return the position, and both forms, of each item that can have received a record.

    That is any item, unless a map has recorded its used keys. `vacated` has the keys that lost a record.
    """
    plain = live.__dict__.get(field.name)
    depth = field.type.depth
    decoded = live._decoded.get(field.name) if field.codec else None
    plains = values_at(plain, depth)
    values = plains if decoded is None else values_at(decoded.value, depth)
    if len(values) != len(plains):
        values = [None] * len(plains)
    items = zip(count(), values, plains, strict=False)
    is_recorded = plain is before[field.name] and (decoded is None or decoded.can_be_kept)
    if not (is_recorded and isinstance(plain, WatchedMap)) or plain.is_exposed:
        return items
    keys = map(itemgetter(0), locations_at(plain, depth)) if depth > 1 else plain
    return compress(items, map((plain.used | vacated).__contains__, keys))
