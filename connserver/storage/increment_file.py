"""The file format of an increment: the objects that changed between two cuts of the change log.

A file is one gzip stream of MessagePack values: a `Header`, and then the rows in the order of their IDs. The
order lets any number of files be merged in constant memory. gzip's checksum detects damage.
"""

from __future__ import annotations

import heapq
import zlib
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Any, Final, NamedTuple, TypeAlias

import msgpack
import msgspec

from connserver.errors import StorageError
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import pack_record

FORMAT: Final = 1
GZIP: Final = 16 + zlib.MAX_WBITS
CHUNK_BYTES: Final = 64 << 10
MAX_OPEN_FILES: Final = 64
FAST: Final = 1
COMPACT: Final = 6
"""The compression levels of temporary or urgent files, and of all others."""

Row: TypeAlias = tuple[int, str, int, bytes | None]
"""The columns of `objects`: oid, kind, schema and data. The data of a deleted object is None."""


class DamagedFile(StorageError):
    """A file of a backup is missing or cannot be read."""

    def __init__(self, path: Path, message: str) -> None:
        super().__init__(message)
        self.path = path


class Position(NamedTuple):
    """A cut of a chain."""

    chain: str
    ms: int


class SmallTable(msgspec.Struct, frozen=True):
    """A whole table, with its rows in COPY text format."""

    columns: tuple[str, ...]
    rows: tuple[bytes, ...]


class Header(msgspec.Struct, frozen=True):
    """The rows changed after the position `first` of a chain. They and `tables` are as of `last`.

    `between` has the positions of all other cuts in that time, including those of other machines.
    """

    chain: str
    first: int
    last: int
    tables: dict[str, SmallTable]
    between: tuple[int, ...] = ()
    format: int = FORMAT

    @property
    def positions(self) -> set[int]:
        """The cuts whose states this increment can continue."""
        return {self.first, *self.between, self.last}


def write_increment(stream: IO[bytes], header: Header, rows: Iterable[Row], level: int = COMPACT) -> None:
    """Write an increment, whose rows must be sorted by ID."""
    compressor = zlib.compressobj(level, wbits=GZIP)
    pack = reusable_packer()
    pending = bytearray(pack_record(header))
    for row in rows:
        pending += pack(row)
        if len(pending) >= CHUNK_BYTES:
            stream.write(compressor.compress(pending))
            pending.clear()
    stream.write(compressor.compress(pending))
    stream.write(compressor.flush())


def read_increment(path: Path, offset: int = 0) -> tuple[Header, Iterator[Row]]:
    """Open the increment at this offset of a file. Damage raises DamagedFile, possibly after the rows."""
    values = _values(path, offset)
    try:
        header = msgspec.convert(next(values, None), Header)
    except msgspec.ValidationError:
        raise _damaged(path, "it has no valid header") from None
    if header.format > FORMAT:
        verify_checksum(path, offset)
        raise StorageError(f"{path} was written by a newer ConnServer; install the newer one")
    return header, _checked_rows(path, values)


def verify_checksum(path: Path, offset: int = 0) -> None:
    """Raise DamagedFile unless the increment is complete and unchanged."""
    for _ in _chunks(path, offset):
        pass


def merge_increments(stream: IO[bytes], files: Sequence[Path], scratch: Path, level: int = COMPACT) -> None:
    """Write one increment with the effect of `files`, which are in order. `scratch` takes temporary files."""
    remaining = list(files)
    with TemporaryDirectory(prefix=".merge-", dir=scratch) as folder:
        while len(remaining) > MAX_OPEN_FILES:
            # The last files are the smallest, so they are the ones to copy twice.
            partial = Path(folder, str(len(remaining)))
            with partial.open("xb") as target:
                _merge(target, remaining[-MAX_OPEN_FILES:], FAST)
            if remaining[-1].parent == partial.parent:
                remaining[-1].unlink()
            remaining[-MAX_OPEN_FILES:] = [partial]
        _merge(stream, remaining, level)


def _merge(stream: IO[bytes], files: Sequence[Path], level: int) -> None:
    newest_first = [read_increment(file) for file in reversed(files)]
    headers = [header for header, _ in newest_first]
    positions = sorted({position for header in headers for position in header.positions})
    merged = msgspec.structs.replace(headers[0], first=positions[0], between=tuple(positions[1:-1]))
    rows = heapq.merge(*(rows for _, rows in newest_first), key=itemgetter(0))  # stable
    write_increment(stream, merged, _first_of_each_object(rows), level)


def _first_of_each_object(rows: Iterable[Row]) -> Iterator[Row]:
    previous = None
    for row in rows:
        if row[0] != previous:
            previous = row[0]
            yield row


def _checked_rows(path: Path, values: Iterator[Any]) -> Iterator[Row]:
    """The checksum comes last, so damaged rows would reach the caller before it is compared."""
    for row in values:
        if type(row) is not tuple or tuple(map(type, row)) not in _ROW_TYPES:
            raise _damaged(path, "a row cannot be read")
        yield row


_ROW_TYPES: Final = ((int, str, int, bytes), (int, str, int, type(None)))


def _values(path: Path, offset: int) -> Iterator[Any]:
    unpacker = msgpack.Unpacker(use_list=False, read_size=CHUNK_BYTES)
    try:
        for chunk in _chunks(path, offset):
            unpacker.feed(chunk)
            yield from unpacker
    except ValueError, TypeError, msgpack.UnpackException:
        raise _damaged(path, "a row cannot be read") from None


def _chunks(path: Path, offset: int) -> Iterator[bytes]:
    """Not the `gzip` module, which rejects what follows the stream in a backup."""
    decompressor = zlib.decompressobj(GZIP)
    try:
        with path.open("rb") as file:
            file.seek(offset)
            while not decompressor.eof:
                compressed = decompressor.unconsumed_tail or file.read(CHUNK_BYTES)
                if not compressed:
                    raise _damaged(path, "it ends too early")
                yield decompressor.decompress(compressed, CHUNK_BYTES)
    except zlib.error:
        raise _damaged(path, "its content does not match its checksum") from None
    except FileNotFoundError:
        raise DamagedFile(path, f"{path} is missing") from None


def _damaged(path: Path, reason: str) -> DamagedFile:
    return DamagedFile(path, f"{path} is damaged or incomplete: {reason}")
