"""Creates and replaces files, also for root in the directories of the account that runs the cluster.

`replacing` is the server's only way to replace a file, which scripts/lint_source.py enforces. What root
creates here belongs to the owner of its directory, unless the caller names another owner.

Invariant: root follows another account's symbolic link only to something that this account owns. Otherwise a
plugin could have root's next command overwrite or give away any file. All functions raise OSError.
"""

from __future__ import annotations

import errno
import fcntl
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
        return cls(os.geteuid(), os.getegid())

    @classmethod
    def inherited(cls, directory: os.stat_result) -> Owner:
        """The owner of what this process creates in a directory. Only root can give files away."""
        is_foreign = os.geteuid() == 0 and directory.st_uid != 0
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
                os.replace(temporary, path.name, src_dir_fd=directory, dst_dir_fd=directory)
            except BaseException:
                if not spare:
                    with suppress(OSError):
                        os.unlink(temporary, dir_fd=directory)
                raise
        if spare:
            with suppress(FileNotFoundError):
                os.replace(f"{path.name}.old", temporary, src_dir_fd=directory, dst_dir_fd=directory)
        if sync:
            _sync_directory(directory)


def replace_file(path: Path, text: str, *, owner: Owner | None = None, sync: bool = True) -> None:
    """Write a text file that only its owner can read, with `replacing`."""
    with replacing(path, owner=owner, sync=sync) as stream:
        stream.write(text.encode(errors="surrogateescape"))


def open_file(path: str | Path, flags: int, *, owner: Owner | None = None) -> int:
    """Like `os.open`, and usable as the `opener` of `open`. Only its owner can read a new file."""
    path = Path(path) if flags & os.O_EXCL else resolve(Path(path))
    with _directory(path.parent) as directory:
        if flags & os.O_CREAT:
            return _open(directory, path.name, flags, 0o600, owner)
        return os.open(path.name, flags | os.O_NOFOLLOW, dir_fd=directory)


def open_appending(path: Path) -> IO[bytes]:
    """Open a log or a lock file, which is created if it is missing."""
    return open(path, "ab", opener=open_file)


def make_directory(path: Path, mode: int, owner: Owner | None = None) -> None:
    """Create a directory with exactly this mode, unless it exists. Its parent must exist."""
    with _directory(path.parent) as parent:
        try:
            os.mkdir(path.name, mode, dir_fd=parent)
        except FileExistsError:
            if path.is_dir():
                return
            raise
        with _closing(os.open(path.name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)) as created:
            os.fchmod(created, mode)  # the umask has reduced it
            _give(created, owner or Owner.inherited(os.fstat(parent)))


def give_file(path: Path, owner: Owner) -> bool:
    """Change a file's owner, unless a hard link gives it another name. Returns whether it was changed."""
    with _closing(open_file(path, os.O_RDONLY | os.O_NONBLOCK)) as descriptor:
        if has_one_name := os.fstat(descriptor).st_nlink == 1:
            _give(descriptor, owner)
        return has_one_name


def resolve(path: Path, depth: int = 0) -> Path:
    """Return the absolute path without links. PermissionError if root must not follow one of them."""
    if os.geteuid() != 0:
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
        before = os.lstat(link.name, dir_fd=directory)
        target = resolve(link.parent / os.readlink(link.name, dir_fd=directory), depth + 1)
        after = os.lstat(link.name, dir_fd=directory)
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
def _directory(path: Path) -> Iterator[int]:
    """Open a directory. Root opens each component, because one may have become a link since `resolve`."""
    first, *parts = resolve(path).parts if os.geteuid() == 0 else (str(path),)
    descriptor = os.open(first, system.SEARCH_DIRECTORY)
    try:
        for part in parts:
            child = os.open(part, system.SEARCH_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor)
            os.close(descriptor)
            descriptor = child
        yield descriptor
    except OSError as error:
        if isinstance(error.filename, str) and "/" not in error.filename:  # relative to a descriptor
            error.filename = str(path)
        raise
    finally:
        os.close(descriptor)


def _give(descriptor: int, owner: Owner) -> None:
    if owner != Owner.current():
        os.fchown(descriptor, *owner)


def _open(directory: int, name: str, flags: int, mode: int, owner: Owner | None) -> int:
    """Open or create a file. Only a new one is given away, because an existing one may be a hard link."""
    try:
        descriptor = os.open(name, flags | os.O_CREAT | os.O_EXCL, mode, dir_fd=directory)
    except FileExistsError:
        if flags & os.O_EXCL:
            raise
        return os.open(name, flags & ~os.O_CREAT | os.O_NOFOLLOW, dir_fd=directory)
    try:
        _give(descriptor, owner or Owner.inherited(os.fstat(directory)))
    except OSError:
        os.close(descriptor)
        os.unlink(name, dir_fd=directory)
        raise
    return descriptor


def _create_temporary(directory: int, name: str, mode: int, owner: Owner | None) -> tuple[str, int]:
    """Create and lock a file under the first temporary name that no other process is using."""
    number = 0
    while True:
        temporary = f".{name[:MAX_PREFIX_CHARS]}.{number}{TEMPORARY_SUFFIX}"
        _remove_if_abandoned(directory, temporary)
        with suppress(FileExistsError):
            descriptor = _open(directory, temporary, os.O_RDWR | os.O_EXCL, mode, owner)
            with suppress(OSError):  # some network file systems have no locks
                fcntl.flock(descriptor, fcntl.LOCK_EX)
            return temporary, descriptor
        number += 1


def _remove_if_abandoned(directory: int, name: str) -> None:
    """Delete the temporary file of a process that was killed."""
    flags = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK
    with suppress(OSError), _closing(os.open(name, flags, dir_fd=directory)) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        status = os.lstat(name, dir_fd=directory)
        # An empty file may not be locked yet, and the name may have passed to another writer since `open`.
        if status.st_size and os.path.samestat(status, os.fstat(descriptor)):
            os.unlink(name, dir_fd=directory)


def _keep_old(directory: int, name: str, size: int, mode: int, owner: Owner | None) -> None:
    """Give a file the second name NAME.old. If it does not exist yet, reserve `size` bytes there."""
    old = f"{name}.old"
    with suppress(OSError):  # no spare file if hard links or space are lacking
        with suppress(FileNotFoundError):
            os.unlink(old, dir_fd=directory)
        try:
            os.link(name, old, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False)
        except FileNotFoundError:
            with _closing(_open(directory, old, os.O_WRONLY | os.O_EXCL, mode, owner)) as descriptor:
                os.write(descriptor, bytes(size))


def _sync_directory(directory: int) -> None:
    try:
        with _closing(os.open(".", os.O_RDONLY, dir_fd=directory)) as descriptor:
            system.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EINVAL):  # write-only, or on a network file system
            raise
