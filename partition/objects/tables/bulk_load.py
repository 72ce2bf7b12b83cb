"""Builds a store from millions of images in any order, without ever holding them all unpacked.

It is a bucket sort in two passes. The first collects each column's rows in packed chunks. The second splits
one column at a time into its tables, and returns the memory of its chunks to the system.
"""

from __future__ import annotations

import mmap
from collections import defaultdict
from collections.abc import Callable, Set
from functools import partial
from operator import attrgetter, call, itemgetter

from msgspec import Struct

from connserver.cluster.messages import Image
from partition.objects.store import Store
from partition.objects.stored_form import are_whole, is_whole
from partition.objects.tables.columns import Rows, pack_rows, unpack_rows

STEP_OBJECTS = 32_768
"""The number of objects that are packed in one step, which takes some tens of milliseconds."""
STEP_BYTES = 4 << 20
LARGE_BYTES = 2_048
"""A larger image bypasses the chunks, because it is unlikely to end up in a packed table."""
MAPPINGS = 16
"""The chunks of one step are divided among this many memory mappings, which are freed one at a time."""

_MAP_32 = b"\xdf"
"""Starts a MessagePack map whose length follows in four bytes."""

_ColumnKey = tuple[str, int, int]
"""Kind, schema and block. An object's block is `oid >> 56`, and its partition `oid >> 48`."""


class Chunk(Struct, gc=False):
    """Some rows of one column, as the `count` entries of a MessagePack map."""

    column: _ColumnKey
    count: int
    entries: bytes


class BulkLoad:
    """The loading of one store. `on_progress` receives the number of objects so far.

    `run(step)` must call `step` in the thread that will use the store. malloc has a heap for each thread, so
    a table that is packed again could not otherwise reuse its memory.
    """

    def __init__(
        self,
        run: Callable[[Callable[[], None]], None] = call,
        on_progress: Callable[[int], None] = lambda objects: None,
    ) -> None:
        self._run = run
        self._on_progress = on_progress
        self._store = Store()
        self._store.allow_growth(0)  # a start must not need more memory than the running worker did
        self._recent: defaultdict[_ColumnKey, Rows] = defaultdict(dict)
        """The rows that were added since the last step, and are not packed yet."""
        self._recent_objects = self._recent_bytes = self._objects = 0
        self._chunks: defaultdict[_ColumnKey, list[memoryview]] = defaultdict(list)
        """The packed rows of each column. A memory mapping is freed with the last view of it."""
        self._irregular: list[Image] = []
        """Large and damaged images, which are added one at a time."""

    def add(self, images: list[Image]) -> None:
        """Add existing objects, each at most once."""
        recent, size = self._recent, 0
        for image in images:
            oid, data = image.oid, image.data or b""
            size += len(data)
            if len(data) <= LARGE_BYTES:
                recent[image.kind, image.schema, oid >> 56][oid] = data
            else:
                self._irregular.append(image)
        self._recent_objects += len(images)
        self._recent_bytes += size
        if self._recent_objects >= STEP_OBJECTS or self._recent_bytes >= STEP_BYTES:
            self._run(self._pack_recent)

    def _pack_recent(self) -> None:
        self._keep([(key, pack_rows(rows)) for key, rows in self._recent.items()])
        self._recent.clear()
        self._objects += self._recent_objects
        self._recent_objects = self._recent_bytes = 0
        self._on_progress(self._objects)

    def add_chunks(self, chunks: list[Chunk], outdated: Set[int]) -> None:
        """Like `add`, for objects that are already packed, except those with `outdated` ids."""
        self._run(partial(self._keep_chunks, chunks, outdated))

    def _keep_chunks(self, chunks: list[Chunk], outdated: Set[int]) -> None:
        current = []
        for chunk in chunks:
            packed, count = _MAP_32 + chunk.count.to_bytes(4) + chunk.entries, chunk.count
            if outdated and not outdated.isdisjoint(rows := unpack_rows(packed)):
                rows = {oid: data for oid, data in rows.items() if oid not in outdated}
                packed, count = pack_rows(rows), len(rows)
            current.append((chunk.column, packed))
            self._objects += count
        self._keep(current)
        self._on_progress(self._objects)

    def _keep(self, chunks: list[tuple[_ColumnKey, bytes]]) -> None:
        """Copy chunks to mappings. malloc would keep their memory, which small tables cannot reuse."""
        chunks.sort(key=itemgetter(0))
        count = len(chunks) // MAPPINGS + 1
        for first in range(0, len(chunks), count):
            neighbors = chunks[first : first + count]
            mapping = mmap.mmap(-1, sum(len(packed) for _, packed in neighbors), access=mmap.ACCESS_COPY)
            view = memoryview(mapping)
            for key, packed in neighbors:
                start = mapping.tell()
                self._chunks[key].append(view[start : start + mapping.write(packed)])

    def finish(self) -> Store:
        """Return the store with all objects."""
        self._run(self._pack_recent)
        self._irregular.sort(key=attrgetter("oid"))  # so that each partition is unpacked once
        while self._chunks or self._irregular:
            self._run(self._add_columns if self._chunks else self._add_irregular)
        return self._store

    def _add_columns(self) -> None:
        until = len(self._store) + STEP_OBJECTS
        for key in sorted(self._chunks):
            tables: defaultdict[int, Rows] = defaultdict(dict)
            chunks = self._chunks.pop(key)
            while chunks:
                for oid, data in self._undamaged(key, unpack_rows(chunks.pop())).items():
                    tables[oid >> 48][oid] = data
            if tables:
                self._store.add_column(*key, tables)
            if len(self._store) >= until:
                break
        self._on_progress(self._objects)

    def _undamaged(self, column: _ColumnKey, rows: Rows) -> Rows:
        """Move the damaged rows to `_irregular`, and return the others."""
        if not are_whole(list(rows.values())):
            damaged = [oid for oid, data in rows.items() if not is_whole(data)]
            self._irregular += [Image(oid, column[0], column[1], rows.pop(oid)) for oid in damaged]
        return rows

    def _add_irregular(self) -> None:
        size = 0
        while self._irregular and size < STEP_BYTES:
            image = self._irregular.pop()
            self._store.receive(image)
            size += len(image.data or b"")
        self._on_progress(self._objects)
