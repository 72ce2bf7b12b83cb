"""The images of a group in memory, in a form that suits millions of them.

An object costs only its id, its data and one dictionary entry: the objects of a partition that have the same
kind and schema share a *table*, and an `Image` is created when one is asked for. Tables are listed by *block*
of 256 partitions, so that a split, for which players wait, gives whole blocks away without visiting them.

Invariants: an id is in at most one table, and no table is empty. A table that a snapshot refers to never
changes; the next write replaces it with a copy.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from heapq import nsmallest
from itertools import chain, repeat

from msgspec import Struct, field
from msgspec.structs import replace

from connserver.cluster.messages import Image
from connserver.protocol.ids import PARTITIONS, partition_of

BATCH_OBJECTS = 1_000
"""The approximate size of the batches that `ImageTables.batches` yields."""

BLOCK_PARTITIONS = 256
"""For speed, an id's partition is written as `oid >> 48` in this module, and its block as `oid >> 56`."""


class _Table(Struct, eq=False, gc=False):
    """The data of the objects of one kind and schema in one partition, by id.

    `snapshots` is the number of snapshots that had been taken when the table was created.
    """

    kind: str
    schema: int
    rows: dict[int, bytes]
    snapshots: int


class _Column(Struct, eq=False):
    """The tables of one kind and schema in one block, by partition, with the totals of their objects."""

    kind: str
    schema: int
    block: int
    tables: dict[int, _Table] = field(default_factory=dict)
    count: int = 0
    size: int = 0

    def images(self) -> Iterator[Image]:
        rows = [table.rows for table in self.tables.values()]
        data = chain.from_iterable(map(dict.values, rows))
        return map(Image, chain.from_iterable(rows), repeat(self.kind), repeat(self.schema), data)


_Block = dict[int, tuple[_Table, ...]]
"""Partition → its tables."""


class ImageSnapshot:
    """Images as of one moment. Any thread can iterate over them, repeatedly, while the store changes.

    `blocks` are only kept until `discard`, because even freeing them takes long.
    """

    def __init__(self, columns: Iterable[_Column] = (), blocks: Iterable[_Block] = ()) -> None:
        self._columns = list(columns)
        self._blocks = list(blocks)

    def __iter__(self) -> Iterator[Image]:
        return chain.from_iterable(map(_Column.images, self._columns))

    def __add__(self, other: ImageSnapshot) -> ImageSnapshot:
        return ImageSnapshot(self._columns + other._columns, self._blocks + other._blocks)

    def __bool__(self) -> bool:
        return bool(self._columns)

    def discard(self, count: int) -> None:
        """Drop about `count` images. Freeing a large snapshot at once would block the worker."""
        while self._columns and count > 0:
            count -= len(self._blocks.pop()) if self._blocks else self._columns.pop().count


class ImageTables:
    """Images by id, by kind and by partition. `size` is the total length of their data."""

    def __init__(self) -> None:
        self._blocks: list[_Block] = [{} for _ in range(PARTITIONS // BLOCK_PARTITIONS)]
        self._columns: dict[str, dict[tuple[int, int], _Column]] = {}
        """Kind → (schema, block) → column."""
        self._snapshots = 0
        self._count = 0
        self.size = 0

    # --- one object ---

    def __contains__(self, oid: int) -> bool:
        return self._table_of(oid) is not None

    def _table_of(self, oid: int) -> _Table | None:
        for table in self._blocks[oid >> 56 & 0xFF].get(oid >> 48, ()):
            if oid in table.rows:
                return table
        return None

    def get(self, oid: int) -> Image | None:
        """Return the image of an object, or None if it does not exist."""
        table = self._table_of(oid)
        return None if table is None else Image(oid, table.kind, table.schema, table.rows[oid])

    def __getitem__(self, oid: int) -> Image:
        image = self.get(oid)
        if image is None:
            raise KeyError(oid)
        return image

    def size_of(self, oid: int) -> int:
        """Return the length of an object's data, or 0 if it does not exist."""
        table = self._table_of(oid)
        return 0 if table is None else len(table.rows[oid])

    def put(self, images: Iterable[Image], replaced: list[Image] | None = None) -> None:
        """Set the images of objects, and delete those without data. Former images are added to `replaced`.

        A run of images that replace rows of one table needs only one search for that table.
        """
        rows: dict[int, bytes] = {}
        for image in images:
            oid, kind, data = image.oid, image.kind, image.data
            former = rows.get(oid)
            if former is None:
                target = None
                for table in self._blocks[oid >> 56].get(oid >> 48, ()):
                    if oid in table.rows:
                        former = table.rows[oid]
                        break
                    if table.kind == kind and table.schema == image.schema:
                        target = table
                else:
                    if data is None:
                        rows = {}
                        continue
                    table = target or self._new_table(image)
                column = self._columns[table.kind][table.schema, oid >> 56]
                if table.snapshots != self._snapshots:
                    table = self._unshare(column, oid >> 48)
                rows = table.rows
            if former is None:
                assert data is not None
                growth = len(data)
                column.count += 1
                self._count += 1
            else:
                if replaced is not None:
                    replaced.append(Image(oid, table.kind, table.schema, former))
                if data is None or table.kind != kind or table.schema != image.schema:
                    self._remove(column, table, oid)
                    if data is not None:
                        self.put((image,))
                    continue
                growth = len(data) - len(former)
            rows[oid] = data
            column.size += growth
            self.size += growth

    def _new_table(self, image: Image) -> _Table:
        partition, block = image.oid >> 48, image.oid >> 56
        columns = self._columns.setdefault(image.kind, {})
        column = columns.get((image.schema, block))
        if column is None:
            column = columns[image.schema, block] = _Column(image.kind, image.schema, block)
        table = column.tables[partition] = _Table(column.kind, column.schema, {}, self._snapshots)
        self._blocks[block][partition] = (*self._blocks[block].get(partition, ()), table)
        return table

    def _unshare(self, column: _Column, partition: int) -> _Table:
        """Replace a table that a snapshot may refer to with a copy."""
        shared, block = column.tables[partition], self._blocks[column.block]
        copy = column.tables[partition] = replace(shared, rows=shared.rows.copy(), snapshots=self._snapshots)
        block[partition] = tuple(copy if table is shared else table for table in block[partition])
        return copy

    def _remove(self, column: _Column, table: _Table, oid: int) -> None:
        self._subtract(column, 1, len(table.rows.pop(oid)))
        if not table.rows:
            partition, block = oid >> 48, self._blocks[column.block]
            del column.tables[partition]
            others = list(block.pop(partition))
            others.remove(table)
            if others:
                block[partition] = tuple(others)

    def _subtract(self, column: _Column, count: int, size: int) -> None:
        """Count objects as removed from a column, and drop the column if they were its last."""
        column.count -= count
        column.size -= size
        self._count -= count
        self.size -= size
        if not column.count:
            del self._columns[column.kind][column.schema, column.block]
            if not self._columns[column.kind]:
                del self._columns[column.kind]

    # --- all objects ---

    def __len__(self) -> int:
        return self._count

    def snapshot(self) -> ImageSnapshot:
        """Return all images as they are now, without copying them."""
        self._snapshots += 1
        return ImageSnapshot(
            replace(one, tables=one.tables.copy()) for one in self._columns_of(self._columns)
        )

    def keep(self, first: int, last: int) -> ImageSnapshot:
        """Remove and return the objects outside this range of partitions."""
        columns, blocks = [], []
        touched = range(first // BLOCK_PARTITIONS, last // BLOCK_PARTITIONS + 1)
        for column in self._columns_of(self._columns):
            if column.block not in touched:
                removed = replace(column)
            elif column.block in (touched[0], touched[-1]):
                removed = _cut(column, range(first, last + 1))
            else:
                continue
            if removed.count:
                self._subtract(column, removed.count, removed.size)
                columns.append(removed)
        for number, block in enumerate(self._blocks):
            if block and number not in touched:
                blocks.append(block)
                self._blocks[number] = {}
            elif number in (touched[0], touched[-1]):
                self._blocks[number] = {at: tables for at, tables in block.items() if first <= at <= last}
        return ImageSnapshot(columns, blocks)

    # --- by kind and partition ---

    def kinds(self) -> list[str]:
        """Return the kinds that have objects."""
        return list(self._columns)

    def _columns_of(self, kinds: Iterable[str]) -> list[_Column]:
        return [column for kind in kinds for column in self._columns.get(kind, {}).values()]

    def counts(self, kind: str) -> dict[int, int]:
        """Return the number of objects of a kind in each schema."""
        counts: Counter[int] = Counter()
        for column in self._columns_of([kind]):
            counts[column.schema] += column.count
        return dict(counts)

    def partitions(self, kinds: Iterable[str]) -> list[int]:
        """Return the partitions that have objects of these kinds, in order."""
        return sorted(set(chain.from_iterable(column.tables for column in self._columns_of(kinds))))

    def _rows_of(self, kinds: Iterable[str]) -> list[dict[int, bytes]]:
        return [table.rows for column in self._columns_of(kinds) for table in column.tables.values()]

    def ids(self, kinds: Iterable[str]) -> list[int]:
        """Return the ids of all objects of these kinds, in any order."""
        return list(chain.from_iterable(self._rows_of(kinds)))

    def id_batches(self, kinds: Iterable[str], size: int) -> list[list[int]]:
        """Return the ids of all objects of these kinds, in lists of at most `size` from one table each."""
        batches = []
        for oids in map(list, self._rows_of(kinds)):
            if len(oids) <= size:
                batches.append(oids)
            else:
                batches += [oids[first : first + size] for first in range(0, len(oids), size)]
        return batches

    def rows(self, kind: str) -> tuple[Iterator[int], Iterator[bytes]]:
        """Like `images`, but return only the ids and the data."""
        rows = self._rows_of([kind])
        return chain.from_iterable(rows), chain.from_iterable(map(dict.values, rows))

    def by_kind(self, oids: Iterable[int]) -> dict[str, list[int]]:
        """Group ids by the kinds of their objects, omitting those that do not exist."""
        groups: dict[str, list[int]] = {}
        rows: dict[int, bytes] = {}
        group: list[int] = []
        for oid in oids:
            if oid not in rows:
                if (table := self._table_of(oid)) is None:
                    continue
                rows, group = table.rows, groups.setdefault(table.kind, [])
            group.append(oid)
        return groups

    def table(self, kind: str, schema: int, partition: int) -> Mapping[int, bytes]:
        """Return the data of a table's objects by id, which is valid until the next change."""
        for table in self._blocks[partition // BLOCK_PARTITIONS].get(partition, ()):
            if table.kind == kind and table.schema == schema:
                return table.rows
        return {}

    def data_of(self, oids: list[int], kind: str, schema: int) -> list[bytes]:
        """Return the data of objects in one partition; KeyError unless all have this kind and schema."""
        rows = self._columns[kind][schema, oids[0] >> 56].tables[oids[0] >> 48].rows
        return list(map(rows.__getitem__, oids))

    def ids_in(self, kinds: Collection[str], partition: int) -> Set[int]:
        """Return the ids of a partition's objects of these kinds, which are valid until the next change."""
        tables = self._blocks[partition // BLOCK_PARTITIONS].get(partition, ())
        rows = [table.rows for table in tables if table.kind in kinds]
        return rows[0].keys() if len(rows) == 1 else set(chain.from_iterable(rows))

    def images(self, kind: str, schema: int | None = None) -> Iterator[Image]:
        """Yield the images of a kind or of one schema, in any order. They must not change meanwhile."""
        columns = [column for column in self._columns_of([kind]) if schema in (None, column.schema)]
        return chain.from_iterable(map(_Column.images, columns))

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
        """Assert that blocks and columns list the same tables, and that the totals are correct."""
        columns = self._columns_of(self._columns)
        for column in columns:
            assert self._columns[column.kind][column.schema, column.block] is column
            assert column.count and (column.count, column.size) == _totals(column.tables.values())
            for partition, table in column.tables.items():
                assert set(map(partition_of, table.rows)) == {partition}, (column.kind, partition)
        assert all(self._columns.values())
        assert {table: at for column in columns for at, table in column.tables.items()} == {
            table: at
            for block in filter(None, self._blocks)
            for at, tables in block.items()
            for table in tables
        }
        assert self.size == sum(column.size for column in columns)
        assert self._count == sum(column.count for column in columns) == len(set(self.ids(self._columns)))


def _cut(column: _Column, partitions: range) -> _Column:
    """Remove a column's tables outside these partitions, and return them as a new column."""
    tables = {at: column.tables.pop(at) for at in list(column.tables) if at not in partitions}
    return _Column(column.kind, column.schema, column.block, tables, *_totals(tables.values()))


def _totals(tables: Iterable[_Table]) -> tuple[int, int]:
    """Return the number and the size of the objects in these tables."""
    sizes = [len(data) for table in tables for data in table.rows.values()]
    return len(sizes), sum(sizes)
