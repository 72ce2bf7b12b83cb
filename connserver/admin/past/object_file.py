"""A temporary SQLite file of object images, so that a backup is read once, and in bounded memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid, parse_oid


class ObjectFile:
    """Images in the order of their IDs, which are stored in hex because SQLite's integers are signed."""

    def __init__(self, path: Path) -> None:
        self._database = sqlite3.connect(path)

    def fill(self, images: Iterable[Image]) -> None:
        """Store all images. Call it once."""
        self._database.executescript(
            "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; "
            "CREATE TABLE objects (oid TEXT, kind TEXT, schema INTEGER, data BLOB)"
        )
        rows = ((format_oid(image.oid), image.kind, image.schema, image.data) for image in images)
        self._database.executemany("INSERT INTO objects VALUES (?, ?, ?, ?)", rows)
        self._database.executescript(
            "CREATE INDEX by_id ON objects (oid); CREATE INDEX by_kind ON objects (kind, oid)"
        )

    def close(self) -> None:
        """Close the file, which Windows cannot delete otherwise."""
        self._database.close()

    def get(self, oid: int) -> Image | None:
        """Return the image with this ID."""
        return next(self._select("oid = ?", format_oid(oid)), None)

    def of_kind(self, kind: str, after: str = "") -> Iterator[Image]:
        """Yield the images of a kind ("": of all plugins) with IDs above `after`."""
        if kind:
            return self._select("kind = ? AND oid > ?", kind, after)
        return self._select("kind NOT GLOB 'cs.*' AND oid > ?", after)

    def beside(self, oid: int) -> Iterator[Image]:
        """Yield all images in the partition of an object."""
        partition = format_oid(oid)[:4]
        return self._select("oid BETWEEN ? AND ?", partition, partition.ljust(16, "f"))

    def _select(self, condition: str, *values: str) -> Iterator[Image]:
        query = f"SELECT oid, kind, schema, data FROM objects WHERE {condition} ORDER BY oid"
        for oid, kind, schema, data in self._database.execute(query, values):
            yield Image(parse_oid(oid), kind, schema, data)
