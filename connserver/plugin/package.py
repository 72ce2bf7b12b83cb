"""Packs a plugin's folder into one compressed package with a digest, and unpacks it.

Packages are sent to the nodes and stored by the cluster. The digest covers only the names and contents of
the files, so the same files have the same digest on every node. Unpacking does not trust a package: it checks
sizes, and accepts no name outside the folder. Workers have a memory limit, so it handles one file at a time.
"""

from __future__ import annotations

import re
import stat
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from hashlib import blake2b
from itertools import islice
from pathlib import Path, PurePath, PurePosixPath

import msgpack

from connserver import system
from connserver.errors import PluginLoadError
from connserver.limits import PLUGIN_BYTES, PLUGIN_FILES, PLUGIN_PACKED_BYTES
from connserver.protocol.packing import array_header

EXCLUDED_FOLDERS = frozenset({"__pycache__", "node_modules"})
"""Folders that are not packed. Files and folders whose names begin with a dot are excluded too."""
DIGEST_BYTES = 16
MAX_NAME_CHARS = 255
MAX_INFLATED_BYTES = PLUGIN_BYTES + PLUGIN_FILES * MAX_NAME_CHARS * 4
CHUNK_BYTES = 256 << 10
_SURROGATE = re.compile("[\ud800-\udfff]")
"""Stands for a byte of a file's name that is not UTF-8."""

Files = Mapping[str, bytes]


@dataclass(frozen=True, slots=True)
class Package:
    """A packed plugin: the compressed files in `data`, their `digest` as 32 hex digits, and their `size`."""

    digest: str
    data: bytes
    size: int = 0


def pack(folder: Path) -> Package:
    """Pack a folder. Raises `PluginLoadError` if it is too large or contains links or special files."""
    compressor, data = zlib.compressobj(6), bytearray()

    def append(compressed: bytes) -> None:
        data.extend(compressed)
        if len(data) > PLUGIN_PACKED_BYTES:
            raise _too_large(
                folder,
                f"its files have at least {len(data)} bytes compressed, and at most {PLUGIN_PACKED_BYTES} "
                "are allowed",
            )

    def add_file(name: str) -> tuple[str, bytes]:
        if not _is_safe_path(name) or _SURROGATE.search(name):
            raise PluginLoadError(
                f"{folder}: rename {name!r}; a path in a plugin has at most {MAX_NAME_CHARS} characters, "
                "in UTF-8 and without backslashes"
            )
        file = name, (folder / name).read_bytes()
        append(compressor.compress(msgpack.packb(file)))
        return file

    with _reading():
        names, size = _list_files(folder)
        append(compressor.compress(array_header(len(names))))
        digest = _digest(map(add_file, names))
    append(compressor.flush())
    return Package(digest, bytes(data), size)


def folder_digest(folder: Path) -> str:
    """Return the digest that `pack` would, without compressing. Raises `PluginLoadError`."""
    with _reading():
        return _digest((name, (folder / name).read_bytes()) for name in _list_files(folder)[0])


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise PluginLoadError(f"{error.filename}: cannot be read: {error.strerror}") from None


def _list_files(folder: Path) -> tuple[list[str], int]:
    """Return the sorted names and the total size of a folder's files, if those are within the limits."""
    paths = list(islice(files_of(folder), PLUGIN_FILES + 1))
    if len(paths) > PLUGIN_FILES:
        raise _too_large(folder, f"it has more than {PLUGIN_FILES} files")
    size = sum(path.stat().st_size for path in paths)
    if size > PLUGIN_BYTES:
        raise _too_large(
            folder, f"its files have {size} bytes, more than {PLUGIN_BYTES} bytes ({PLUGIN_BYTES >> 20} MiB)"
        )
    return sorted(path.relative_to(folder).as_posix() for path in paths), size


def is_packed(path: PurePath) -> bool:
    """Whether `pack` includes the file with this path, relative to the plugin's folder."""
    return not any(name.startswith(".") or name in EXCLUDED_FOLDERS for name in path.parts)


def files_of(folder: Path) -> Iterator[Path]:
    """Yield the files that `pack` includes. Raises `PluginLoadError` or OSError."""
    for path in sorted(folder.iterdir()):
        if not is_packed(PurePath(path.name)):
            continue
        mode = path.lstat().st_mode
        if stat.S_ISDIR(mode) and not system.is_link(path):
            yield from files_of(path)
        elif stat.S_ISREG(mode):
            yield path
        else:
            remedy = "replace it with a copy, or move it out of the plugin's directory"
            if (folder.parent / "pyvenv.cfg").exists():
                remedy = f"keep the virtual environment {folder.parent} outside the plugin's directory"
            raise PluginLoadError(f"{path}: only files and directories can be part of a plugin; {remedy}")


def _too_large(folder: Path, reason: str) -> PluginLoadError:
    sizes = Counter[str]()
    for path in islice(files_of(folder), PLUGIN_FILES + 1):
        sizes[path.relative_to(folder).parts[0]] += max(path.stat().st_size, PLUGIN_BYTES // PLUGIN_FILES)
    ((largest, _),) = sizes.most_common(1)
    return PluginLoadError(
        f"{folder}: {reason}, and {largest} is its largest part; keep only code and maps in this directory, "
        "and other assets outside it"
    )


def unpack(data: bytes) -> Files:
    """Return the files of a package by name. Raises `PluginLoadError` if the package is invalid."""
    return dict(unpack_each(data))


def unpack_each(data: bytes) -> Iterator[tuple[str, bytes]]:
    """Like `unpack`, but yield one name and content at a time. The total size is checked before the first."""
    if len(data) > PLUGIN_PACKED_BYTES:
        raise PluginLoadError(
            f"the package has {len(data)} bytes, and at most {PLUGIN_PACKED_BYTES} are allowed"
        )
    names: set[str] = set()
    try:
        stream, size = _Inflated(data), 0
        while size <= MAX_INFLATED_BYTES and (chunk := stream.read(CHUNK_BYTES)):
            size += len(chunk)
        if not stream.decompressor.eof:
            raise PluginLoadError(
                f"the package is truncated, or its files have more than {PLUGIN_BYTES} bytes"
            )
        unpacker = msgpack.Unpacker(
            _Inflated(data),
            read_size=CHUNK_BYTES,
            max_buffer_size=MAX_INFLATED_BYTES,
            max_array_len=0,
            max_map_len=0,
        )
        count = unpacker.read_array_header()
        if count > PLUGIN_FILES:
            raise ValueError(f"it has more than {PLUGIN_FILES} files")
        for _ in range(count):
            is_pair = unpacker.read_array_header() == 2
            name, content = (unpacker.unpack(), unpacker.unpack()) if is_pair else (None, None)
            if not (isinstance(name, str) and isinstance(content, bytes)):
                raise ValueError("each file must be a name and bytes")
            if not _is_safe_path(name):
                raise PluginLoadError(f"the package contains a file whose name is not valid: {name[:80]!r}")
            if name in names:
                raise PluginLoadError("the package contains two files with the same name")
            names.add(name)
            yield name, content
        if unpacker.tell() != size:
            raise ValueError("data follows its last file")
    except (zlib.error, ValueError, msgpack.UnpackException) as error:
        raise PluginLoadError(f"the package cannot be read: {error}") from None


class _Inflated:
    """Reads compressed data like a file."""

    def __init__(self, data: bytes) -> None:
        self.decompressor = zlib.decompressobj()
        self._rest = data

    def read(self, size: int) -> bytes:
        """Return up to `size` more bytes."""
        chunk = self.decompressor.decompress(self._rest, size)
        self._rest = self.decompressor.unconsumed_tail
        return chunk


def _is_safe_path(name: str) -> bool:
    """Whether `pack` could have written this name: a normalized relative path with no hidden parts."""
    if len(name) > MAX_NAME_CHARS or "\\" in name:
        return False
    return system.is_safe_relative_path(name) and is_packed(PurePosixPath(name))


def digest_of(files: Files) -> str:
    """Return the digest of the files' names and contents, independent of their order."""
    return _digest(sorted(files.items()))


def _digest(files: Iterable[tuple[str, bytes]]) -> str:
    digest = blake2b(digest_size=DIGEST_BYTES)
    for name, content in files:
        for part in (name.encode(), content):
            digest.update(len(part).to_bytes(8, "big"))
            digest.update(part)
    return digest.hexdigest()
