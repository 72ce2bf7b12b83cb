"""The images of a group in memory, in a form that suits millions of them.

An `Image` is created when one is asked for; see `columns` for what is kept. Tables are listed by *block* of
256 partitions, so that a split, for which players wait, gives whole blocks away without visiting them.

Access by id or by partition unpacks all tables of that partition, until it is idle again. Scans of a kind
leave the tables packed.

Invariants: an id is in at most one table, and no table is empty. A table that a snapshot refers to never
changes; the next write replaces it with a copy. Reads never pack, because a callback's time limit can
interrupt them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from heapq import nsmallest
from itertools import chain
from math import ceil

from msgspec.structs import replace

from connserver.cluster.messages import Image
from connserver.protocol.ids import PARTITIONS, partition_of
from partition.objects.tables.columns import (
    Column,
    Rows,
    Table,
    can_pack,
    pack_rows,
    rows_of,
    totals,
    unpack_rows,
)

BATCH_OBJECTS = 1_000
"""The approximate size of the batches that `ImageTables.batches` yields."""

BLOCK_PARTITIONS = 256
"""For speed, an id's partition is written as `oid >> 48` in this module, and its block as `oid >> 56`."""

ALLOWANCE_BYTES = 8 << 20
"""The most packed data that is unpacked, and stays so, between two calls of `allow_growth`."""
EXCESS_BYTES = 256 << 10
"""Beyond the allowance, only this much of the most recently unpacked data stays unpacked."""
UNPACKED_FACTOR = 4
"""Packed data takes about this many times its size when it is unpacked, indexed and in use."""


class ImageSnapshot:
    """Images as of one moment. Any thread can iterate over them, repeatedly, while the store changes."""

    def __init__(self, columns: Iterable[Column] = ()) -> None:
        self._columns = list(columns)

    def __iter__(self) -> Iterator[Image]:
        return chain.from_iterable(map(Column.images, self._columns))

    def of_kind(self, kind: str) -> ImageSnapshot:
        """Return only the images of one kind."""
        return self.where(lambda name, _: name == kind)

    def where(self, includes: Callable[[str, int], bool]) -> ImageSnapshot:
        """Return only the images of some kinds and schemas."""
        return ImageSnapshot(column for column in self._columns if includes(column.kind, column.schema))

    def by_schema(self) -> dict[tuple[str, int], ImageSnapshot]:
        """Split the images by kind and schema."""
        parts: dict[tuple[str, int], ImageSnapshot] = {}
        for column in self._columns:
            parts.setdefault((column.kind, column.schema), ImageSnapshot())._columns.append(column)
        return parts

    def sample(self, count: int) -> Iterator[Image]:
        """Yield about `count` images, to which each block contributes its share."""
        total = len(self)
        for column in self._columns:
            yield from column.sample(ceil(count * column.count / total))

    def __len__(self) -> int:
        return sum(column.count for column in self._columns)

    def __add__(self, other: ImageSnapshot) -> ImageSnapshot:
        return ImageSnapshot(self._columns + other._columns)

    def __bool__(self) -> bool:
        return bool(self._columns)

    def discard(self, count: int) -> None:
        """Drop about `count` images. Freeing a large snapshot at once would block the worker."""
        while self._columns and count > 0:
            count -= self._columns.pop().count


class ImageTables:
    """Images by id, by kind and by partition. `size` is the total length of their data."""

    def __init__(self) -> None:
        self.on_pack: Callable[[str, int, int, Rows], None] = lambda kind, schema, partition, rows: None
        """Called for each table that is being packed. It must not use the tables."""
        self._columns: dict[str, dict[tuple[int, int], Column]] = {}
        """Kind → (schema, block) → column."""
        self._blocks: list[tuple[Column, ...]] = [()] * (PARTITIONS // BLOCK_PARTITIONS)
        """The columns of each block, by its number."""
        self._used: dict[int, tuple[Table, ...]] = {}
        """All tables of the partitions that have been used since `mark_idle`."""
        self._idle: set[int] = set()
        """The partitions that `pack_idle` has yet to pack."""
        self._allowance = ALLOWANCE_BYTES
        """How many more packed bytes may be unpacked and stay so. Negative once it is exceeded."""
        self._may_grow = True
        """Whether there is memory for packing a table for the first time."""
        self._excess: deque[tuple[int, int]] = deque()
        """The partitions that were unpacked beyond the allowance, with their packed sizes."""
        self._excess_bytes = 0
        self.unpacked_bytes = 0
        """The size of the packed tables that have been unpacked since `mark_idle`."""
        self._snapshots = 0
        """How many snapshots were taken. A table with a lower `snapshots` may be part of one."""
        self._count = 0
        self.size = 0

    # --- one object ---

    def __contains__(self, oid: int) -> bool:
        return self._table_of(oid) is not None

    def _table_of(self, oid: int) -> Table | None:
        for table in self._used.get(oid >> 48) or self._use(oid >> 48):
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

    def unpacked_size(self, oid: int) -> int:
        """Like `size_of`, but 0 for a packed object. Its partition stays idle."""
        for column in self._blocks[oid >> 56]:
            table = column.tables.get(oid >> 48)
            if isinstance(table, Table) and oid in table.rows:
                return len(table.rows[oid])
        return 0

    def put(self, images: Iterable[Image], replaced: list[Image] | None = None) -> None:
        """Set the images of objects, and delete those without data. Former images are added to `replaced`.

        A run of images that replace rows of one table needs only one search for that table.
        """
        # `rows`, `table` and `column` carry over from the previous image. Empty `rows` force a search.
        # Invariant: any other `rows` belong to `table`, which is unpacked and part of no snapshot.
        rows: Rows = {}
        for image in images:
            oid, kind, data = image.oid, image.kind, image.data

            # Find the object's table, and make it writable.
            former_data = rows.get(oid)
            if former_data is None:
                if self._excess_bytes > EXCESS_BYTES:
                    self.pack_excess()  # before the search, or it could pack the table that was found
                partition = oid >> 48
                table_for_new = None  # the table with the image's kind and schema
                for table in self._used.get(partition) or self._use(partition):
                    if oid in table.rows:
                        former_data = table.rows[oid]
                        break
                    if table.kind == kind and table.schema == image.schema:
                        table_for_new = table
                else:  # the object does not exist
                    if data is None:  # nothing to delete
                        rows = {}  # the search has overwritten `table`
                        continue
                    table = table_for_new or self._new_table(image)
                column = self._columns[table.kind][table.schema, oid >> 56]
                if table.snapshots != self._snapshots:  # a snapshot may refer to it
                    table = self._unshare(column, table, partition)
                rows = table.rows

            # Insert, delete, move or overwrite its row.
            if former_data is None:
                assert data is not None
                growth = len(data)
                column.count += 1
                self._count += 1
            else:
                if replaced is not None:
                    replaced.append(Image(oid, table.kind, table.schema, former_data))
                if data is None:
                    self._remove(column, table, oid)
                    continue
                if table.kind != kind or table.schema != image.schema:
                    self._remove(column, table, oid)
                    self.put((image,))  # inserts it into the table of its new kind and schema
                    rows = {}  # that call may have packed `table`
                    continue
                growth = len(data) - len(former_data)
            rows[oid] = data
            column.size += growth
            self.size += growth

    def _column(self, kind: str, schema: int, block: int) -> Column:
        columns = self._columns.setdefault(kind, {})
        column = columns.get((schema, block))
        if column is None:
            column = columns[schema, block] = Column(kind, schema, block)
            self._blocks[block] += (column,)
        return column

    def _new_table(self, image: Image) -> Table:
        partition, column = image.oid >> 48, self._column(image.kind, image.schema, image.oid >> 56)
        table = column.tables[partition] = Table(column.kind, column.schema, {}, self._snapshots)
        self._used[partition] = (*self._used.get(partition, ()), table)
        return table

    def _unshare(self, column: Column, shared: Table, partition: int) -> Table:
        """Replace a table that a snapshot may refer to with a copy."""
        copy = column.tables[partition] = replace(shared, rows=shared.rows.copy(), snapshots=self._snapshots)
        self._used[partition] = tuple(copy if table is shared else table for table in self._used[partition])
        return copy

    def _remove(self, column: Column, table: Table, oid: int) -> None:
        self._subtract(column, 1, len(table.rows.pop(oid)))
        if not table.rows:
            partition = oid >> 48
            del column.tables[partition]
            others = list(self._used.pop(partition))
            others.remove(table)
            if others:
                self._used[partition] = tuple(others)

    def _subtract(self, column: Column, count: int, size: int) -> None:
        """Count objects as removed from a column, and drop the column if they were its last."""
        column.count -= count
        column.size -= size
        self._count -= count
        self.size -= size
        if not column.count:
            self._blocks[column.block] = tuple(
                each for each in self._blocks[column.block] if each is not column
            )
            del self._columns[column.kind][column.schema, column.block]
            if not self._columns[column.kind]:
                del self._columns[column.kind]

    # --- packing ---

    def _use(self, partition: int) -> tuple[Table, ...]:
        """Unpack and return the tables of a partition. An interrupted call can be repeated."""
        tables, size = [], 0
        for column in self._blocks[partition >> 8 & 0xFF]:
            if partition in column.tables:
                table = column.tables[partition]
                if isinstance(table, bytes):
                    size += len(table)
                    table = Table(column.kind, column.schema, unpack_rows(table), self._snapshots, True)
                    column.tables[partition] = table
                tables.append(table)
        if not tables:
            return ()
        self._idle.discard(partition)
        used = self._used[partition] = tuple(tables)
        self._allowance -= size
        self.unpacked_bytes += size
        if size and self._allowance < 0:
            self._excess_bytes += size
            self._excess.append((partition, size))
        return used

    def allow_growth(self, memory: float) -> None:
        """Let packing and unpacking take about this many more bytes, until the next call.

        The allowance bounds the memory of a burst, such as a backup that catches up with a sweep.
        """
        self._allowance = int(min(ALLOWANCE_BYTES, memory / UNPACKED_FACTOR))
        self._may_grow = memory > 0

    def pack_excess(self) -> None:
        """Pack some of what was unpacked beyond the allowance. Must not be called during a callback."""
        if self._excess_bytes <= EXCESS_BYTES:
            return
        # Two at a time catch up with a burst of reads, without delaying one write for all of them.
        for _ in range(min(2, len(self._excess) - 1)):
            partition, size = self._excess.popleft()
            self._excess_bytes -= size
            self._pack(partition)

    def mark_idle(self) -> None:
        """Count all partitions as idle until they are next used."""
        self._idle.update(self._used)
        self._used = {}
        self._excess.clear()
        self._excess_bytes = 0
        self.unpacked_bytes = 0

    def pack_idle(self, count: int) -> bool:
        """Pack about `count` objects of idle partitions, and return whether more remain."""
        while self._idle and count > 0:
            count -= self._pack(self._idle.pop())
        return bool(self._idle)

    def _pack(self, partition: int) -> int:
        """Pack the tables of a partition, and return the amount of work."""
        self._used.pop(partition, None)
        work = 1
        for column in self._blocks[partition >> 8]:
            table = column.tables.get(partition)
            if isinstance(table, Table):
                work += 1
                # A table's first packing needs new memory: Python keeps that of the rows for small objects.
                if (table.was_packed or self._may_grow) and can_pack(table.rows):
                    self.on_pack(column.kind, column.schema, partition, table.rows)
                    column.tables[partition] = pack_rows(table.rows)
                    work += len(table.rows)
        return work

    def add_column(self, kind: str, schema: int, block: int, tables: Mapping[int, Rows]) -> None:
        """Add all objects of a kind and schema in a block, by partition. No partition may be in use yet."""
        column = self._column(kind, schema, block)
        assert not column.tables and not self._used
        for partition, rows in tables.items():
            column.count += len(rows)
            column.size += sum(map(len, rows.values()))
            if can_pack(rows):
                self.on_pack(kind, schema, partition, rows)
                column.tables[partition] = pack_rows(rows)
            else:
                column.tables[partition] = Table(kind, schema, rows, self._snapshots)
        self._count += column.count
        self.size += column.size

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
        columns = []
        touched = range(first // BLOCK_PARTITIONS, last // BLOCK_PARTITIONS + 1)
        for column in self._columns_of(self._columns):
            if column.block not in touched:
                removed = replace(column)
            elif column.block in (touched[0], touched[-1]):
                removed = column.cut(range(first, last + 1))
            else:
                continue
            if removed.count:
                self._subtract(column, removed.count, removed.size)
                columns.append(removed)
        self._used = {at: tables for at, tables in self._used.items() if first <= at <= last}
        return ImageSnapshot(columns)

    # --- by kind and partition ---

    def kinds(self) -> list[str]:
        """Return the kinds that have objects."""
        return list(self._columns)

    def _columns_of(self, kinds: Iterable[str]) -> list[Column]:
        return [column for kind in kinds for column in self._columns.get(kind, {}).values()]

    def schemas(self, kind: str) -> set[int]:
        """Return the schemas in which a kind has objects."""
        return {schema for schema, _ in self._columns.get(kind, ())}

    def counts(self, kind: str) -> dict[int, int]:
        """Return the number of objects of a kind in each schema."""
        counts: Counter[int] = Counter()
        for column in self._columns_of([kind]):
            counts[column.schema] += column.count
        return dict(counts)

    def partitions(self, kinds: Iterable[str]) -> list[int]:
        """Return the partitions that have objects of these kinds, in order."""
        return sorted(set(chain.from_iterable(column.tables for column in self._columns_of(kinds))))

    def tables(self, kinds: Iterable[str]) -> Iterator[tuple[int, Rows | None]]:
        """Yield the partition of each table of these kinds, with its rows, or None if it is packed."""
        for column in self._columns_of(kinds):
            for partition, table in column.tables.items():
                yield partition, None if isinstance(table, bytes) else table.rows

    def _rows_of(self, kinds: Iterable[str]) -> Iterator[Rows]:
        tables = (column.tables.values() for column in self._columns_of(kinds))
        return map(rows_of, list(chain.from_iterable(tables)))

    def peek(self, kinds: Collection[str], partition: int) -> list[tuple[str, int, Rows]]:
        """Return the kind, schema and rows of a partition's tables of these kinds, without using it."""
        return [
            (column.kind, column.schema, rows_of(column.tables[partition]))
            for column in self._blocks[partition >> 8]
            if column.kind in kinds and partition in column.tables
        ]

    def ids(self, kinds: Iterable[str]) -> list[int]:
        """Return the ids of all objects of these kinds, in any order."""
        return list(chain.from_iterable(self._rows_of(kinds)))

    def table(self, kind: str, schema: int, partition: int) -> Mapping[int, bytes]:
        """Return the data of a table's objects by id, which is valid until the next change."""
        for table in self._used.get(partition) or self._use(partition):
            if table.kind == kind and table.schema == schema:
                return table.rows
        return {}

    def data_of(self, oids: list[int], kind: str, schema: int) -> list[bytes]:
        """Return the data of objects in one partition; KeyError unless all have this kind and schema."""
        rows = rows_of(self._columns[kind][schema, oids[0] >> 56].tables[oids[0] >> 48])
        return list(map(rows.__getitem__, oids))

    def ids_in(self, kinds: Collection[str], partition: int) -> Set[int]:
        """Return the ids of a partition's objects of these kinds, which are valid until the next change."""
        tables = self._used.get(partition) or self._use(partition)
        rows = [table.rows for table in tables if table.kind in kinds]
        return rows[0].keys() if len(rows) == 1 else set(chain.from_iterable(rows))

    def images(self, kind: str, schema: int | None = None) -> Iterator[Image]:
        """Yield the images of a kind or of one schema, in any order. They must not change meanwhile."""
        columns = [column for column in self._columns_of([kind]) if schema in (None, column.schema)]
        return chain.from_iterable(map(Column.images, columns))

    def ids_in_schema(self, kind: str, schema: int) -> Iterator[int]:
        """Yield the ids of a kind's objects in a schema, in any order. They may change meanwhile."""
        for column in self._columns_of([kind]):
            if column.schema != schema:
                continue
            for partition in list(column.tables):
                if partition in column.tables:
                    yield from list(rows_of(column.tables[partition]))

    def page(self, kinds: list[str], after: int, count: int) -> list[Image]:
        """Return the first `count` images of these kinds with ids above `after`."""
        images: list[Image] = []
        for partition in self._partitions_after(kinds, after):
            tables = self.peek(kinds, partition)
            oids = nsmallest(count - len(images), filter(after.__lt__, _ids_in(tables)))
            images += _images_in(tables, oids)
            if len(images) == count:
                break
        return images

    def batches(self, kinds: list[str], after: int) -> Iterator[list[Image]]:
        """Yield the images of these kinds with ids above `after`, in order. They may change meanwhile."""
        batch: list[Image] = []
        for partition in self._partitions_after(kinds, after):
            oids = sorted(_ids_in(self.peek(kinds, partition)))
            for first in range(bisect_right(oids, after), len(oids), BATCH_OBJECTS):
                batch += _images_in(self.peek(kinds, partition), oids[first : first + BATCH_OBJECTS])
                if len(batch) >= BATCH_OBJECTS:
                    yield batch
                    batch = []
        if batch:
            yield batch

    def _partitions_after(self, kinds: list[str], after: int) -> Iterator[int]:
        """Yield the partitions that can have objects of these kinds with ids above `after`, in order."""
        first = partition_of(max(after, 0))
        for block in filter(None, self._blocks[first >> 8 :]):
            tables = (column.tables for column in block if column.kind in kinds)
            yield from sorted(filter(first.__le__, set(chain.from_iterable(tables))))

    def check_invariants(self) -> None:
        """Assert that all listings of the tables agree, and that the totals are correct."""
        columns = self._columns_of(self._columns)
        for column in columns:
            assert self._columns[column.kind][column.schema, column.block] is column
            assert column.count and (column.count, column.size) == totals(column.tables.values())
            for partition, table in column.tables.items():
                assert set(map(partition_of, rows_of(table))) == {partition}, (column.kind, partition)
        assert all(self._columns.values())
        assert set(columns) == set(chain.from_iterable(self._blocks))
        for at, tables in self._used.items():
            assert {column.tables[at] for column in self._blocks[at >> 8] if at in column.tables} == {*tables}
        assert self.size == sum(column.size for column in columns)
        assert self._count == sum(column.count for column in columns) == len(set(self.ids(self._columns)))


def _ids_in(tables: list[tuple[str, int, Rows]]) -> Iterator[int]:
    return chain.from_iterable(rows for _, _, rows in tables)


def _images_in(tables: list[tuple[str, int, Rows]], oids: list[int]) -> list[Image]:
    return [
        Image(oid, kind, schema, rows[oid]) for oid in oids for kind, schema, rows in tables if oid in rows
    ]
