"""The stored form of a field with invisible members, item by item.

The field's baseline covers what plugins and clients see, as for any other field. This module adds the
invisible members to the items that have changed, and reuses the stored forms of the others. `moves` finds out
which item has which members.

The *items* of a field are what its lists and maps contain, at the field's `depth`. For example, those of a
`dict[str, list[Card]]` are the cards. A value of any other type is one item.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import compress, count, islice, repeat
from operator import add, attrgetter, itemgetter, ne, or_
from typing import Any, Final

import msgpack
from msgspec import Struct
from msgspec.structs import replace

from connserver.protocol.objects import Object
from connserver.protocol.packing import array_header, map_header, reusable_item_packer, reusable_packer
from partition.objects.schema.invisible import Part, Steps, merged
from partition.objects.schema.kinds import Field
from partition.objects.tracking.watched_maps import WatchedMap

_pack = reusable_packer()
_pack_each = reusable_item_packer()


class Item(Struct, eq=False):
    """The invisible `parts` of one item, by their locations inside it.

    `visible` and `stored` are its packed forms without and with them. In a map, `stored` begins with the
    item's `key`. All three are unset until the item is packed. `paths` is a cache of `origins`.
    """

    parts: dict[Steps, Part]
    key: str | None = None
    visible: bytes = b""
    stored: bytes = b""
    paths: dict[Steps, tuple[Any, ...]] | None = None
    is_nested: bool = False
    """Whether a part belongs to a map inside the item."""

    def __post_init__(self) -> None:
        self.is_nested = any(self.parts)


NEW_ITEM: Final = Item({})
"""An item that has no parts, and is not packed yet."""


def values_at(value: Any, depth: int) -> list[Any]:
    """Return what a plain or decoded value has at a depth, without recording its use. A set has nothing."""
    values = [value]
    for _ in range(depth):
        parents, values = values, []
        for parent in parents:
            values += _children(parent)
    return values


def _children(value: Any) -> Iterable[Any]:
    if isinstance(value, Mapping):
        return dict.values(value) if isinstance(value, WatchedMap) else value.values()
    return value if isinstance(value, list | tuple) else ()


def locations_at(plain: Any, depth: int) -> list[Steps]:
    """Return the locations of `values_at` in a plain value."""
    locations: list[Steps] = [()]
    for level in range(depth):
        parents, locations = locations, []
        for parent, value in zip(parents, values_at(plain, level), strict=True):
            if isinstance(value, Mapping | list | tuple):
                steps = value if isinstance(value, Mapping) else zip(range(len(value)), repeat(len(value)))
                locations += map(add, repeat(parent), zip(steps)) if parent else zip(steps)
    return locations


class InvisibleItems:
    """The committed items of a field, with their `locations`. Iterating yields all their parts."""

    def __init__(self, locations: list[Steps], items: list[Item]) -> None:
        self.locations = locations
        self.items = items
        self.nested = list(compress(count(), map(attrgetter("is_nested"), items)))

    def __iter__(self) -> Iterator[Part]:
        for location, item in zip(self.locations, self.items, strict=True):
            for steps, part in item.parts.items():
                yield replace(part, steps=location + steps)

    def __bool__(self) -> bool:
        return any(map(attrgetter("parts"), self.items))


def grouped(field: Field, plain: Any, parts: Iterable[Part]) -> InvisibleItems:
    """Return the items of a plain value that has these parts."""
    depth = field.type.depth
    by_item: dict[Steps, dict[Steps, Part]] = {}
    for part in parts:
        # A reference to the live map would make it look as if a plugin held it.
        detached = replace(part, visible=part.visible.copy())
        by_item.setdefault(part.steps[:depth], {})[part.steps[depth:]] = detached
    locations = locations_at(plain, depth)
    return InvisibleItems(locations, [Item(by_item.get(location, {})) for location in locations])


def pack_items(
    live: Object, field: Field, items: list[Item], changed_keys: Collection[str] | None
) -> tuple[InvisibleItems, bytes]:
    """Return the items of a checked field after a transaction, and its stored form.

    `items` is the result of `moves`. `changed_keys` is None unless the field's baseline knows them.

    A part can move to a field whose type declares its members. They become visible there, so the field's
    value is replaced.
    """
    plain = live.__dict__[field.name]
    depth = field.type.depth
    values = values_at(plain, depth)
    locations = locations_at(plain, depth)
    are_changed: Iterable[bool]
    if changed_keys is None or depth > 1:
        are_changed = map(ne, _pack_each(values), map(attrgetter("visible"), items))
    else:
        are_changed = map(changed_keys.__contains__, plain)
    if locations and _key(locations[0]) is not None:
        have_moved = map(ne, map(itemgetter(-1), locations), map(attrgetter("key"), items))
        are_changed = map(or_, are_changed, have_moved)
    items = items.copy()
    is_revealed = False
    for at in list(compress(count(), are_changed)):
        items[at] = _packed_item(field, locations[at], values[at], items[at].parts)
        is_revealed |= items[at].visible != _pack(values[at])
    stored = _joined(plain, depth, map(attrgetter("stored"), items))
    if is_revealed:
        live.__dict__[field.name] = field.adapted(msgpack.unpackb(stored))[0]
    return InvisibleItems(locations, items), stored


def _key(location: Steps) -> str | None:
    return location[-1] if location and isinstance(location[-1], str) else None


def _packed_item(field: Field, location: Steps, value: Any, parts: dict[Steps, Part]) -> Item:
    """Pack an item with its parts. Its new parts and visible form are those that a restart would give it."""
    stored = visible = _pack(merged(value, parts))
    if parts:
        alone = msgpack.unpackb(stored)
        for step in reversed(location):
            alone = {step: alone} if isinstance(step, str) else [alone]
        plain, found = field.adapted(alone)
        hidden = {part.steps[len(location) :]: part for part in found}
        if not hidden.keys() >= parts.keys() and field.type.has_any:
            # A value of any type hides nothing, so plugins and clients would see undeclared members.
            return _packed_item(
                field, location, value, {steps: parts[steps] for steps in parts if steps in hidden}
            )
        parts = hidden
        visible = _pack(values_at(plain, len(location))[0])
    key = _key(location)
    return Item(parts, key, visible, stored if key is None else _pack(key) + stored)


def _joined(plain: Any, depth: int, stored: Iterator[bytes]) -> bytes:
    """Return the stored form of a value, and consume those of its items."""
    if depth == 0:
        return next(stored)
    is_map = isinstance(plain, dict)
    children: Iterable[bytes]
    if depth == 1:
        children = islice(stored, len(plain))
    else:
        children = [_joined(child, depth - 1, stored) for child in _children(plain)]
        if is_map:
            children = map(add, _pack_each(plain), children)
    return b"".join([(map_header if is_map else array_header)(len(plain)), *children])
