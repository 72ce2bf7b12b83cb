"""A temporary SQLite file of object images, so that a backup is read once, and never held in memory.

A command reads only a few of a game's objects, so filling the file must be cheap. A row and index entries for
each object would cost more than reading the backup. A row therefore has a *chunk*: unsorted images of one
kind and one *bucket*, which is a range of partitions. A query decodes and sorts only the buckets it reaches.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import LOCALS, local_of
from connserver.protocol.records import pack_record, record_reader

LAST_ID: Final = (1 << 64) - 1
BUCKET_SHIFT: Final = 56
"""An object's bucket is the first byte of its ID."""
BUFFER_BYTES: Final = 16 << 20
IMAGE_BYTES: Final = 150
"""What an image takes in the buffer, apart from its data."""

_read_chunk: Final = record_reader(list[Image])


class ObjectFile:
    """Returns images in the order of their IDs."""

    def __init__(self, path: Path) -> None:
        self._database = sqlite3.connect(path)

    def fill(self, images: Iterable[Image]) -> None:
        """Store all images. Call it once."""
        self._database.executescript(
            "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; "
            "CREATE TABLE chunks (bucket INTEGER, kind TEXT, images BLOB)"
        )
        rows = ((*key, pack_record(chunk)) for key, chunk in _chunks(images))
        self._database.executemany("INSERT INTO chunks VALUES (?, ?, ?)", rows)
        self._database.executescript("CREATE INDEX by_bucket ON chunks (bucket, kind)")

    def close(self) -> None:
        """Close the file, which Windows cannot delete otherwise."""
        self._database.close()

    def get(self, oid: int) -> Image | None:
        """Return the image with this ID."""
        return next(self._select(oid, oid), None)

    def of_kind(self, kind: str, first: int = 0) -> Iterator[Image]:
        """Yield the images of a kind ("": of all plugins), starting at the ID `first`."""
        if kind:
            return self._select(first, LAST_ID, "kind = ?", kind)
        return self._select(first, LAST_ID, "kind NOT GLOB 'cs.*'")

    def beside(self, oid: int) -> Iterator[Image]:
        """Yield all images in the partition of an object."""
        first = oid - local_of(oid)
        return self._select(first, first + LOCALS - 1)

    def _select(self, first: int, last: int, condition: str = "1", *values: str) -> Iterator[Image]:
        query = (
            f"SELECT bucket, images FROM chunks WHERE bucket BETWEEN ? AND ? AND {condition} ORDER BY bucket"
        )
        rows = self._database.execute(query, (first >> BUCKET_SHIFT, last >> BUCKET_SHIFT, *values))
        for _, bucket in groupby(rows, key=itemgetter(0)):
            images = (image for _, chunk in bucket for image in _read_chunk(chunk))
            selected = (image for image in images if first <= image.oid <= last)
            yield from sorted(selected, key=attrgetter("oid"))


def _chunks(images: Iterable[Image]) -> Iterator[tuple[tuple[int, str], list[Image]]]:
    """Group images by bucket and kind. Each full buffer yields further chunks for the same ones."""
    buffer: defaultdict[tuple[int, str], list[Image]] = defaultdict(list)
    size = 0
    for image in images:
        buffer[image.oid >> BUCKET_SHIFT, image.kind].append(image)
        size += IMAGE_BYTES + len(image.data or b"")
        if size >= BUFFER_BYTES:
            yield from buffer.items()
            buffer.clear()
            size = 0
    yield from buffer.items()
