"""Secondary indexes: which objects of a kind have a given value in a field, by partition.

Indexes are updated lazily. A changed object is only *marked*, and is read when the index is next used or when
too many are marked. An index is therefore cheap on a backup, yet nearly complete when the backup becomes
primary. A large new index is built in batches with `build` before its first lookup. A lookup reads the
remaining marked objects; if the callback's time limit interrupts it, the next lookup continues there.

To save memory, an index does not remember under which values it lists each object. It reads them from the
former image when the object changes.

Packed tables are omitted until a lookup in their partition, unless the index is searched across partitions.

An `Order` sorts the objects that have equal values in some fields by another field. It is built by the first
query that needs it, so that backups and games without such queries have none.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Set
from functools import lru_cache, partial
from itertools import groupby
from typing import Any

import msgspec
from msgspec.structs import astuple

from connserver import telemetry
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.ids import PARTITIONS, format_oid, partition_of
from connserver.protocol.objects import Object
from partition.objects.schema.kinds import Kind
from partition.objects.search.orders import EVERYTHING, Key, Order, key_of
from partition.objects.tables.columns import Rows
from partition.objects.tables.image_tables import ImageTables

Values = tuple[Any, ...] | None
"""The values of an object's indexed fields; None if it does not exist or cannot be read."""
Ids = int | tuple[int, ...] | set[int]
"""One id, a few, or many. Most values have few ids, and a set takes as much memory as an object."""
Holders = dict[Any, int | tuple[int, ...] | dict[int, Ids]]
"""Value → its ids if they are few, or else partition → ids."""
Columns = tuple[int, ...]
"""Positions in `Values`: of the field by which an order is sorted, and then of those that are equal in it."""
Scope = tuple[Any, ...]
"""The partition of an order, and the values of its equal fields."""

FEW_IDS = 32

BUILD_BATCH_OBJECTS = 128

LARGE_OBJECT_BYTES = 2_048
"""The indexed values of a larger object are remembered, because reading them again would be slow."""

MARKED_OBJECTS = 512
"""This many objects are read, in a few milliseconds, whenever twice as many are marked. An object that
changes constantly is read only then.
"""

_UNREADABLE = (msgspec.DecodeError, ValueError, TypeError, RecursionError)

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__))


class KindIndex:
    """The indexes of one kind: value → partition → ids, for each indexed field.

    `stored_as` lists the image kinds that are read as this kind. `images` has the group's current images.
    """

    def __init__(self, kind: Kind, stored_as: tuple[str, ...], images: ImageTables) -> None:
        self.kind = kind
        self.stored_as = stored_as
        self.fields = tuple(dict.fromkeys((*kind.index, *kind.unique)))
        self._images = images
        self._decode = _decoder(self.fields, *(kind.fields[name].default for name in self.fields))
        self._unlisted: list[list[int]] = []
        """The objects that have yet to be added, in batches from one table each."""
        self._omitted: set[int] = set()
        """The partitions whose objects may be missing, because they have been packed."""
        self._includes_packed = False
        self._missing: list[int] = []
        """The omitted partitions that `build` has yet to add, after `include_packed`."""
        for partition, rows in images.tables(stored_as):
            if rows is None:
                self._omitted.add(partition)
            else:
                self._add_unlisted(rows)
        self._marked: dict[int, None] = {}
        """The changed objects that are still listed under their former values, as an ordered set."""
        self._values: dict[int, Values] = {}
        """The values under which marked and large objects are listed."""
        self._holders: dict[str, Holders] = {name: {} for name in self.fields}
        """By field, in the order of `fields` and therefore of `Values`."""
        self._orders: dict[Columns, dict[Scope, Order]] = {}
        self._partitions = range(PARTITIONS)
        """The partitions that no split has given away."""
        self._untrimmed: dict[str, list[Any] | None] = {}
        """Field → its values that may list objects outside `_partitions`; None means all."""

    def fits(self, kind: Kind) -> bool:
        """Whether another version of the kind would list all objects under the same values."""
        own = self.kind
        if kind is not own and (_is_translated(kind) or _is_translated(own)):
            return False
        return kind.cls is own.cls or (
            (kind.schema, kind.index, kind.unique) == (own.schema, own.index, own.unique)
            and all(kind.fields[name].default == own.fields[name].default for name in self.fields)
            and self._images.counts(kind.name).keys() <= {kind.schema}  # its migrations may differ
        )

    # --- changes ---

    def update(self, former: Image | None, image: Image, live: Object | None) -> None:
        """Record an object's new image or deletion. `live` is the source of the image, if known."""
        oid = image.oid
        if oid in self._marked:
            return
        listed = self._values.pop(oid) if oid in self._values else self._read(former)
        if type(live) is self.kind.cls:
            attributes = live.__dict__
            values = tuple([attributes[name] for name in self.fields])
            if values != listed:
                self._unlist(oid, listed)
                self._list(oid, values)
            if _is_large(image):
                self._values[oid] = values
        else:
            self._values[oid] = listed
            self._marked[oid] = None
            if len(self._marked) >= 2 * MARKED_OBJECTS:
                self.read(MARKED_OBJECTS)

    def read(self, count: int) -> bool:
        """Index about `count` marked or unlisted objects. Returns whether any remain.

        The time limit of a callback may interrupt this at any point. An object stays marked or unlisted until
        it is done, and `_values` covers all entries of a marked object at every step.
        """
        marked, unlisted, known = self._marked, self._unlisted, self._values
        while marked and count > 0:
            oid = next(reversed(marked))
            image = self._images.get(oid)
            values = self._read(image)
            self._unlist(oid, known[oid])
            known[oid] = values
            self._list(oid, values)
            marked.popitem()
            if not _is_large(image):
                del known[oid]
            count -= 1
        while unlisted and count > 0:
            self._list_batch(unlisted[-1])
            count -= len(unlisted.pop())
        return bool(marked or unlisted)

    def build(self, count: int) -> bool:
        """Like `read`, but continue with the objects that `include_packed` has asked for."""
        remaining = count
        while not self.read(count):
            if not self._missing or remaining <= 0:
                return bool(self._missing)
            remaining -= self._include(self._missing.pop())
        return True

    def _add_unlisted(self, rows: Rows) -> None:
        oids, size = list(rows), BUILD_BATCH_OBJECTS
        self._unlisted += [oids[first : first + size] for first in range(0, len(oids), size)]

    def _list_batch(self, oids: list[int]) -> None:
        """Add objects of one partition to a new index. No object is marked."""
        rows = self._read_batch(oids)
        if rows is None:
            for oid in oids:
                self._list(oid, self._read(self._images.get(oid)))
            return
        for holders, values in zip(self._holders.values(), zip(*rows, strict=True), strict=True):
            by_value = defaultdict(list)
            for oid, value in zip(oids, values, strict=True):
                by_value[value].append(oid)
            for value, equal in by_value.items():
                _add(holders, value, equal)

    def _read_batch(self, oids: list[int]) -> list[tuple[Any, ...]] | None:
        """Return the indexed values of objects of one partition, or None if any needs the slower `_read`."""
        if _is_translated(self.kind):
            return None
        try:
            data = self._images.data_of(oids, self.kind.name, self.kind.schema)
            rows = list(map(astuple, map(self._decode, data)))
            hash(tuple(rows))  # TypeError for a stored list or map, which cannot be a key of `Holders`
        except (KeyError, *_UNREADABLE):
            return None
        return rows

    def _read(self, image: Image | None) -> Values:
        """Return the indexed values, or None for an unreadable object, which must not fail lookups."""
        if image is None or image.data is None or image.kind not in self.stored_as:
            return None
        if image.schema == self.kind.schema and not _is_translated(self.kind):
            try:
                values = astuple(self._decode(image.data))
                hash(values)  # as in `_read_batch`
                return values
            except _UNREADABLE:
                pass  # `Kind.read` recovers the object, or says what is wrong with it
        try:
            stored = self.kind.read(image)
            values = tuple([stored.get(name, self.kind.fields[name].default) for name in self.fields])
            hash(values)
        except (PluginLoadError, TypeError) as error:
            limited_log.error("object.unreadable", object=format_oid(image.oid), reason=str(error))
            return None
        return values

    def _list(self, oid: int, values: Values) -> None:
        for holders, value in zip(self._holders.values(), values or (), strict=False):
            _add(holders, value, [oid])
        if self._orders and values:
            self._update_orders(oid, values, is_listed=True)

    def _unlist(self, oid: int, values: Values) -> None:
        for holders, value in zip(self._holders.values(), values or (), strict=False):
            _remove(holders, value, oid)
        if self._orders and values:
            self._update_orders(oid, values, is_listed=False)

    def _update_orders(self, oid: int, values: tuple[Any, ...], *, is_listed: bool) -> None:
        for columns, orders in self._orders.items():
            scope = _scope(columns, oid, values)
            if (order := orders.get(scope)) is not None:
                order.set(key_of(values[columns[0]], oid), is_listed=is_listed)
                if not order:
                    del orders[scope]

    # --- packed tables ---

    def include_packed(self) -> None:
        """List packed objects too from now on, as `partitions` requires. `build` adds the omitted ones."""
        if not self._includes_packed:
            self._missing = list(self._omitted)
            self._includes_packed = True

    def _include(self, partition: int) -> int:
        """Have `read` add the objects of an omitted partition, and return their number."""
        tables = [rows for _, _, rows in self._images.peek(self.stored_as, partition)]
        for rows in tables:
            self._add_unlisted(rows)
        self._omitted.discard(partition)
        return sum(map(len, tables))

    def on_pack(self, kind: str, schema: int, partition: int, rows: Rows) -> None:
        """Free the entries of a table that is being packed. Its objects stay in their orders."""
        for oid in rows.keys() & self._marked.keys():  # reading them later would unpack the table
            self._unlist(oid, self._values.pop(oid))
            self._list(oid, self._read(Image(oid, kind, schema, rows[oid])))
            del self._marked[oid]
        if self._includes_packed:
            return
        self._omitted.add(partition)
        for oid, data in rows.items():
            values = self._values.pop(oid, None) or self._read(Image(oid, kind, schema, data))
            for holders, value in zip(self._holders.values(), values or (), strict=False):
                if value in holders:
                    _remove(holders, value, oid)

    # --- splits ---

    def keep(self, first: int, last: int) -> None:
        """Ignore the objects outside this range of partitions from now on. `trim` frees their entries."""
        self._partitions = range(first, last + 1)
        self._untrimmed = dict.fromkeys(self.fields)
        for oid in [oid for oid in self._values if partition_of(oid) not in self._partitions]:
            self._marked.pop(oid, None)
            del self._values[oid]
        for orders in self._orders.values():
            for scope in [scope for scope in orders if scope[0] not in self._partitions]:
                del orders[scope]

    def trim(self, count: int) -> bool:
        """Remove the ignored objects from the entries of up to `count` values. Returns whether any remain."""
        for name, values in self._untrimmed.items():
            holders = self._holders[name]
            if values is None:
                values = self._untrimmed[name] = list(holders)
            while values and count > 0:
                count -= _trim(holders, values.pop(), self._partitions)
            if values:
                return True
        self._untrimmed = {}
        return False

    # --- lookups ---

    def holders(self, name: str, value: Any, partition: int) -> set[int]:
        """The ids of the objects in a partition whose field has this value."""
        # `ids_in` unpacks the partition, so that the entries are freed when it is packed again.
        if partition in self._omitted and self._images.ids_in(self.stored_as, partition):
            self._include(partition)
        entry = self._entry(name, value)
        if isinstance(entry, dict):
            ids = entry.get(partition, ())
            return ids if isinstance(ids, set) else set(_members(ids))
        return {oid for oid in _members(entry) if oid >> 48 == partition}

    def holders_of_all(self, equal: Mapping[str, Any], partition: int) -> Set[int]:
        """The ids of the objects in a partition whose fields have all these values."""
        if not equal:
            return self._images.ids_in(self.stored_as, partition)
        return set.intersection(*[self.holders(name, value, partition) for name, value in equal.items()])

    def order(
        self, name: str, equal: Mapping[str, Any], partition: int, oids: Iterable[int] | None = None
    ) -> Order:
        """The objects of `holders_of_all`, or only some `oids` of them, sorted by a field."""
        while self._marked or self._unlisted:
            self.read(MARKED_OBJECTS)
        names = sorted(equal)
        columns, scope = tuple(map(self.fields.index, (name, *names))), (partition, *map(equal.get, names))
        order = self._orders.get(columns, {}).get(scope) if oids is None else Order(oids)
        if order is None:
            order = Order(self.holders_of_all(equal, partition))
            if len(order) > FEW_IDS:  # or clients could fill the memory by asking for values that nothing has
                self._orders.setdefault(columns, {})[scope] = order
        order.complete(partial(self._keys, columns, scope))
        return order

    def _keys(self, columns: Columns, scope: Scope, oids: list[int]) -> list[Key]:
        rows = self._read_batch(oids) or map(self._read, map(self._images.get, oids))
        return [
            key_of(values[columns[0]], oid)
            for oid, values in zip(oids, rows, strict=True)
            if values and (len(columns) == 1 or _scope(columns, oid, values) == scope)
        ]

    def partitions(self, name: str, value: Any) -> list[int]:
        """The partitions with an object whose field has this value."""
        self.include_packed()
        while self._missing:
            self.build(MARKED_OBJECTS)
        entry = self._entry(name, value)
        partitions = entry if isinstance(entry, dict) else set(map(partition_of, _members(entry)))
        return list(filter(self._partitions.__contains__, partitions) if self._untrimmed else partitions)

    def _entry(self, name: str, value: Any) -> int | tuple[int, ...] | dict[int, Ids]:
        while self._marked or self._unlisted:
            self.read(MARKED_OBJECTS)
        return self._holders[name].get(value, ())

    def check_invariants(self) -> None:
        """Assert that the index equals one that is rebuilt from the images."""
        fresh = KindIndex(self.kind, self.stored_as, self._images)
        fresh.include_packed()
        while fresh.build(MARKED_OBJECTS) or self.read(MARKED_OBJECTS) or self.trim(MARKED_OBJECTS):
            pass
        for oid, values in self._values.items():
            assert values == self._read(self._images.get(oid)), self.kind.name
        for name in self.fields:
            listed, expected = _pairs(self._holders[name]), _pairs(fresh._holders[name])
            assert listed <= expected and all(self._holders[name].values()), self.kind.name
            assert {oid >> 48 for _, oid in expected - listed} <= self._omitted, self.kind.name
        for columns, orders in self._orders.items():
            name, *names = (self.fields[column] for column in columns)
            for partition, *equal in orders:
                arguments = name, dict(zip(names, equal, strict=True)), partition
                own, rebuilt = (list(index.order(*arguments).between(*EVERYTHING)) for index in (self, fresh))
                assert own == rebuilt, (self.kind.name, arguments)

    def check_object(self, oid: int, former: Image | None) -> None:
        """Assert that an object is listed under its values, and no longer under those of a former image."""
        current = set(zip(self.fields, self._read(self._images.get(oid)) or (), strict=False))
        for name, value in current.union(zip(self.fields, self._read(former) or (), strict=False)):
            is_listed = oid in self.holders(name, value, partition_of(oid))
            assert is_listed == ((name, value) in current), (self.kind.name, name, value)


@lru_cache(maxsize=1_024, typed=True)
def _decoder(fields: tuple[str, ...], *defaults: Any) -> Callable[[bytes], msgspec.Struct]:
    """Return a function that decodes only these fields of an image, which is much faster than all."""

    def declared(name: str) -> Any:
        default = defaults[fields.index(name)]
        return msgspec.field(name=name, default_factory=lambda: default)

    members = [(f"field{number}", Any, declared(name)) for number, name in enumerate(fields)]
    return msgspec.msgpack.Decoder(msgspec.defstruct("Indexed", members, gc=False)).decode


def _scope(columns: Columns, oid: int, values: tuple[Any, ...]) -> Scope:
    return (oid >> 48, *map(values.__getitem__, columns[1:]))


def _is_large(image: Image | None) -> bool:
    return image is not None and image.data is not None and len(image.data) > LARGE_OBJECT_BYTES


def _members(ids: Ids) -> Collection[int]:
    return (ids,) if isinstance(ids, int) else ids


def _pairs(holders: Holders) -> set[tuple[Any, int]]:
    """Return every value with each of its ids."""
    return {
        (value, oid)
        for value, entry in holders.items()
        for ids in (entry.values() if isinstance(entry, dict) else [entry])
        for oid in _members(ids)
    }


def _few(oids: list[int]) -> int | tuple[int, ...]:
    return oids[0] if len(oids) == 1 else tuple(oids)


def _is_translated(kind: Kind) -> bool:
    """Whether a type migration can change an indexed value."""
    return bool(kind.translated) and any(each.name in kind.index + kind.unique for each in kind.translated)


# The time limit can interrupt `_add` and `_remove` at any point, so both are idempotent.


def _add(holders: Holders, value: Any, oids: list[int]) -> None:
    """Add ids that are all in one partition."""
    entry = holders.get(value)
    if isinstance(entry, dict):
        _add_to_partition(entry, oids)
        return
    if entry is not None:
        oids = list({*_members(entry), *oids})
    if len(oids) <= FEW_IDS:
        holders[value] = _few(oids)
        return
    by_partition: dict[int, Ids] = {}
    for _, neighbors in groupby(sorted(oids), partition_of):
        _add_to_partition(by_partition, list(neighbors))
    holders[value] = by_partition


def _add_to_partition(entry: dict[int, Ids], oids: list[int]) -> None:
    partition = oids[0] >> 48
    ids = entry.get(partition)
    if isinstance(ids, set):
        ids.update(oids)
        return
    if ids is not None:
        oids = list({*_members(ids), *oids})
    entry[partition] = _few(oids) if len(oids) <= FEW_IDS else set(oids)


def _remove(holders: Holders, value: Any, oid: int) -> None:
    entry = holders.get(value, ())
    if isinstance(entry, dict):
        ids = entry.get(partition_of(oid), ())
        if isinstance(ids, set) and len(ids) > 1:
            ids.discard(oid)
        elif others := [other for other in _members(ids) if other != oid]:
            entry[partition_of(oid)] = _few(others)
        else:
            entry.pop(partition_of(oid), None)
        if not entry:
            del holders[value]
    elif others := [other for other in _members(entry) if other != oid]:
        holders[value] = _few(others)
    else:
        holders.pop(value, None)


def _trim(holders: Holders, value: Any, partitions: range) -> int:
    """Remove the ids outside these partitions from a value's entry. Returns the amount of work."""
    entry = holders.get(value, ())
    if isinstance(entry, dict):
        if inside := {number: ids for number, ids in entry.items() if number in partitions}:
            holders[value] = inside
        else:
            del holders[value]
        return len(entry)
    if oids := [oid for oid in _members(entry) if partition_of(oid) in partitions]:
        holders[value] = _few(oids)
    else:
        holders.pop(value, None)
    return 1
