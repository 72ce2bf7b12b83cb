"""Creates and replaces files, also for root in the directories of the account that runs the cluster.

`replacing` is the server's only way to replace a file, which scripts/lint/lint_source.py enforces. What root
creates here belongs to the owner of its directory, unless the caller names another owner.

Invariant: root follows another account's symbolic link only to something that this account owns. Otherwise a
plugin could have root's next command overwrite or give away any file. All functions raise OSError.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from connserver import system

TEMPORARY_SUFFIX: Final = ".unfinished"
MAX_PREFIX_CHARS: Final = 50
"""How much of a file's name its temporary file repeats, so that it fits the limit of 255 bytes."""
MAX_LINK_DEPTH: Final = 40


class Owner(NamedTuple):
    """An account and a group."""

    uid: int
    gid: int

    @classmethod
    def current(cls) -> Owner:
        """The account of this process."""
        return cls(system.user_id(), system.group_id())

    @classmethod
    def inherited(cls, directory: os.stat_result) -> Owner:
        """The owner of what this process creates in a directory. Only root can give files away."""
        is_foreign = system.is_root() and directory.st_uid != 0
        return cls(directory.st_uid, directory.st_gid) if is_foreign else cls.current()


@contextmanager
def replacing(
    path: Path, *, mode: int = 0o600, owner: Owner | None = None, sync: bool = True, spare: bool = False
) -> Iterator[IO[bytes]]:
    """Yield a temporary file that atomically replaces `path`, even a link, unless the block raises.

    With `sync`, the result survives a power failure. With `spare`, the old file is kept as the next temporary
    file, so that a full disk does not prevent the next replacement; such a path must have only one writer.
    """
    with _directory(path.parent) as directory:
        if spare:
            temporary = f"{path.name}.new"
            descriptor = _open(directory, temporary, os.O_WRONLY, mode, owner)
        else:
            temporary, descriptor = _create_temporary(directory, path.name, mode, owner)
        with os.fdopen(descriptor, "wb") as stream:
            try:
                yield stream
                stream.flush()
                if spare:
                    stream.truncate()
                    _keep_old(directory, path.name, stream.tell(), mode, owner)
                if sync:
                    system.fsync(descriptor)
                directory.replace(temporary, path.name)
            except BaseException:
                if not spare:
                    with suppress(OSError):
                        directory.remove(temporary)
                raise
        if spare:
            with suppress(FileNotFoundError):
                directory.replace(f"{path.name}.old", temporary)
        if sync:
            directory.sync()


def replace_file(path: Path, text: str, *, owner: Owner | None = None, sync: bool = True) -> None:
    """Write a text file that only its owner can read, with `replacing`."""
    with replacing(path, owner=owner, sync=sync) as stream:
        stream.write(text.encode(errors="surrogateescape"))


def rename_file(path: Path, name: str) -> None:
    """Durably give a file another name in its directory."""
    with _directory(path.parent) as directory:
        directory.replace(path.name, name)
        directory.sync()


def open_file(path: str | Path, flags: int, *, owner: Owner | None = None) -> int:
    """Like `os.open`, and usable as the `opener` of `open`. Only its owner can read a new file."""
    path = Path(path) if flags & os.O_EXCL else resolve(Path(path))
    with _directory(path.parent) as directory:
        if flags & os.O_CREAT:
            return _open(directory, path.name, flags, 0o600, owner)
        return directory.open(path.name, flags | system.NO_FOLLOW)


def open_appending(path: Path) -> IO[bytes]:
    """Open a log or a lock file, which is created if it is missing."""
    return open(path, "ab", opener=open_file)


def make_directory(path: Path, mode: int, owner: Owner | None = None) -> None:
    """Create a directory with exactly this mode, unless it exists. Its parent must exist."""
    with _directory(path.parent) as parent:
        owner = owner or Owner.inherited(parent.status())
        try:
            parent.make_directory(path.name, mode, None if owner == Owner.current() else owner)
        except FileExistsError:
            if not path.is_dir():
                raise


def give_file(path: Path, owner: Owner) -> bool:
    """Change a file's owner, unless a hard link gives it another name. Returns whether it was changed."""
    with _closing(open_file(path, os.O_RDONLY | system.NO_BLOCK)) as descriptor:
        if has_one_name := os.fstat(descriptor).st_nlink == 1:
            _give(descriptor, owner)
        return has_one_name


def resolve(path: Path, depth: int = 0) -> Path:
    """Return the absolute path without links. PermissionError if root must not follow one of them."""
    if not system.is_root():
        return Path(os.path.realpath(path))
    if depth > MAX_LINK_DEPTH:
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
    resolved = Path("/")
    for part in path.absolute().parts[1:]:
        resolved = resolved.parent if part == ".." else resolved / part
        if resolved.is_symlink():
            resolved = _follow(resolved, depth)
    return resolved


def _follow(link: Path, depth: int) -> Path:
    with _directory(link.parent) as directory:
        before = directory.status(link.name)
        target = resolve(link.parent / directory.read_link(link.name), depth + 1)
        after = directory.status(link.name)
    # The directory's owner could exchange the link between the check of its owner and `readlink`.
    is_unchanged = (before.st_ino, before.st_ctime_ns) == (after.st_ino, after.st_ctime_ns)
    is_operators = str(before.st_uid) in ("0", os.environ.get("SUDO_UID"))
    if is_unchanged and (is_operators or (target.exists() and target.lstat().st_uid == before.st_uid)):
        return target
    raise PermissionError(
        errno.EACCES,
        f"{link} is a symbolic link of uid {before.st_uid} to {target}, which that account does not own; "
        "remove the link, or approve it with `chown -h root`",
        str(link),
    )


@contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def _directory(path: Path) -> Iterator[system.Directory]:
    """Open a directory. Root opens each component, because one may have become a link since `resolve`."""
    first, *parts = resolve(path).parts if system.is_root() else (str(path),)
    directory = system.Directory(first)
    try:
        for part in parts:
            directory.descend(part)
        yield directory
    except OSError as error:
        if isinstance(error.filename, str) and os.sep not in error.filename:  # relative to the directory
            error.filename = str(path)
        raise
    finally:
        directory.close()


def _give(descriptor: int, owner: Owner) -> None:
    if owner != Owner.current():
        system.set_owner(descriptor, *owner)


def _open(directory: system.Directory, name: str, flags: int, mode: int, owner: Owner | None) -> int:
    """Open or create a file. Only a new one is given away, because an existing one may be a hard link."""
    try:
        descriptor = directory.open(name, flags | os.O_CREAT | os.O_EXCL, mode)
    except FileExistsError:
        if flags & os.O_EXCL:
            raise
        return directory.open(name, flags & ~os.O_CREAT | system.NO_FOLLOW)
    try:
        _give(descriptor, owner or Owner.inherited(directory.status()))
    except OSError:
        os.close(descriptor)
        directory.remove(name)
        raise
    return descriptor


def _create_temporary(
    directory: system.Directory, name: str, mode: int, owner: Owner | None
) -> tuple[str, int]:
    """Create and lock a file under the first temporary name that no other process is using."""
    number = 0
    while True:
        temporary = f".{name[:MAX_PREFIX_CHARS]}.{number}{TEMPORARY_SUFFIX}"
        _remove_if_abandoned(directory, temporary)
        with suppress(FileExistsError):
            descriptor = _open(directory, temporary, os.O_RDWR | os.O_EXCL, mode, owner)
            with suppress(OSError):  # some network file systems have no locks
                system.lock_file(descriptor)
            return temporary, descriptor
        number += 1


def _remove_if_abandoned(directory: system.Directory, name: str) -> None:
    """Delete the temporary file of a process that was killed."""
    flags = os.O_RDWR | system.NO_FOLLOW | system.NO_BLOCK
    with suppress(OSError), _closing(directory.open(name, flags)) as descriptor:
        system.lock_file(descriptor, wait=False)
        status = directory.status(name)
        # An empty file may not be locked yet, and the name may have passed to another writer since `open`.
        if status.st_size and os.path.samestat(status, os.fstat(descriptor)):
            directory.remove(name)


def _keep_old(directory: system.Directory, name: str, size: int, mode: int, owner: Owner | None) -> None:
    """Give a file the second name NAME.old. If it does not exist yet, reserve `size` bytes there."""
    old = f"{name}.old"
    with suppress(OSError):  # no spare file if hard links or space are lacking
        with suppress(FileNotFoundError):
            directory.remove(old)
        try:
            directory.hard_link(name, old)
        except FileNotFoundError:
            with _closing(_open(directory, old, os.O_WRONLY | os.O_EXCL, mode, owner)) as descriptor:
                os.write(descriptor, bytes(size))
