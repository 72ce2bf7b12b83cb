"""Packs a plugin's folder into one compressed package with a digest, and unpacks it.

Packages are sent to the nodes and stored by the cluster. The digest covers only the names and contents of
the files, so the same files have the same digest on every node. `unpack` does not trust a package: it checks
names and sizes before anything is written, and accepts no name outside the folder.
"""

from __future__ import annotations

import stat
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path, PurePath, PurePosixPath
from typing import Annotated

import msgpack

from connserver.errors import PluginLoadError, WireError
from connserver.limits import PLUGIN_BYTES, PLUGIN_FILES, PLUGIN_PACKED_BYTES
from connserver.protocol.records import Meta, record_reader

EXCLUDED_FOLDERS = frozenset({"__pycache__", "node_modules"})
"""Folders that are not packed. Files and folders whose names begin with a dot are excluded too."""
DIGEST_BYTES = 16
MAX_NAME_CHARS = 255

Files = Mapping[str, bytes]
_read_files = record_reader(Annotated[list[tuple[str, bytes]], Meta(max_length=PLUGIN_FILES)])


@dataclass(frozen=True, slots=True)
class Package:
    """A packed plugin: the compressed files in `data`, and their `digest` as 32 hex digits."""

    digest: str
    data: bytes


def pack(folder: Path) -> Package:
    """Pack a folder. Raises `PluginLoadError` if it is too large or contains links or special files."""
    files: dict[str, bytes] = {}
    size = 0
    try:
        for path in files_of(folder):
            if len(files) == PLUGIN_FILES:
                raise _too_large(folder, f"it has more than {PLUGIN_FILES} files")
            size += path.stat().st_size
            if size > PLUGIN_BYTES:
                raise _too_large(folder, f"its files have more than {PLUGIN_BYTES} bytes")
            files[path.relative_to(folder).as_posix()] = path.read_bytes()
    except OSError as error:
        raise PluginLoadError(f"{error.filename}: cannot be read: {error.strerror}") from None
    data = zlib.compress(msgpack.packb(sorted(files.items())), 6)
    if len(data) > PLUGIN_PACKED_BYTES:
        raise _too_large(
            folder,
            f"its files have {len(data)} bytes compressed, and at most {PLUGIN_PACKED_BYTES} are allowed",
        )
    return Package(digest_of(files), data)


def is_packed(path: PurePath) -> bool:
    """Whether `pack` includes the file with this path, relative to the plugin's folder."""
    return not any(name.startswith(".") or name in EXCLUDED_FOLDERS for name in path.parts)


def files_of(folder: Path) -> Iterator[Path]:
    """Yield the files that `pack` includes. Raises `PluginLoadError` or OSError."""
    for path in sorted(folder.iterdir()):
        if not is_packed(PurePath(path.name)):
            continue
        mode = path.lstat().st_mode
        if stat.S_ISDIR(mode):
            yield from files_of(path)
        elif stat.S_ISREG(mode):
            yield path
        else:
            raise PluginLoadError(
                f"{path}: only files and folders can be part of a plugin; replace it with a copy"
            )


def _too_large(folder: Path, reason: str) -> PluginLoadError:
    return PluginLoadError(f"{folder}: {reason}; keep other files than code outside this folder")


def unpack(data: bytes) -> Files:
    """Return the files of a package by name. Raises `PluginLoadError` if the package is invalid."""
    if len(data) > PLUGIN_PACKED_BYTES:
        raise PluginLoadError(
            f"the package has {len(data)} bytes, and at most {PLUGIN_PACKED_BYTES} are allowed"
        )
    decompressor = zlib.decompressobj()
    try:
        content = decompressor.decompress(data, PLUGIN_BYTES + PLUGIN_FILES * MAX_NAME_CHARS * 4)
        if not decompressor.eof:
            raise PluginLoadError(f"the package is cut off, or its files have more than {PLUGIN_BYTES} bytes")
        files = _read_files(content)
    except (zlib.error, WireError) as error:
        raise PluginLoadError(f"the package cannot be read: {error}") from None
    by_name = dict(files)
    for name in by_name:
        if not _is_safe_path(name):
            raise PluginLoadError(f"the package contains a file whose name is not valid: {name[:80]!r}")
    if len(by_name) != len(files):
        raise PluginLoadError("the package contains two files with the same name")
    return by_name


def _is_safe_path(name: str) -> bool:
    """Whether `pack` could have written this name: a normalized relative path with no hidden parts."""
    if not 0 < len(name) <= MAX_NAME_CHARS or "\0" in name or "\\" in name:
        return False
    path = PurePosixPath(name)
    if path.is_absolute() or path.as_posix() != name:
        return False
    return is_packed(path)


def digest_of(files: Files) -> str:
    """Return the digest of the files' names and contents, independent of their order."""
    digest = blake2b(digest_size=DIGEST_BYTES)
    for name, content in sorted(files.items()):
        for part in (name.encode(), content):
            digest.update(len(part).to_bytes(8, "big"))
            digest.update(part)
    return digest.hexdigest()
