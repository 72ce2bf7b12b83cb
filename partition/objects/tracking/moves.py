"""Follows the records with invisible members, which a handler can move between items, fields and objects.

A *record* is what the handler has for a map: that map, or the instance of a dataclass. When a handler first
uses a field with invisible members, its `Origins` take a reference to each item, and to the records inside.
An item that has not been *disturbed* since keeps its parts, wherever it is now in its field. Any other part
goes to the same record, in any field; failing that, to the map that has taken its place; and failing that, to
an equal map in its field.

Only disturbed items cost more than a quick pass. `Origins.settle` must release the others before the field is
encoded or compared, because an item with a further reference is converted as if it had changed.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import chain, compress, count, repeat
from operator import attrgetter, gt, is_, itemgetter
from sys import getrefcount
from typing import Any, TypeAlias

import msgpack
from msgspec.structs import replace

from connserver.protocol.objects import Object
from connserver.protocol.plain_values import is_value_class
from partition.objects.schema.invisible import Invisible, Part, Steps
from partition.objects.schema.kinds import Field, Kind
from partition.objects.tracking.fingerprints import OWNED
from partition.objects.tracking.invisible_items import (
    NEW_ITEM,
    InvisibleItems,
    Item,
    grouped,
    locations_at,
    values_at,
)
from partition.objects.tracking.ownership import owns_field
from partition.objects.tracking.watched_maps import WatchedMap

Placed: TypeAlias = dict[str, list[Item]]
"""By field, the items whose parts may have to be stored anew, in their present order."""

Used: TypeAlias = tuple[Kind, Object, Mapping[str, Any], Iterable[str]]
"""An object with its kind, its attributes before the transaction, and the fields that may have changed."""

_Known: TypeAlias = dict[int, Part]
"""Parts by the `id` of their records."""

_parts = attrgetter("parts")


class Origins:
    """The items of a field as the handler got them. `value` is None if it has replaced them unseen."""

    def __init__(self, hidden: Invisible, field: Field, plain: Any, value: Any) -> None:
        committed = hidden.parts[field.name]
        if not isinstance(committed, InvisibleItems):
            committed = hidden.parts[field.name] = grouped(field, plain, committed)
        self.committed = committed
        self.carried: list[Item] | None = None
        """After `settle`, one for each present item: the committed one if it is undisturbed."""
        self.loose: list[tuple[Steps, Any, Part]] = []
        """After `settle`, the parts of the disturbed items, each with its former location and its record."""
        depth = self._depth = field.type.depth
        self._values = values_at(value, depth)
        self._containers = [each for level in range(1, depth) for each in values_at(value, level)]
        """The lists and maps between the value and its items."""
        self._references = list(map(getrefcount, self._containers))
        """Their reference counts, which differ because baselines refer to some of them."""
        self._keys: list[Any] = []
        self._used: set[Any] | None = None
        if isinstance(value, WatchedMap) and depth == 1:
            self._keys = list(value)
            self._used = value.used
        if len(self._values) != len(committed.items):
            self._values = [None] * len(committed.items)
        plains = values_at(plain, depth) if committed.nested else []
        self._nested = {at: self._find_records(at, plains[at]) for at in committed.nested}

    def _find_records(self, at: int, plain: Any) -> dict[Steps, Any]:
        item, value = self.committed.items[at], self._values[at]
        if value is None:
            return {}
        if item.paths is None:
            maps = _maps(value, plain)
            item.paths = {
                steps: path for steps, path, record, _ in maps if record is not None and steps in item.parts
            }
        return {steps: _follow(value, path) for steps, path in item.paths.items()}

    def parts_of(self, records: Container[int]) -> _Known:
        """Return the parts of the records with these `id`s."""
        outermost = compress(count(), map(records.__contains__, map(id, self._values)))
        parts = self._parts({*outermost, *self._nested})
        return {id(record): part for _, record, part in parts if id(record) in records}

    def _parts(self, positions: Iterable[int]) -> Iterator[tuple[Steps, Any, Part]]:
        """Yield the parts of these items, each with its location and its record, or None for the record."""
        for at in positions:
            records = self._nested.get(at) or {(): self._values[at]}
            for steps, part in self.committed.items[at].parts.items():
                yield self.committed.locations[at] + steps, records.get(steps), part

    def settle(self, value: Any, *, is_owned: bool) -> None:
        """Find the disturbed items, and release the others. `is_owned`: only the object has the value."""
        former, items = self._values, self.committed.items
        suspects: Iterable[int]
        if not is_owned or any(map(gt, map(getrefcount, self._containers), self._references)):
            suspects = range(len(former))
        elif isinstance(value, WatchedMap) and value.used is self._used and not value.is_exposed:
            suspects = compress(count(), map(value.used.__contains__, self._keys))
        else:
            are_shared = map((OWNED + 1).__lt__, map(getrefcount, former))  # `former` refers to them too
            suspects = chain(compress(count(), are_shared), self._nested)
        disturbed = {at for at in suspects if items[at].parts}
        present = values_at(value, self._depth)
        carried = items.copy()
        for at in disturbed:
            carried[at] = NEW_ITEM
        if len(present) != len(former) or not all(map(is_, present, former)):
            positions = dict(zip(map(id, former), count()))
            sources = list(map(positions.get, map(id, present), repeat(-1)))
            disturbed |= set(range(len(former))).difference(sources)
            carried = list(map([*carried, NEW_ITEM].__getitem__, sources))  # -1 selects the last one
        self.carried = carried
        self.loose = list(self._parts(sorted(disturbed)))
        self._values, self._containers, self._nested = [], [], {}


def note_origins(live: Object, field: Field, plain: Any, value: Any) -> None:
    """Remember the items of a committed value, if it has invisible members; see `Origins`."""
    hidden: Invisible | None = live._invisible
    if hidden is not None and field.name in hidden.parts:
        hidden.origins[field.name] = Origins(hidden, field, plain, value)


def inherit(kind: Kind, live: Object, values: Mapping[str, Any], sources: list[Object]) -> None:
    """Give a new object the parts of the records in its initial `values`, of which it has only copies."""
    names = [name for name in kind.containers if name in kind.codecs and name in values]
    for name in names:
        maps = _maps(values[name], live.__dict__[name])
        records = {steps: id(record) for steps, _, record, _ in maps if record is not None}
        wanted = set(records.values())
        known: _Known = {}
        for source in sources:
            for origins in source._invisible.origins.values():
                known |= origins.parts_of(wanted)
        parts = [replace(known[record], steps=steps) for steps, record in records.items() if record in known]
        live._invisible = (live._invisible or Invisible()).with_parts(name, parts)
    for name in names:
        note_origins(live, kind.fields[name], live.__dict__[name], None)


def trace(used: list[Used]) -> dict[int, Placed]:
    """Find where the parts are after encoding, and before any check. The result is by each object's `id`."""
    fields = [
        (kind.fields[name], live, before)
        for kind, live, before, names in used
        for name in names
        if name in kind.containers
    ]
    sources = {(id(live), field.name): _settled(field, live, before) for field, live, before in fields}
    loose = [each for origins in sources.values() if origins for each in origins.loose]
    known = {id(record): part for _, record, part in loose if record is not None}
    placed: dict[int, Placed] = {}
    for field, live, before in fields:
        origins = sources[id(live), field.name]
        if origins or known:
            items = _place(field, live, before, origins, known)
            if origins or any(map(_parts, items)):
                placed.setdefault(id(live), {})[field.name] = items
    for origins in filter(None, sources.values()):
        origins.loose = []  # the checks would take these references for a plugin's
    return placed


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


def _place(
    field: Field, live: Object, before: Mapping[str, Any], origins: Origins | None, known: _Known
) -> list[Item]:
    """Return the present items of a field, with the parts that they have now."""
    locations = locations_at(live.__dict__.get(field.name), field.type.depth)
    items = origins.carried if origins else None
    if items is None or len(items) != len(locations):
        items = [NEW_ITEM] * len(locations)
    loose = origins.loose if origins else []
    if not (known or loose):
        return items
    vacated = {location[0] for location, _, _ in loose if location}
    maps: dict[Steps, Any] = {}
    in_items: dict[Steps, tuple[int, Steps]] = {}
    parts: dict[Steps, Part] = {}
    for at, value, item in _used_items(field, live, before, vacated):
        for steps, _, record, visible in _maps(value, item):
            if items[at] is NEW_ITEM or (steps and steps not in items[at].parts):
                location = locations[at] + steps
                maps[location] = visible
                in_items[location] = at, steps
                if id(record) in known:
                    parts[location] = known[id(record)]
    _replace_lost(field, parts, loose, maps)
    for location, part in parts.items():
        at, steps = in_items[location]
        items[at] = Item(items[at].parts | {steps: part})
    return items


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


def _replace_lost(
    field: Field, parts: dict[Steps, Part], loose: list[tuple[Steps, Any, Part]], maps: dict[Steps, Any]
) -> None:
    """Add each part that has left the field, for the map that has taken its place or else an equal one."""
    found = set(parts.values())
    equal: dict[bytes, list[Part]] = {}
    for location, record, part in loose:
        if part in found:
            continue
        if location in maps and location not in parts:
            parts[location] = part
        else:
            is_plain = field.codec is None and record is not None  # then it has the handler's changes
            visible = msgpack.packb(record if is_plain else part.visible, default=repr)
            equal.setdefault(visible, []).append(part)
    if equal:
        for location in [location for location in maps if location not in parts]:
            if candidates := equal.get(msgpack.packb(maps[location], default=repr)):
                parts[location] = candidates.pop(0)


def _maps(
    value: Any, plain: Any, steps: Steps = (), path: tuple[Any, ...] = ()
) -> Iterator[tuple[Steps, tuple[Any, ...], Any, Any]]:
    """Yield each map in a plain value: its location, the path to its record in `value`, the record, and the
    map. The record is None inside a set, whose order differs.
    """
    children: Iterable[tuple[Any, Any]] = repeat((None, None))
    members: Iterable[tuple[Any, Any]]
    if isinstance(plain, dict):
        yield steps, path, value, plain
        members = dict.items(plain)
        if is_value_class(type(value)):
            children = [(name, getattr(value, name, None)) for name in plain]
        elif isinstance(value, Mapping):
            children = dict.items(value) if isinstance(value, WatchedMap) else value.items()
    elif isinstance(plain, list):
        members = zip(zip(count(), repeat(len(plain))), plain, strict=False)
        if isinstance(value, list | tuple):
            children = enumerate(value)
    else:
        return
    for (step, member), (key, child) in zip(members, children, strict=False):
        if isinstance(member, dict | list):
            yield from _maps(child, member, (*steps, step), (*path, key))


def _follow(value: Any, path: tuple[Any, ...]) -> Any:
    for key in path:
        if isinstance(value, dict):
            value = dict.__getitem__(value, key)
        elif isinstance(value, list | tuple):
            value = value[key]
        else:
            value = getattr(value, key)
    return value
