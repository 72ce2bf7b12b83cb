"""Reads a backup, which is a `pg_dump -Fc` archive of a cluster's database.

pg_restore only converts the file to text. The rows of known tables are taken from that text and its SQL is
ignored, so an untrusted file cannot execute anything in the database.

A file can be a dump of the whole database, and then also contain other applications' tables with the
same names. Only the PostgreSQL schema (here: `namespace`) that has ConnServer's version table is read.

In the backup of a moment between two full backups, an increment follows the dump. It is applied while the
tables are read, so no caller needs to know of it.

pg_restore gets the file as its standard input, because on Windows it cannot open every path.
"""

from __future__ import annotations

import logging
import re
import subprocess
import tempfile
from array import array
from binascii import hexlify
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

import psycopg
from msgspec import Struct
from msgspec.structs import replace
from psycopg import sql

from connserver.errors import StorageError
from connserver.storage.connection import BoundedConnection
from connserver.storage.increment_file import read_increment
from connserver.storage.schema import FORMAT, VERSION, VERSION_TABLE, apply_migrations, create_version_table
from connserver.system import postgres

SIGNATURE: Final = b"PGDMP"
"""The first bytes of the custom format."""
SECTION_PREFIX: Final = b"\nConnServer backup: "
"""Begins the marker of everything that can follow the dump."""
CHANGES_MARKER: Final = SECTION_PREFIX + b"later changes\n"
TABLES: Final = ("cluster", "partition_groups", "newer", "objects")
HISTORY_TABLES: Final = ("history", "history_groups")
"""Their rows are only in a backup that was asked to include them."""
FIRST_HISTORY_SCHEMA: Final = "0004"
OBJECT_TABLES: Final = {"objects": "0001", "newer": "0003"}
"""The tables with game data, and the first schema that has each."""
LARGE_TABLES: Final = ("objects", "history")
READ_INDEXES: Final = """
SELECT
    CASE WHEN conname IS NULL THEN concat('DROP INDEX ', indexrelid::regclass)
        ELSE concat('ALTER TABLE ', indrelid::regclass, ' DROP CONSTRAINT ', quote_ident(conname)) END,
    CASE WHEN conname IS NULL THEN pg_get_indexdef(indexrelid)
        ELSE concat('ALTER TABLE ', indrelid::regclass, ' ADD ', pg_get_constraintdef(pg_constraint.oid)) END
FROM pg_index LEFT JOIN pg_constraint ON conindid = indexrelid WHERE indrelid = ANY(%s::regclass[])
"""
"""Selects the statements that drop and create each index of these tables. Some belong to a constraint."""
ERROR_BYTES: Final = 1_000
"""The maximum length of pg_restore's output in an error message."""
BATCH_BYTES: Final = 256 << 10
"""Rows are sent to PostgreSQL in batches of this size."""
PROGRESS_BATCHES: Final = 32
"""The number of batches between progress reports, each of which can rewrite a task's file."""

_COPY = re.compile(rb'COPY (\w+|"(?:[^"]|"")+")\.\w+ \((\w+(?:, \w+)*)\) FROM stdin;\r?\n')
_SEGMENT = re.compile(rb" INDEX .* (history_\d+)_user_oid_action_idx ")
_escape = re.compile(r"\\(.)")
_END: Final = b"\\.\n"


class Table(Struct, frozen=True):
    """A table in a backup. `rows` are lines in COPY text format, valid until the next table is read."""

    namespace: str
    name: str
    columns: tuple[str, ...]
    rows: Iterator[bytes]

    def values(self) -> Iterator[dict[str, str | None]]:
        """Yield each row as a dict of column name to string, with None for NULL."""
        for row in self.rows:
            values = zip(self.columns, row[:-1].decode().split("\t"), strict=True)
            yield {column: _unescape(value) if "\\" in value else value for column, value in values}


class BackupFile(Struct, frozen=True):
    """A backup that this release can read.

    `name`, `groups` and `cluster_id` describe the cluster. `schema` is the schema version, and `layout` the
    image format. `changes_at` is the offset of the increment, or 0.
    """

    path: Path
    programs: Path
    namespace: str
    name: str
    groups: int
    schema: str
    layout: int
    changes_at: int = 0
    cluster_id: str = ""

    @classmethod
    def open(cls, path: Path, programs: Path, cluster: str = "") -> BackupFile:
        """Read the file's metadata. Raises StorageError if it is damaged, not a backup, or too new.

        `programs` is the directory of PostgreSQL's binaries. `cluster` selects one if there are several.
        """
        require_signature(path)
        worlds = list(_worlds(path, programs))
        if not worlds:
            raise StorageError(f"{path} is a dump of a database that is not ConnServer's")
        matching = [world for world in worlds if world.name == cluster or len(worlds) == 1]
        if len(matching) != 1:
            listing = ", ".join(f"{world.name!r} in the schema {world.namespace}" for world in worlds)
            raise StorageError(
                f"{path} contains several clusters ({listing}); select one with `name` in cluster.toml, or "
                "write a new backup"
            )
        (backup,) = matching
        if backup.schema > VERSION or backup.layout > FORMAT:
            raise StorageError(
                f"{path} was written by a newer ConnServer (schema {backup.schema}, format {backup.layout}); "
                f"this one reads up to schema {VERSION}, format {FORMAT}: install the newer one"
            )
        return replace(backup, changes_at=_find_changes(path))

    def tables(self, names: Iterable[str] = (*TABLES, *HISTORY_TABLES)) -> Iterator[Table]:
        """Yield those of the tables that the file has. Raises StorageError on reaching a damaged part."""
        for name in self._own(names):
            tables = _tables(self.path, self.programs, name, self.namespace)
            if name in OBJECT_TABLES and self.schema >= OBJECT_TABLES[name]:
                tables = self._require_objects(name, tables)
            yield from map(self._with_changes, tables) if self.changes_at else tables

    def _require_objects(self, name: str, tables: Iterator[Table]) -> Iterator[Table]:
        """A dump's table of contents has no checksum, so damage there could pass for a game without data."""
        table = next(tables, None)
        if table is None or not {"oid", "kind", "schema", "data"}.issubset(table.columns):
            raise StorageError(f"{self.path} is damaged: its table {name} cannot be read; use another backup")
        yield table
        yield from tables

    def _own(self, names: Iterable[str]) -> list[str]:
        """Before FIRST_HISTORY_SCHEMA, a table named `history` was another application's."""
        return [name for name in names if name not in HISTORY_TABLES or self.schema >= FIRST_HISTORY_SCHEMA]

    def _with_changes(self, table: Table) -> Table:
        if table.name == "objects":
            return replace(table, rows=self._changed_objects(table))
        header, _ = read_increment(self.path, self.changes_at)
        if later := header.tables.get(table.name):
            return replace(table, columns=later.columns, rows=iter(later.rows))
        return replace(table, rows=iter(()))  # `newer` and the history belong to the time of the dump

    def _changed_objects(self, table: Table) -> Iterator[bytes]:
        """Yield the increment's objects, and then the dump's others. Takes 8 bytes per changed object."""
        changed = array("q")
        _, rows = read_increment(self.path, self.changes_at)
        try:
            for oid, kind, schema, data in rows:
                changed.append(oid)
                if data is not None:
                    yield b"%d\t%b\t%d\t\\\\x%b\n" % (oid, _encode_value(kind), schema, hexlify(data))
            for row in table.rows:
                oid = int(row[: row.index(b"\t")])
                index = bisect_left(changed, oid)
                if index == len(changed) or changed[index] != oid:
                    yield row
        except ValueError, OverflowError:
            raise self.unreadable(table) from None

    def unreadable(self, table: Table) -> StorageError:
        """Return the error for a malformed row."""
        return StorageError(f"{self.path} is damaged: a row of its table {table.name} cannot be read")

    def load(self, connection: BoundedConnection, on_progress: Callable[[str], None]) -> None:
        """Create and fill the tables in the current transaction, then migrate them to the newest schema."""
        logging.getLogger("psycopg").setLevel(logging.ERROR)  # its warnings would leak row values
        apply_migrations(connection, upto=self.schema)
        # Building an index from all rows takes a fraction of the time of updating it for each row.
        indexes = connection.execute(READ_INDEXES, (self._own(LARGE_TABLES),)).fetchall()
        for drop, _ in indexes:
            connection.execute(drop)
        count = 0
        for table in self.tables():
            columns = sql.SQL(", ").join(map(sql.Identifier, table.columns))
            statement = sql.SQL("COPY {} ({}) FROM STDIN").format(sql.Identifier(table.name), columns)
            try:
                with connection.cursor().copy(statement) as copy:
                    for number, (batch, rows) in enumerate(_batches(table.rows)):
                        copy.write(batch)
                        count += rows
                        if number % PROGRESS_BATCHES == 0:
                            on_progress(f"loading the backup: {count:,} rows")
            except psycopg.DataError:
                raise self.unreadable(table) from None
        for number, (_, create) in enumerate(indexes, 1):
            on_progress(f"loading the backup: building index {number} of {len(indexes)}")
            connection.execute(create)
        apply_migrations(connection, after=self.schema)
        create_version_table(connection)


def dump_size(path: Path) -> int:
    """Return the size of the dump with which a backup begins."""
    with path.open("rb") as file:
        window = b""
        while chunk := file.read(BATCH_BYTES):
            window = window[-len(SECTION_PREFIX) :] + chunk
            if (index := window.find(SECTION_PREFIX)) >= 0:
                return file.tell() - len(window) + index
        return file.tell()


def _find_changes(path: Path) -> int:
    with path.open("rb") as file:
        file.seek(dump_size(path))
        return file.tell() if file.read(len(CHANGES_MARKER)) == CHANGES_MARKER else 0


def has_signature(path: Path) -> bool:
    """Whether the file begins like a backup. StorageError if it cannot be read."""
    try:
        with path.open("rb") as file:
            return file.read(len(SIGNATURE)) == SIGNATURE
    except OSError as error:
        raise StorageError(f"{path}: {error.strerror}") from None


def require_signature(path: Path) -> None:
    """Raise StorageError unless the file begins like a backup, and can be read several times."""
    with suppress(OSError):  # `has_signature` reports it
        if path.is_fifo():
            raise StorageError(f"{path} is a pipe; save the backup to a file first")
    if not has_signature(path):
        raise StorageError(f"{path} is not a backup: `cs-cluster backup FILE` writes one")


def is_backup(path: Path, programs: Path) -> bool:
    """Whether the file is a backup of any cluster and version. Only its table of contents is read, so the
    rest may be damaged. StorageError if the file cannot be read."""
    if not has_signature(path):
        return False
    listing = _list_contents(path, programs, f"--table={VERSION_TABLE}")
    return any(line and not line.startswith(b";") for line in listing.splitlines())


def _list_contents(path: Path, programs: Path, *options: str) -> bytes:
    command = [postgres.program(programs, "pg_restore"), "--list", *options]
    with path.open("rb") as file:
        return subprocess.run(command, stdin=file, capture_output=True, check=False).stdout


def _worlds(path: Path, programs: Path) -> Iterator[BackupFile]:
    """The worlds in a dump: one for each namespace with ConnServer's tables."""
    versions = {table.namespace: list(table.values()) for table in _tables(path, programs, VERSION_TABLE)}
    for namespace, rows in versions.items():
        clusters = [row for table in _tables(path, programs, "cluster", namespace) for row in table.values()]
        try:
            (version,), (cluster,) = rows, clusters
            schema = str(version["version_num"])
            layout = int(cluster["format"] or 0)
            name = str(cluster["name"])
            groups = int(cluster["partition_groups"] or 0)
        except KeyError, ValueError:
            continue
        yield BackupFile(
            path, programs, namespace, name, groups, schema, layout, cluster_id=str(cluster.get("id") or "")
        )


def _batches(rows: Iterator[bytes]) -> Iterator[tuple[bytes, int]]:
    """Group rows into batches, and yield each batch with its row count."""
    batch: list[bytes] = []
    size = 0
    for row in rows:
        batch.append(row)
        size += len(row)
        if size >= BATCH_BYTES:
            yield b"".join(batch), len(batch)
            batch = []
            size = 0
    if batch:
        yield b"".join(batch), len(batch)


def _tables(path: Path, programs: Path, name: str, namespace: str = "") -> Iterator[Table]:
    """The tables with this name, in one namespace or in all. StorageError if the file is damaged."""
    command = [postgres.program(programs, "pg_restore"), "--data-only", f"--table={name}"]
    command += [f"--schema={postgres.as_argument(namespace)}"] if namespace else []
    if name == "history":  # its segments are read as further tables of that name
        segments = _SEGMENT.findall(_list_contents(path, programs))
        command += [f"--table={segment.decode()}" for segment in segments]
    with (
        tempfile.TemporaryFile() as errors,
        path.open("rb") as file,
        subprocess.Popen(
            [*command, "--file=-"], stdin=file, stdout=subprocess.PIPE, stderr=errors
        ) as process,
    ):

        def damage() -> StorageError:
            process.wait()
            errors.seek(0)
            output = " ".join(errors.read(ERROR_BYTES).decode("utf-8", "replace").split())
            return StorageError(f"{path} is damaged or incomplete: {output or 'it ends too early'}")

        assert process.stdout is not None
        for line in process.stdout:
            if header := _COPY.fullmatch(line):
                owner, columns = (part.decode() for part in header.groups())
                lines: Iterable[bytes] = process.stdout
                if line.endswith(b"\r\n"):  # on Windows; COPY escapes these characters in values
                    lines = (row.replace(b"\r\n", b"\n") for row in lines)
                rows = _rows(lines, damage)
                yield Table(_unquote(owner), name, tuple(columns.split(", ")), rows)
                for _ in rows:  # skip the rows that the caller did not read
                    pass
        if process.wait():
            raise damage()


def _unquote(identifier: str) -> str:
    return identifier[1:-1].replace('""', '"') if identifier.startswith('"') else identifier


def _rows(text: Iterable[bytes], damage: Callable[[], StorageError]) -> Iterator[bytes]:
    for line in text:
        if line == _END:
            return
        yield line
    raise damage()


_ESCAPED: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}


@lru_cache
def _encode_value(text: str) -> bytes:
    """Encode a string in COPY text format."""
    escapes = {ord(character): f"\\{letter}" for letter, character in _ESCAPED.items()}
    return text.replace("\\", "\\\\").translate(escapes).encode()


def _unescape(value: str) -> str | None:
    """Decode a value in COPY text format that has a backslash."""
    if value == r"\N":
        return None
    if value.startswith(r"\\x") and "\\" not in value[2:]:  # the data of every object, so it must be fast
        return value[1:]
    return _escape.sub(lambda match: _ESCAPED.get(match[1], match[1]), value)
