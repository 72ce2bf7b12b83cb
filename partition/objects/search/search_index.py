"""`SearchIndex`: the objects of a kind in a whole group, sorted by each entry of the kind's `search`.

Backups keep it too, so a failover builds nothing. It is never used while a handler runs, so unlike a
`KindIndex` it cannot be interrupted. It holds all that a scan needs, and packed tables stay packed.

Invariant: once `build` has finished, each readable object has a row with the keys of its current image.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from itertools import chain, zip_longest
from typing import Any, Final, TypeAlias, TypedDict

import msgspec

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.limits import SEARCH_COLLECTION_ITEMS
from connserver.protocol.ids import PARTITIONS, partition_of
from connserver.protocol.objects import Object
from partition.objects.schema.field_paths import FieldPath, field_path, items_in
from partition.objects.schema.kinds import Kind
from partition.objects.search.keys import ALL_KEYS, ID_BYTES, encoded
from partition.objects.search.sorted_keys import SortedKeys, pack_keys, unpack_keys
from partition.objects.stored_form import read_fields
from partition.objects.tables.image_tables import ImageTables

Row: TypeAlias = list[bytes]
"""An object's key in each order, or nothing for an object that is not listed.

An order that begins with a collection has one key for each item. The row has those as a sorted, packed list.
"""

SHARDS: Final = 1_021
"""The rows are divided among dictionaries, because growing or freeing a large one blocks the worker."""
WORK_BYTES: Final = 1_024
"""Reading this much of an image counts as one more object."""
WORK_ROW_BYTES: Final = 256
"""Adding or removing this much of a row counts as one more object."""

_NO_ROW: Final = pack_keys([])
_UNREADABLE: Final = (PluginLoadError, msgspec.DecodeError, ValueError, TypeError, RecursionError)


class SearchIndex:
    """`orders` has the keys of each of `paths`, in that order, and then those of the compound indexes."""

    def __init__(self, kind: Kind, stored_as: tuple[str, ...], images: ImageTables) -> None:
        self.kind = kind
        self.stored_as = stored_as
        self.paths = _untyped_paths(kind)
        self.collections = _collections(kind)
        """The paths that have several values, each of which gets a key."""
        single_paths = [(name,) for name in self.paths]
        self.orders = {names: SortedKeys() for names in (*single_paths, *kind.search)}
        self.converted: set[str] = set()
        """The paths at which a migration has changed a value."""
        self.is_complete = False
        self._images = images
        self._roots = frozenset(path.root for path in self.paths.values())
        self._decode = _decoder(self._roots)
        self._is_translated = self._translates(kind)
        self._has_unreadable = False
        self._rows: defaultdict[int, dict[int, bytes]] = defaultdict(dict)
        """`oid % SHARDS` → object ID → its packed `Row`."""
        self._batches = images.batches(list(stored_as), -1)
        """The images that `build` has yet to fetch."""
        self._unread: dict[int, Image] = {}
        """The rest of the current batch. `update` removes an image from it that has become outdated."""
        self._partitions = range(PARTITIONS)
        self._untrimmed: list[dict[int, bytes]] = []
        """The shards of `_rows` that `trim` has yet to examine."""

    def _translates(self, kind: Kind) -> bool:
        return any(field.name in self._roots for field in kind.translated)

    def fits(self, kind: Kind) -> bool:
        """Whether another version of the kind would list all objects under the same keys."""
        return kind is self.kind or (
            (kind.schema, kind.search) == (self.kind.schema, self.kind.search)
            and not (self._has_unreadable or self._is_translated or self._translates(kind))
            and _untyped_paths(kind) == self.paths
            and _collections(kind) == self.collections
            and (kind.cls is self.kind.cls or self._images.counts(kind.name).keys() <= {kind.schema})
        )

    def row(self, oid: int) -> Row:
        """Return an object's keys."""
        return unpack_keys(self._rows[oid % SHARDS].get(oid, _NO_ROW))

    def keys_in(self, path: str, entry: bytes | None) -> list[bytes]:
        """Return the sorted keys in a row's entry for an order that begins with this path."""
        if entry is None:
            return []
        return unpack_keys(entry) if path in self.collections else [entry]

    # --- changes ---

    def update(self, former: Image | None, image: Image, live: Object | None) -> None:
        """Record an object's new image or deletion; see `KindIndex.update`."""
        self._unread.pop(image.oid, None)
        self._set(image.oid, self._row_of(image))

    def build(self, count: int) -> bool:
        """Add about `count` of the objects that are older than the index. Returns whether any remain."""
        while count > 0:
            self._unread = self._unread or {image.oid: image for image in next(self._batches, ())}
            if not self._unread:
                self.is_complete = True
                return False
            oid, image = self._unread.popitem()
            if partition_of(oid) in self._partitions:
                row = self._row_of(image)
                self._set(oid, row)
                count -= sum(map(len, row)) // WORK_ROW_BYTES
            count -= 1 + len(image.data or b"") // WORK_BYTES
        return True

    def _set(self, oid: int, row: Row) -> None:
        if row == (former := self.row(oid)):
            return
        for (names, order), old, new in zip_longest(self.orders.items(), former, row):
            if old == new:
                continue
            if names[0] in self.collections:
                _replace_keys(order, self.keys_in(names[0], old), self.keys_in(names[0], new))
                continue
            if old:
                order.remove(old)
            if new:
                order.add(new)
        if row:
            self._rows[oid % SHARDS][oid] = pack_keys(row)
        else:
            del self._rows[oid % SHARDS][oid]

    def _row_of(self, image: Image | None) -> Row:
        if image is None or image.data is None or image.kind not in self.stored_as:
            return []
        try:
            fields = self._fields_of(image)
        except _UNREADABLE:  # reported when a handler uses the object
            self._has_unreadable = True
            return []
        if self.collections:
            return self._row_with_collections(image.oid, fields)
        values = {name: encoded(path.read(fields)) for name, path in self.paths.items()}
        oid = image.oid.to_bytes(ID_BYTES)
        return [b"".join(map(values.__getitem__, names)) + oid for names in self.orders]

    def _row_with_collections(self, oid: int, fields: dict[str, Any]) -> Row:
        values = {name: path.read(fields) for name, path in self.paths.items()}
        items = {name: sorted(set(map(encoded, items_in(values[name])))) for name in self.collections}
        row = []
        for first, *others in self.orders:
            suffix = b"".join(encoded(values[name]) for name in others) + oid.to_bytes(ID_BYTES)
            if first in items:
                row.append(pack_keys([item + suffix for item in items[first]]))
            else:
                row.append(encoded(values[first]) + suffix)
        return row

    def _fields_of(self, image: Image) -> dict[str, Any]:
        if image.schema == self.kind.schema and not self._is_translated:
            with suppress(*_UNREADABLE):  # `Kind.read` may recover the object
                return self._decode(image.data)
        fields, stored = self.kind.read(image), read_fields(image, self.kind.stored)
        self.converted.update(
            name for name, path in self.paths.items() if path.read(fields) != path.read(stored)
        )
        return fields

    # --- freeing memory ---

    def keep(self, first: int, last: int) -> None:
        """Let `trim` remove the objects outside this range of partitions, which a split has given away."""
        self._partitions = range(first, last + 1)
        self._untrimmed = list(self._rows.values())

    def trim(self, count: int) -> bool:
        """Examine about `count` objects after `keep`. Returns whether any remain."""
        while self._untrimmed and count > 0:
            rows = self._untrimmed.pop()
            count -= len(rows)
            for oid in [oid for oid in rows if partition_of(oid) not in self._partitions]:
                count -= len(rows[oid]) // WORK_ROW_BYTES
                self._set(oid, [])
        return bool(self._untrimmed)

    def pieces(self) -> list[object]:
        """Return the containers of the index, so that they can be freed one at a time."""
        return [*self._rows.values(), *self.orders.values()]

    # --- invariants ---

    def check_invariants(self) -> None:
        """Assert that the index agrees with the images."""
        while self.build(SHARDS) or self.trim(SHARDS):
            pass
        images = chain.from_iterable(map(self._images.images, self.stored_as))
        rows = {image.oid: row for image in images if (row := self._row_of(image))}
        assert rows == {oid: self.row(oid) for shard in self._rows.values() for oid in shard}, self.kind.name
        for position, (names, order) in enumerate(self.orders.items()):
            keys = sorted(key for row in rows.values() for key in self.keys_in(names[0], row[position]))
            assert list(chain.from_iterable(order.batches(ALL_KEYS))) == keys and order.count(
                ALL_KEYS
            ) == len(keys)

    def check_object(self, oid: int, former: Image | None) -> None:
        """Assert that an object is not listed under outdated keys."""
        assert self.row(oid) in ([], self._row_of(self._images.get(oid))), self.kind.name


def searched_paths(kind: Kind) -> dict[str, FieldPath]:
    """Resolve the paths in a kind's `search`. Raises TypeError."""
    return {name: field_path(kind, name) for name in chain.from_iterable(kind.search)}


def check_collection_sizes(kind: Kind, live: Object, former: Image | None) -> None:
    """Raise ValueError if a searched collection grows beyond the limit.

    One that was larger before its kind searched it is indexed whole, and can still change or shrink.
    """
    for name, path in kind.searched_collections.items():
        size = len(items_in(path.read(live.__dict__)))
        if size <= SEARCH_COLLECTION_ITEMS:
            continue
        if former is None or size > len(items_in(path.read(kind.read(former)))):
            raise ValueError(
                f"kind {kind.name}: {name!r} would have {size} items, but a collection in `search` can have "
                f"at most {SEARCH_COLLECTION_ITEMS}; store each item as an object, and search those"
            )


def _untyped_paths(kind: Kind) -> dict[str, FieldPath]:
    """The classes in the types would keep a former version of the plugin in memory."""
    return {
        name: FieldPath(path.steps, computed=path.computed) for name, path in searched_paths(kind).items()
    }


def _collections(kind: Kind) -> frozenset[str]:
    return frozenset(name for name, path in searched_paths(kind).items() if path.item_type is not None)


def _replace_keys(order: SortedKeys, old: list[bytes], new: list[bytes]) -> None:
    # Sorted, because the order of a set differs between runs, and would decide where chunks split.
    for key in sorted(set(old).difference(new)):
        order.remove(key)
    for key in sorted(set(new).difference(old)):
        order.add(key)


@lru_cache(maxsize=256)
def _decoder(keys: frozenset[str]) -> Callable[[Any], dict[str, Any]]:
    """Return a function that decodes only these fields of an image."""
    declare: Any = TypedDict
    return msgspec.msgpack.Decoder(declare("Searched", dict.fromkeys(keys, Any), total=False)).decode
