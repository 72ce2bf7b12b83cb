"""Releases the disk space of the change history while the embedded PostgreSQL cannot start for lack of space.

The files of the history's tables become sparse files of the same length. PostgreSQL reads zeroes as empty
pages, and crash recovery does not need their content, because `full_page_writes` is on. The indexes are then
invalid, so the history must be truncated.

Invariant: MARKER exists from before the first file changes until that truncation has committed.
"""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from connserver import system
from connserver.storage.downloads import MAJOR
from connserver.util.files import open_appending, open_file

MARKER: Final = "history-discarded"
DATABASE: Final = f"pg{MAJOR}/base/5"
PG_CLASS = "1259"
PUBLIC_SCHEMA = 2200
TOAST_SCHEMA = 99
"""PostgreSQL fixes these ids, and the 5 of the database `postgres`."""
PAGE_BYTES = 8192
PAGE_HEADER_BYTES = 24
NORMAL_ITEM = 1
PAGE_HEADER: Final = struct.Struct("=12xH")
"""`pd_lower`, the end of the line pointers; see "Database Page Layout" in PostgreSQL's manual."""
ROW_HEADER: Final = struct.Struct("=22xB")
"""`t_hoff`, the start of the columns."""
CLASS_ROW: Final = struct.Struct("=I64sI16xI")
"""`oid`, `relname`, `relnamespace` and `relfilenode`."""


def history_files(state: Path) -> list[Path]:
    """Return the files with the history's rows, as of the last checkpoint."""
    folder = state / DATABASE
    relations = list(_relations((folder / PG_CLASS).read_bytes())) if (folder / PG_CLASS).exists() else []
    wanted = set()
    for oid, name, schema, _ in relations:
        if schema == PUBLIC_SCHEMA and re.fullmatch(rb"history(_\d+)?", name):
            wanted |= {(name, schema), (b"pg_toast_%d" % oid, TOAST_SCHEMA)}
    numbers = {str(number) for _, name, schema, number in relations if (name, schema) in wanted}
    return [file for file in folder.glob("*") if file.stem in numbers]


def discard_history_files(state: Path) -> None:
    """Release the files' space. A server that tries to start meanwhile may fail once more."""
    open_appending(state / MARKER).close()
    system.sync_directory(state)
    for file in history_files(state):
        with open(file, "r+b", opener=open_file) as stream:
            if (status := os.fstat(stream.fileno())).st_nlink == 1:  # a hard link could name any file
                stream.truncate(0)
                stream.truncate(status.st_size)


def truncate_history(state: Path, dsn: str) -> None:
    """Delete the whole history, which completes any `discard_history_files`. Raises StorageError."""
    from connserver.storage.connection import connect, storage_errors
    from connserver.storage.history_segments import BOUNDS, clear_history

    with connect(dsn, "history", BOUNDS) as connection, storage_errors(dsn):
        clear_history(connection)
        (state / MARKER).unlink(missing_ok=True)


def _relations(catalog: bytes) -> Iterator[tuple[int, bytes, int, int]]:
    """Yield each CLASS_ROW. Dead rows are included, but their files no longer exist."""
    for page in range(0, len(catalog) - PAGE_BYTES + 1, PAGE_BYTES):
        (lower,) = PAGE_HEADER.unpack_from(catalog, page)
        for (pointer,) in struct.iter_unpack("=I", catalog[page + PAGE_HEADER_BYTES : page + lower]):
            if pointer >> 15 & 3 == NORMAL_ITEM:
                row = page + (pointer & 0x7FFF)
                (columns,) = ROW_HEADER.unpack_from(catalog, row)
                oid, name, schema, number = CLASS_ROW.unpack_from(catalog, row + columns)
                yield oid, name.rstrip(b"\0"), schema, number
