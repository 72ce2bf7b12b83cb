"""The stored form of a field with invisible members, item by item.

The field's baseline covers what plugins and clients see, as for any other field. This module adds the
invisible members to the items that have changed, and reuses the stored forms of the others. `moves` finds out
which item has which members.

The *items* of a field are the values of its map, the items of its list, or else its whole value.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import compress, count
from operator import attrgetter, ne, or_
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
    item's `key`. All three are unset until the item is packed. `paths` is a cache of `moves`.
    """

    parts: dict[Steps, Part]
    key: str | None = None
    visible: bytes = b""
    stored: bytes = b""
    paths: dict[Steps, tuple[Any, ...]] | None = None


NEW_ITEM: Final = Item({})
"""An item that has no parts, and is not packed yet."""


def items_of(field: Field, value: Any) -> list[Any]:
    """Return the items of a plain or decoded value, without recording their use. A set has none."""
    if field.type.entry is None and not field.type.is_list:
        return [value]
    if isinstance(value, Mapping):
        return list(dict.values(value) if isinstance(value, WatchedMap) else value.values())
    return list(value) if isinstance(value, list | tuple) else []


def locations_of(field: Field, plain: Any) -> list[Any]:
    """Return the first step to each item of a plain value, or None for a whole value."""
    if field.type.entry is not None:
        return list(plain) if isinstance(plain, dict) else []
    if field.type.is_list:
        return list(enumerate([len(plain)] * len(plain))) if isinstance(plain, list) else []
    return [None]


def absolute(location: Any, steps: Steps) -> Steps:
    """Return the steps from a field's value, given those from the item at a location."""
    return steps if location is None else (location, *steps)


class InvisibleItems:
    """The committed items of a field, with their `locations`. Iterating yields all their parts."""

    def __init__(self, locations: list[Any], items: list[Item]) -> None:
        self.locations = locations
        self.items = items
        self.nested = list(compress(count(), map(any, map(attrgetter("parts"), items))))
        """The positions of the items with a part below their outermost map."""

    def __iter__(self) -> Iterator[Part]:
        for location, item in zip(self.locations, self.items, strict=True):
            for steps, part in item.parts.items():
                yield replace(part, steps=absolute(location, steps))

    def __bool__(self) -> bool:
        return any(map(attrgetter("parts"), self.items))


def grouped(field: Field, plain: Any, parts: Iterable[Part]) -> InvisibleItems:
    """Return the items of a plain value that has these parts."""
    locations = locations_of(field, plain)
    items: dict[Any, Item] = {}
    for part in parts:
        location, steps = (None, part.steps) if locations == [None] else (part.steps[0], part.steps[1:])
        # A reference to the live map would make it look as if a plugin held it.
        items.setdefault(location, Item({})).parts[steps] = replace(part, visible=part.visible.copy())
    return InvisibleItems(locations, [items.get(location, NEW_ITEM) for location in locations])


def pack_items(
    live: Object, field: Field, items: list[Item], changed_keys: Collection[str] | None
) -> tuple[InvisibleItems, bytes]:
    """Return the items of a checked field after a transaction, and its stored form.

    `items` is the result of `moves`. `changed_keys` is None unless the field's baseline knows them.

    A part can move to a field whose type declares its members. They become visible there, so the field's
    value is replaced.
    """
    plain = live.__dict__[field.name]
    values = items_of(field, plain)
    locations = locations_of(field, plain)
    is_map = field.type.entry is not None
    if changed_keys is None:
        are_changed = map(ne, _pack_each(values), map(attrgetter("visible"), items))
    else:
        are_changed = map(changed_keys.__contains__, locations)
    if is_map:
        are_changed = map(or_, are_changed, map(ne, locations, map(attrgetter("key"), items)))
    items = items.copy()
    is_revealed = False
    for at in list(compress(count(), are_changed)):
        items[at] = _packed_item(field, locations[at] if is_map else None, values[at], items[at])
        is_revealed |= items[at].visible != _pack(values[at])
    stored = b"".join(map(attrgetter("stored"), items))
    if is_map or field.type.is_list:
        stored = (map_header if is_map else array_header)(len(items)) + stored
    if is_revealed:
        live.__dict__[field.name] = field.adapted(msgpack.unpackb(stored))[0]
    return InvisibleItems(locations, items), stored


def _packed_item(field: Field, key: str | None, value: Any, item: Item) -> Item:
    """Pack an item with its parts. Its new parts and visible form are those that a restart would give it."""
    stored = visible = _pack(merged(value, item.parts))
    parts = {}
    if item.parts:
        value = msgpack.unpackb(stored)
        is_whole = key is None and not field.type.is_list
        plain, found = field.adapted(value if is_whole else [value] if key is None else {key: value})
        parts = {part.steps if is_whole else part.steps[1:]: part for part in found}
        visible = _pack(items_of(field, plain)[0])
    return Item(parts, key, visible, stored if key is None else _pack(key) + stored)
