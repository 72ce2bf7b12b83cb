"""Remembers which record has which invisible members while a handler runs; `moves` uses that afterwards.

A *record* is what the handler has for a map: that map, or the instance of a dataclass. When a handler first
uses a field with invisible members, its `Origins` take a reference to each item, and to the records inside.
An item is *disturbed* if it, or a record in it, may have been removed, replaced or put somewhere else too.
The other items keep their parts, wherever they are now in their field, and cost only a quick pass.

`Origins.settle` must release those before the field is encoded or compared, because an item with a further
reference is converted as if it had changed.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, compress, count, filterfalse, repeat
from operator import gt, is_
from sys import getrefcount
from typing import Any, TypeAlias
from weakref import ref

from connserver.protocol.objects import Object
from connserver.protocol.plain_values import is_value_class
from partition.objects.schema.invisible import Invisible, Part, Steps
from partition.objects.schema.kinds import Field
from partition.objects.tracking.fingerprints import OWNED
from partition.objects.tracking.invisible_items import NEW_ITEM, InvisibleItems, Item, grouped, values_at
from partition.objects.tracking.watched_maps import WatchedMap

Loose: TypeAlias = tuple[Steps, Any, Part]
"""A part of a disturbed item, after its former location and its record. The record is None if unknown."""

_Trail: TypeAlias = tuple[list[Any], list[int]]
"""The values on the paths from an item to its records, and the lengths of the lists that these cross."""

_latest: Callable[[], Origins | None] = type(None)
"""A weak reference to the newest `Origins`, which end with their transaction."""


class Origins:
    """The items of a field as the handler got them. `value` is None if it has replaced them unseen."""

    def __init__(self, hidden: Invisible, field: Field, plain: Any, value: Any) -> None:
        committed = hidden.parts[field.name]
        if not isinstance(committed, InvisibleItems):
            committed = hidden.parts[field.name] = grouped(field, plain, committed)
        self.committed = committed
        self.copies: list[tuple[Any, Any]] = []
        """What the handler has copied while these were the newest origins, each with its copy."""
        self.carried: list[Item] | None = None
        """After `settle`, one for each present item: the committed one if it is undisturbed."""
        self.loose: list[Loose] = []
        """Set by `settle`."""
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
        self._trails: dict[int, _Trail] = {}
        """By position, for the items with nested parts."""
        if len(self._values) != len(committed.items):
            self._values = [None] * len(committed.items)
        elif committed.nested and value is not None:
            plains = values_at(plain, depth)
            self._trails = {at: self._first_trail(at, plains[at]) for at in committed.nested}
        self._trail_references = {at: sum(map(getrefcount, trail[0])) for at, trail in self._trails.items()}

    def _first_trail(self, at: int, plain: Any) -> _Trail:
        item, value = self.committed.items[at], self._values[at]
        if item.paths is None:
            maps = maps_in(value, plain)
            item.paths = {
                steps: path for steps, path, record, _ in maps if record is not None and steps in item.parts
            }
        return _trail(value, item.paths.values())

    def _is_intact(self, at: int) -> bool:
        """Whether the nested records of an item are where they were, and nowhere else."""
        item = self.committed.items[at]
        former, lengths = self._trails[at]
        if item.paths is None or len(item.paths) < len(item.parts):
            return False
        if sum(map(getrefcount, former)) > self._trail_references[at]:
            return False
        try:
            present, present_lengths = _trail(self._values[at], item.paths.values())
        except LookupError, AttributeError, TypeError:
            return False
        return present_lengths == lengths and all(map(is_, present, former))

    def parts_of(self, records: Container[int]) -> Iterator[Loose]:
        """Yield at least the parts of the records with these `id`s."""
        outermost = compress(count(), map(records.__contains__, map(id, self._values)))
        return self._parts({*outermost, *self._trails})

    def _parts(self, positions: Iterable[int]) -> Iterator[Loose]:
        for at in positions:
            item = self.committed.items[at]
            records: dict[Steps, Any] = {(): self._values[at]}
            if at in self._trails and item.paths:
                ends = accumulate(map(len, item.paths.values()))
                values = self._trails[at][0]
                records |= {
                    steps: values[end - 1] for steps, end in zip(item.paths, ends, strict=True) if steps
                }
            for steps, part in item.parts.items():
                yield self.committed.locations[at] + steps, records.get(steps), part

    def settle(self, value: Any, *, is_owned: bool) -> None:
        """Find the disturbed items, and release the others. `is_owned`: only the object has the value."""
        former, items = self._values, self.committed.items
        suspects: Iterable[int]
        if not is_owned or any(map(gt, map(getrefcount, self._containers), self._references)):
            suspects = range(len(former))
        else:
            used: Sequence[int] = range(len(former))
            if isinstance(value, WatchedMap) and value.used is self._used and not value.is_exposed:
                used = list(compress(count(), map(value.used.__contains__, self._keys)))
            references = map(getrefcount, map(former.__getitem__, used))
            shared = compress(used, map((OWNED + 1).__lt__, references))  # `former` refers to them too
            suspects = chain(shared, filterfalse(self._is_intact, filter(self._trails.__contains__, used)))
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
        self._values, self._containers, self._trails = [], [], {}


def note_origins(live: Object, field: Field, plain: Any, value: Any) -> None:
    """Remember the items of a committed value, if it has invisible members; see `Origins`."""
    global _latest
    hidden: Invisible | None = live._invisible
    if hidden is not None and field.name in hidden.parts:
        origins = hidden.origins[field.name] = Origins(hidden, field, plain, value)
        _latest = ref(origins)


def note_copy(original: Any, copy: Any) -> None:
    """Remember a copy of what may be a record, if the running handler has used invisible members."""
    if (origins := _latest()) is not None and origins.carried is None:
        origins.copies.append((original, copy))


def maps_in(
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
            yield from maps_in(child, member, (*steps, step), (*path, key))


def _trail(item: Any, paths: Iterable[tuple[Any, ...]]) -> _Trail:
    values, lengths = [], []
    for path in paths:
        value = item
        for key in path:
            if isinstance(value, dict):
                value = dict.__getitem__(value, key)
            elif isinstance(value, list | tuple):
                lengths.append(len(value))
                value = value[key]
            else:
                value = getattr(value, key)
            values.append(value)
    return values, lengths
