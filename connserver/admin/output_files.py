"""Writes the files that commands produce, without destroying what is already there.

A file is replaced in one step, so a command that fails or is interrupted leaves the previous content. A path
that the user has typed is replaced only if the same command wrote that file.
"""

from __future__ import annotations

import fcntl
import glob
import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from connserver import system
from connserver.errors import ClusterError

TEMPORARY_SUFFIX: Final = ".unfinished"
MAX_PREFIX_CHARS: Final = 50
"""How much of a file's name its temporary file repeats, so that it fits the limit of 255 bytes."""
MARKER_SEARCH_BYTES: Final = 8_192


@contextmanager
def write_errors(path: Path) -> Iterator[None]:
    """Convert an OSError to a ClusterError that names the file."""
    try:
        yield
    except BrokenPipeError:
        raise  # from printing the progress
    except OSError as error:
        raise ClusterError(f"{path} cannot be written: {error.strerror}") from None


@contextmanager
def replacing(path: Path) -> Iterator[IO[bytes]]:
    """A temporary file with mode 600, which replaces `path` unless the block raises."""
    prefix = f".{path.name[:MAX_PREFIX_CHARS]}."
    with write_errors(path):
        _remove_abandoned(path.parent, prefix)
        descriptor, name = tempfile.mkstemp(TEMPORARY_SUFFIX, prefix, path.parent)
        try:
            with os.fdopen(descriptor, "wb") as stream:
                with suppress(OSError):  # some network file systems have no locks
                    fcntl.flock(stream, fcntl.LOCK_EX)
                yield stream
                stream.flush()
                system.fsync(descriptor)
                Path(name).replace(path)
        finally:
            Path(name).unlink(missing_ok=True)


def _remove_abandoned(folder: Path, prefix: str) -> None:
    """Remove the temporary files of commands that were killed. A running command holds a lock on its file."""
    for path in folder.glob(f"{glob.escape(prefix)}*{TEMPORARY_SUFFIX}"):
        with suppress(OSError):
            # An empty file may belong to a concurrent command that has not locked it yet.
            if path.stat().st_size:
                with path.open("rb") as stream:
                    fcntl.flock(stream, fcntl.LOCK_SH | fcntl.LOCK_NB)
                    path.unlink()


def save(path: Path, content: bytes) -> None:
    """Write a file as an editor does: follow a link, and keep the owner and mode of an existing file."""
    target = Path(os.path.realpath(path))
    with write_errors(path):
        if not target.exists():
            target.write_bytes(content)
            return
        previous, attributes = target.read_bytes(), target.stat()
        target.open("r+b").close()  # renaming would also replace a read-only file
        try:
            with replacing(target) as stream:
                os.fchown(stream.fileno(), attributes.st_uid, attributes.st_gid)
                os.fchmod(stream.fileno(), stat.S_IMODE(attributes.st_mode))
                stream.write(content)
        except ClusterError:
            # A file that is mounted into a container, or that another account owns, can only be rewritten.
            _rewrite(target, content, previous)


def _rewrite(path: Path, content: bytes, previous: bytes) -> None:
    """Overwrite a file without freeing its blocks first, so that a full disk has room for `previous`."""

    def write(data: bytes) -> None:
        with path.open("r+b") as stream:
            stream.write(data)
            stream.truncate()

    try:
        write(content)
    except OSError:
        write(previous)
        raise


def has_content(path: Path) -> bool:
    """Whether writing to this path would replace data. ClusterError if no regular file can be there."""
    with write_errors(path):
        if not path.parent.is_dir():
            raise ClusterError(f"{path} cannot be written: there is no directory {path.parent}; create it")
        if not os.path.lexists(path):
            return False
        if not path.is_file():
            raise ClusterError(f"{path} is not a regular file; choose another name")
        return path.stat().st_size > 0


def refuse_foreign_file(path: Path, marker: str, command: str) -> None:
    """ClusterError if the path has a file that `command` did not write. Its files have `marker` near the
    top."""
    if not has_content(path):
        return
    with write_errors(path), path.open("rb") as stream:
        if marker.encode() not in stream.read(MARKER_SEARCH_BYTES):
            raise ClusterError(
                f"{path} exists and was not written by `{command}`; choose another name, or delete the file"
            )
