"""The images of a group in memory, in a form that suits millions of them.

An object costs only its id, its data and one dictionary entry: the objects of a partition that have the same
kind and schema share a *table*, and an `Image` is created when one is asked for. Taking a snapshot and giving
partitions away take time in proportion to the number of tables, not of objects.

Invariants: an id is in at most one table, and no table is empty. Rows that a snapshot refers to never change;
the table gets a copy at its next write.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Set
from heapq import nsmallest
from itertools import chain, repeat

from msgspec import Struct, field

from connserver.cluster.messages import Image
from connserver.protocol.ids import partition_of

BATCH_OBJECTS = 1_000
"""The approximate size of the batches that `ImageTables.batches` yields."""

Rows = dict[int, bytes]
"""Object id → data."""


class _Column(Struct, eq=False):
    """All objects of one kind and schema: their tables by partition, and their number."""

    kind: str
    schema: int
    tables: dict[int, _Table] = field(default_factory=dict)
    count: int = 0


class _Table(Struct, eq=False, gc=False):
    """The objects of one column in one partition. `size` is the total length of their data.

    `snapshots` is the number of snapshots that had been taken when `rows` was created.
    """

    kind: str
    schema: int
    rows: Rows
    snapshots: int
    size: int = 0


class ImageSnapshot:
    """Images as of one moment. Any thread can iterate over them, repeatedly, while the tables change."""

    def __init__(self, parts: Iterable[tuple[str, int, list[Rows]]] = ()) -> None:
        self._parts = [part for part in parts if part[2]]

    def __iter__(self) -> Iterator[Image]:
        return chain.from_iterable(_images(*part) for part in self._parts)

    def __add__(self, other: ImageSnapshot) -> ImageSnapshot:
        return ImageSnapshot((kind, schema, [*rows]) for kind, schema, rows in (*self._parts, *other._parts))

    def __bool__(self) -> bool:
        return bool(self._parts)

    def discard(self, count: int) -> None:
        """Drop about `count` images. Freeing a large snapshot at once would block the worker."""
        while self._parts and count > 0:
            tables = self._parts[-1][2]
            count -= len(tables.pop())
            if not tables:
                self._parts.pop()


class ImageTables:
    """Images by id, by kind and by partition. `size` is the total length of their data."""

    def __init__(self) -> None:
        self._in_partition: dict[int, tuple[_Table, ...]] = {}
        self._columns: dict[str, dict[int, _Column]] = {}
        """Kind → schema → column."""
        self._snapshots = 0
        self.size = 0

    # --- one object ---

    def __contains__(self, oid: int) -> bool:
        return self.data(oid) is not None

    def get(self, oid: int) -> Image | None:
        """Return the image of an object, or None if it does not exist."""
        for table in self._in_partition.get(oid >> 48, ()):
            if oid in table.rows:
                return Image(oid, table.kind, table.schema, table.rows[oid])
        return None

    def __getitem__(self, oid: int) -> Image:
        image = self.get(oid)
        if image is None:
            raise KeyError(oid)
        return image

    def data(self, oid: int) -> bytes | None:
        """Return the data of an object, or None if it does not exist."""
        for table in self._in_partition.get(oid >> 48, ()):
            if oid in table.rows:
                return table.rows[oid]
        return None

    def put(self, image: Image) -> Image | None:
        """Set an object's image, or delete the object if the image has no data. Return the former image."""
        oid, data = image.oid, image.data
        target = source = None
        for table in self._in_partition.get(oid >> 48, ()):
            if oid in table.rows:
                source = table
            if table.kind == image.kind and table.schema == image.schema:
                target = table
        former = None if source is None else Image(oid, source.kind, source.schema, source.rows[oid])
        if source is not None and (data is None or source is not target):
            self._remove(source, oid)
        if data is None:
            return former
        if target is None:
            target = self._new_table(image)
        elif target.snapshots != self._snapshots:
            self._unshare(target)
        if source is target:
            growth = len(data) - len(target.rows[oid])
        else:
            growth = len(data)
            self._columns[image.kind][image.schema].count += 1
        target.rows[oid] = data
        target.size += growth
        self.size += growth
        return former

    def add_new(self, images: Iterable[Image]) -> list[Image]:
        """Add the images of objects that do not exist yet, faster than `put`. Return the other images."""
        others = []
        in_partition, columns = self._in_partition, self._columns
        for image in images:
            oid, kind, data = image.oid, image.kind, image.data
            target = None
            for table in in_partition.get(oid >> 48, ()):
                if oid in table.rows:
                    data = None
                elif table.kind == kind and table.schema == image.schema:
                    target = table
            if data is None:
                others.append(image)
                continue
            if target is None:
                target = self._new_table(image)
            elif target.snapshots != self._snapshots:
                self._unshare(target)
            target.rows[oid] = data
            target.size += len(data)
            self.size += len(data)
            columns[kind][target.schema].count += 1
        return others

    def _new_table(self, image: Image) -> _Table:
        partition, columns = partition_of(image.oid), self._columns.setdefault(image.kind, {})
        column = columns.get(image.schema)
        if column is None:
            column = columns[image.schema] = _Column(image.kind, image.schema)
        table = column.tables[partition] = _Table(column.kind, column.schema, {}, self._snapshots)
        self._in_partition[partition] = (*self._in_partition.get(partition, ()), table)
        return table

    def _unshare(self, table: _Table) -> None:
        table.rows = table.rows.copy()
        table.snapshots = self._snapshots

    def _remove(self, table: _Table, oid: int) -> None:
        if table.snapshots != self._snapshots:
            self._unshare(table)
        size = len(table.rows.pop(oid))
        table.size -= size
        self.size -= size
        column = self._columns[table.kind][table.schema]
        column.count -= 1
        if table.rows:
            return
        partition = partition_of(oid)
        del column.tables[partition]
        self._drop_if_empty(column)
        if others := tuple(other for other in self._in_partition.pop(partition) if other is not table):
            self._in_partition[partition] = others

    def _drop_if_empty(self, column: _Column) -> None:
        if not column.tables:
            del self._columns[column.kind][column.schema]
        if not self._columns[column.kind]:
            del self._columns[column.kind]

    # --- all objects ---

    def __len__(self) -> int:
        return sum(column.count for column in self._all_columns())

    def _all_columns(self) -> list[_Column]:
        return [column for columns in self._columns.values() for column in columns.values()]

    def snapshot(self) -> ImageSnapshot:
        """Return all images as they are now, without copying them."""
        self._snapshots += 1
        return ImageSnapshot(
            (column.kind, column.schema, [table.rows for table in column.tables.values()])
            for column in self._all_columns()
        )

    def keep(self, first: int, last: int) -> ImageSnapshot:
        """Remove and return the objects outside this range of partitions."""
        outside = {number for number in self._in_partition if not first <= number <= last}
        removed = []
        for column in self._all_columns() if outside else ():
            tables = list(map(column.tables.pop, outside.intersection(column.tables)))
            rows = [table.rows for table in tables]
            column.count -= sum(map(len, rows))
            self.size -= sum([table.size for table in tables])
            self._drop_if_empty(column)
            removed.append((column.kind, column.schema, rows))
        for partition in outside:
            del self._in_partition[partition]
        return ImageSnapshot(removed)

    # --- by kind and partition ---

    def kinds(self) -> list[str]:
        """Return the kinds that have objects."""
        return list(self._columns)

    def counts(self, kind: str) -> dict[int, int]:
        """Return the number of objects of a kind in each schema."""
        return {schema: column.count for schema, column in self._columns.get(kind, {}).items()}

    def _columns_of(self, kinds: Iterable[str]) -> list[_Column]:
        return [column for kind in kinds for column in self._columns.get(kind, {}).values()]

    def partitions(self, kinds: Iterable[str]) -> list[int]:
        """Return the partitions that have objects of these kinds, in order."""
        return sorted(set(chain.from_iterable(column.tables for column in self._columns_of(kinds))))

    def ids(self, kinds: Iterable[str]) -> list[int]:
        """Return the ids of all objects of these kinds, in any order."""
        columns = self._columns_of(kinds)
        return list(chain.from_iterable([table.rows for one in columns for table in one.tables.values()]))

    def id_batches(self, kinds: Iterable[str], size: int) -> list[list[int]]:
        """Return the ids of all objects of these kinds, in lists of at most `size` from one table each."""
        batches = []
        for column in self._columns_of(kinds):
            for table in column.tables.values():
                oids = list(table.rows)
                if len(oids) <= size:
                    batches.append(oids)
                else:
                    batches += [oids[first : first + size] for first in range(0, len(oids), size)]
        return batches

    def data_of(self, oids: list[int], kind: str, schema: int) -> list[bytes]:
        """Return the data of objects in one partition; KeyError unless all have this kind and schema."""
        rows = self._columns[kind][schema].tables[oids[0] >> 48].rows
        return list(map(rows.__getitem__, oids))

    def ids_in(self, kinds: Iterable[str], partition: int) -> Set[int]:
        """Return the ids of a partition's objects of these kinds, which are valid until the next change."""
        tables = [
            column.tables[partition].rows for column in self._columns_of(kinds) if partition in column.tables
        ]
        return tables[0].keys() if len(tables) == 1 else set(chain.from_iterable(tables))

    def images(self, kind: str, schema: int) -> Iterator[Image]:
        """Yield the images of a kind and schema, in any order. They must not change meanwhile."""
        return _images(kind, schema, [table.rows for table in self._columns[kind][schema].tables.values()])

    def page(self, kinds: list[str], after: int, count: int) -> list[Image]:
        """Return the first `count` images of these kinds with ids above `after`."""
        oids: list[int] = []
        for partition in self._partitions_after(kinds, after):
            oids += nsmallest(count - len(oids), filter(after.__lt__, self.ids_in(kinds, partition)))
            if len(oids) == count:
                break
        return [self[oid] for oid in oids]

    def batches(self, kinds: list[str], after: int) -> Iterator[list[Image]]:
        """Yield the images of these kinds with ids above `after`, in order. They may change meanwhile."""
        batch: list[Image] = []
        for partition in self._partitions_after(kinds, after):
            oids = sorted(self.ids_in(kinds, partition))
            for first in range(bisect_right(oids, after), len(oids), BATCH_OBJECTS):
                batch += filter(None, map(self.get, oids[first : first + BATCH_OBJECTS]))
                if len(batch) >= BATCH_OBJECTS:
                    yield batch
                    batch = []
        if batch:
            yield batch

    def _partitions_after(self, kinds: list[str], after: int) -> list[int]:
        """Return the partitions that can have objects of these kinds with ids above `after`, in order."""
        partitions = self.partitions(kinds)
        return partitions[bisect_right(partitions, partition_of(max(after, 0)) - 1) :]

    def check_invariants(self) -> None:
        """Assert that both directories list the same tables, and that the counts and sizes are correct."""
        listed = {}
        for kind, columns in self._columns.items():
            assert columns, kind
            for schema, column in columns.items():
                assert column.tables and (column.kind, column.schema) == (kind, schema)
                assert column.count == sum(len(table.rows) for table in column.tables.values())
                for partition, table in column.tables.items():
                    assert set(map(partition_of, table.rows)) == {partition}, (kind, partition)
                    assert table.size == sum(map(len, table.rows.values()))
                    listed[table] = partition
        assert listed == {table: number for number, tables in self._in_partition.items() for table in tables}
        assert self.size == sum(table.size for table in listed)
        assert len(self) == len(set(self.ids(self._columns)))


def _images(kind: str, schema: int, tables: list[Rows]) -> Iterator[Image]:
    data = chain.from_iterable(map(dict.values, tables))
    return map(Image, chain.from_iterable(tables), repeat(kind), repeat(schema), data)
