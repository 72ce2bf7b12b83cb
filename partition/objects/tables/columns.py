"""The containers of `image_tables`: tables, their packed form, and the columns that list them.

The objects of a partition that have the same kind and schema share a *table*. A table in use is a dictionary.
An idle one is *packed* into a single MessagePack map, which saves about 110 bytes per object.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice, repeat
from math import ceil

import msgspec
from msgspec import Struct, field

from connserver.cluster.messages import Image
from connserver.limits import PACKED_ROW_BYTES, PACKED_TABLE_ROWS
from connserver.protocol.packing import reusable_packer

Rows = dict[int, bytes]
"""The data of objects by id."""

pack_rows = reusable_packer()
unpack_rows = msgspec.msgpack.Decoder(Rows).decode


class Table(Struct, eq=False, gc=False):
    """An unpacked table. `snapshots` is the number of snapshots that had been taken when it was created."""

    kind: str
    schema: int
    rows: Rows
    snapshots: int
    was_packed: bool = False


def can_pack(rows: Rows) -> bool:
    """Whether a table is quick to pack and unpack, and its objects are small enough for that to pay off."""
    return len(rows) <= PACKED_TABLE_ROWS and sum(map(len, rows.values())) <= PACKED_ROW_BYTES * len(rows)


def rows_of(table: Table | bytes) -> Rows:
    """Return the rows of a table, for reading. A packed table stays packed."""
    return unpack_rows(table) if isinstance(table, bytes) else table.rows


def totals(tables: Iterable[Table | bytes]) -> tuple[int, int]:
    """Return the number and the size of the objects in these tables."""
    sizes = [len(data) for table in tables for data in rows_of(table).values()]
    return len(sizes), sum(sizes)


class Column(Struct, eq=False):
    """The tables of one kind and schema in one block, by partition, with the totals of their objects."""

    kind: str
    schema: int
    block: int
    tables: dict[int, Table | bytes] = field(default_factory=dict)
    count: int = 0
    size: int = 0

    def images(self) -> Iterator[Image]:
        """Yield the images of all tables."""
        kind, schema = repeat(self.kind), repeat(self.schema)
        tables = map(rows_of, list(self.tables.values()))
        return chain.from_iterable(map(Image, rows, kind, schema, rows.values()) for rows in tables)

    def sample(self, count: int) -> Iterator[Image]:
        """Yield at most `count` evenly spaced images, without reading the other tables."""
        partitions = sorted(self.tables)[:: ceil(len(self.tables) / count)]
        per_table = count // len(partitions)
        for partition in partitions:
            rows = rows_of(self.tables[partition])
            for oid in islice(rows, 0, None, ceil(len(rows) / per_table)):
                yield Image(oid, self.kind, self.schema, rows[oid])

    def cut(self, partitions: range) -> Column:
        """Remove the tables outside these partitions, and return them as a new column."""
        tables = {at: self.tables.pop(at) for at in list(self.tables) if at not in partitions}
        return Column(self.kind, self.schema, self.block, tables, *totals(tables.values()))
