"""Decodes the object images in a backup.

Invariant: both formats of `bytea` are read. Our own sessions override the server's format, but `pg_dump` does
not.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import from_bigint
lazy from connserver.storage.backup_file import BackupFile

PROGRESS_ROWS: Final = 10_000
"""The number of rows between progress reports."""


def stored_images(
    backup: BackupFile, show: Callable[[str], None], kinds: Collection[str] | None = None
) -> Iterator[tuple[Image, int]]:
    """Yield each image, or those of `kinds`, with its archive round: first `newer`, then `objects` as 0."""
    for table in backup.tables(("newer", "objects")):
        try:
            for number, row in enumerate(table.values()):
                if number % PROGRESS_ROWS == 0:
                    show(f"reading {backup.path.name}: {number:,} rows of {table.name}")
                kind, data = row["kind"] or "", row["data"]
                if kinds is None or kind in kinds:
                    stored = None if data is None else _decode_bytea(data)
                    image = Image(from_bigint(int(row["oid"] or 0)), kind, int(row["schema"] or 0), stored)
                    yield image, int(row.get("round") or 0)
        except ValueError:
            raise backup.unreadable(table) from None


def newest_images(
    backup: BackupFile, show: Callable[[str], None], kinds: Collection[str] | None = None
) -> Iterator[Image]:
    """Yield the last image of each object, or of those of `kinds`. A deleted one may come without data."""
    newer: dict[int, tuple[int, Image]] = {}
    for image, round_ in stored_images(backup, show, kinds):
        if image.oid not in newer and not round_:
            yield image
        elif image.oid not in newer or round_ > newer[image.oid][0]:
            newer[image.oid] = round_, image
    yield from (image for _, image in newer.values())


def _decode_bytea(text: str) -> bytes:
    """Decode either format of `bytea_output`, which pg_dump leaves as the server has it."""
    if text.startswith("\\x"):
        return bytes.fromhex(text[2:])
    return text.encode("ascii").decode("unicode_escape").encode("latin-1")
