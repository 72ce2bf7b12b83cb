"""Splits the snapshot of a large object into parts, so that a change rewrites only the parts that it affects.

Each transient field has a base part. A large map has an empty map there, and its entries are in pages. A key
keeps its position until it is removed, and new keys go to the end, so the pages concatenate to the map in its
original order. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from itertools import repeat
from operator import add
from typing import Any, ClassVar, Final

from connserver.protocol.packing import map_header, reusable_item_packer
from connserver.protocol.records import pack_record
from partition.kernel.system_objects import StoredRecord
from partition.objects.live_objects import Entries
from partition.objects.schema.kinds import TRANSIENT_PART

PAGE_ENTRIES: Final = 64
"""Positions in one page. A map with no more entries than this is kept whole in its base part."""

BASE: Final = -1
"""The page number of a field's base part."""

PartKey = tuple[str, int]
"""(field, page)."""

_pack_each = reusable_item_packer()


class StoredPart(StoredRecord):
    """One part of the snapshot of the object `of`, whose kind had this `schema`."""

    KIND: ClassVar[str] = TRANSIENT_PART

    of: int
    field: str
    page: int
    schema: int
    value: Any


class MapPages:
    """Assigns the entries of one map to pages, and keeps them packed."""

    def __init__(self) -> None:
        self.pages: dict[int, dict[Any, bytes]] = {}
        """The entries of each page, in order: key → the packed key and value."""
        self._positions: dict[Any, int] = {}
        """By key. They ascend in the map's order, with gaps. A key's page is `position // PAGE_ENTRIES`."""
        self._next_position = 0

    def update(self, value: dict[Any, Any], keys: Set[Any] | None) -> set[int]:
        """Follow changes of these keys (None: of any); returns the pages that may have changed."""
        positions = self._positions
        present = dict.keys(value)
        if keys is None:
            keys = positions.keys() | present
        changed = {positions[key] // PAGE_ENTRIES for key in keys if key in positions}
        # The keys whose entries must be packed again.
        outdated = present & keys
        for key in keys - outdated:
            if key in positions:
                self._remove(key)
        # A key that is new, or was removed and added again, is in the run of changed keys at the map's end.
        tail = []
        last = -1  # the position of the preceding key, or -1 at the start of the map
        for key in reversed(present):
            if key not in keys and key in positions:
                last = positions[key]
                break
            tail.append(key)
        for key in reversed(tail):
            position = positions.get(key, -1)
            if position <= last:  # the key is new, or its old position would break the order
                if position >= 0:
                    self._remove(key)
                position = positions[key] = self._next_position
                self._next_position += 1
                self.pages.setdefault(position // PAGE_ENTRIES, {})[key] = b""  # packed below
                outdated.add(key)
                changed.add(position // PAGE_ENTRIES)
            last = position
        values = map(dict.__getitem__, repeat(value), outdated)  # bypasses change tracking
        for key, packed in zip(outdated, map(add, _pack_each(outdated), _pack_each(values)), strict=True):
            self.pages[positions[key] // PAGE_ENTRIES][key] = packed
        return changed

    def _remove(self, key: Any) -> None:
        page = self._positions.pop(key) // PAGE_ENTRIES
        del self.pages[page][key]
        if not self.pages[page]:
            del self.pages[page]


class PagedSnapshot:
    """The parts of one object's snapshot. `ids`: their system objects; `size`: the bytes of all of them."""

    def __init__(self, oid: int) -> None:
        self.ids: dict[PartKey, int] = {}
        self.size = 0
        self._oid = oid
        self._maps: dict[str, MapPages] = {}
        """The fields that are split into pages."""
        self._live: object = None
        """The instance that `_maps` and `_schema` describe; None before the first call of `changes`."""
        self._schema = 0

    def changes(
        self, live: object, values: Mapping[str, Any], entries: Entries, schema: int
    ) -> dict[PartKey, bytes | None]:
        """The parts that may have changed with these entries, packed; None for those to delete."""
        parts: dict[PartKey, bytes | None] = {}
        if live is not self._live:
            # After a failover or a plugin reload, fields may have been adapted, reset or removed.
            self._live = live
            self._maps = {}
            self._schema = schema
            parts = dict.fromkeys(self.ids)
            entries = dict.fromkeys(values)
        for name, keys in entries.items():
            value = values[name]
            pages = self._maps.get(name)
            if not isinstance(value, dict) or len(value) <= PAGE_ENTRIES:
                parts[name, BASE] = self._pack(name, BASE, value)
                if pages is not None:
                    parts.update(dict.fromkeys((name, page) for page in self._maps.pop(name).pages))
                continue
            if pages is None:
                pages = self._maps[name] = MapPages()
                parts[name, BASE] = self._pack(name, BASE, {})
            for page in pages.update(value, keys):
                content = pages.pages.get(page)
                parts[name, page] = self._pack_page(name, page, content) if content else None
        return parts

    def _pack(self, name: str, page: int, value: Any) -> bytes:
        return pack_record(StoredPart(of=self._oid, field=name, page=page, schema=self._schema, value=value))

    def _pack_page(self, name: str, page: int, entries: dict[Any, bytes]) -> bytes:
        head = self._pack(name, page, None)[:-1]  # the value comes last, and None is one byte
        return b"".join((head, map_header(len(entries)), *entries.values()))


def join_parts(parts: Mapping[PartKey, Any]) -> dict[str, Any]:
    """The transient fields that the values of these parts make up."""
    values: dict[str, Any] = {}
    for name, page in sorted(parts):
        if page == BASE:
            values[name] = parts[name, page]
        else:
            values.setdefault(name, {}).update(parts[name, page])
    return values
