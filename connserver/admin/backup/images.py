"""Decodes the object images in a backup.

Invariant: both formats of `bytea` are read. Our own sessions override the server's format, but `pg_dump` does
not.
"""

from __future__ import annotations

from binascii import unhexlify
from collections.abc import Callable, Collection, Iterator
from functools import lru_cache
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import from_bigint

if TYPE_CHECKING:
    from connserver.storage.backup_file import BackupFile, Table

PROGRESS_ROWS: Final = 10_000
"""The number of rows between progress reports."""
HEX_PREFIX: Final = rb"\\x"
"""Begins a `bytea` in the format `hex`. COPY has doubled the backslash."""


def stored_images(
    backup: BackupFile, show: Callable[[str], None], kinds: Collection[str] | None = None
) -> Iterator[tuple[Image, int]]:
    """Yield each image, or those of `kinds`, with its archive round: first `newer`, then `objects` as 0."""
    for table in backup.tables(("newer", "objects")):
        try:
            yield from _decode_rows(table, lambda text: show(f"reading {backup.path.name}: {text}"), kinds)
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


def _decode_rows(
    table: Table, show: Callable[[str], None], kinds: Collection[str] | None
) -> Iterator[tuple[Image, int]]:
    """Raises ValueError for a malformed row. `Table.values` is too slow for every object of a game."""
    from connserver.storage.backup_file import decode_value

    select = itemgetter(*map(table.columns.index, ("oid", "kind", "schema", "data")))
    round_column = table.columns.index("round") if table.name == "newer" else None
    decode_kind = lru_cache(decode_value)
    for number, row in enumerate(table.rows):
        if number % PROGRESS_ROWS == 0:
            show(f"{number:,} rows of {table.name}")
        values = row[:-1].split(b"\t")
        if len(values) != len(table.columns):
            raise ValueError("the row has the wrong number of values")
        oid, encoded_kind, schema, encoded_data = select(values)
        kind = decode_kind(encoded_kind) or ""
        if kinds is not None and kind not in kinds:
            continue
        if encoded_data.startswith(HEX_PREFIX):
            data: bytes | None = unhexlify(encoded_data.removeprefix(HEX_PREFIX))
        else:
            data = _decode_escaped(decode_value(encoded_data))
        round_ = 0 if round_column is None else int(values[round_column])
        yield Image(from_bigint(int(oid)), kind, int(schema), data), round_


def _decode_escaped(text: str | None) -> bytes | None:
    """Decode NULL, or a `bytea` in the format `escape`."""
    if text is None:
        return None
    return text.encode("ascii").decode("unicode_escape").encode("latin-1")
