"""Opening, locking, syncing, renaming and deleting files."""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, Final

from connserver.system.platform import LINUX, WINDOWS, libc

if sys.platform == "win32":
    from connserver.system.windows import files as windows
    from connserver.system.windows.files import NO_FOLLOW, pread, pwrite  # these two move the file position

    NO_BLOCK: Final = 0
else:
    import fcntl
    from os import pread, pwrite

    NO_FOLLOW: Final = os.O_NOFOLLOW
    """A flag of `open_descriptor`: refuse a symbolic link."""
    NO_BLOCK: Final = os.O_NONBLOCK
    """A flag of `open_descriptor`: do not wait for the other end of a FIFO."""

__all__ = [
    "HAS_SYMBOLIC_LINKS",
    "NO_BLOCK",
    "NO_FOLLOW",
    "REPORTS_OPEN_FILE_CHANGES",
    "allocate",
    "anonymous_file",
    "descriptor_path",
    "fdatasync",
    "fsync",
    "holds_lock",
    "lock_file",
    "open_descriptor",
    "open_directory",
    "pread",
    "pwrite",
    "read_file",
    "remove_file",
    "remove_tree",
    "replace",
    "sync_directory",
    "sync_disks",
    "temporary_path",
    "unlock_file",
]

HAS_SYMBOLIC_LINKS: Final = not WINDOWS
"""Whether every account can create symbolic links."""
REPORTS_OPEN_FILE_CHANGES: Final = LINUX
"""Whether a directory watcher hears of each write. Windows and macOS can wait until the file is closed."""

# Linux's numbers, the same on x86-64 and Arm.
_MFD_CLOEXEC_AND_ALLOW_SEALING: Final = 0x1 | 0x2
_F_ADD_SEALS: Final = 1033
_ALL_SEALS: Final = 0xF


def open_descriptor(path: str | Path, flags: int, mode: int = 0o600) -> int:
    """Like `os.open` on POSIX: binary, not inherited, and no obstacle to renaming or deleting the file.

    It is usable as the `opener` of `open`. On Windows, a descriptor with `O_APPEND` cannot truncate its file.
    """
    if sys.platform == "win32":
        return windows.open_descriptor(path, flags, mode)
    return os.open(path, flags, mode)


def read_file(path: Path) -> bytes:
    """Read a file that another process may be replacing, during which a plain `open` fails on Windows."""
    with open(path, "rb", opener=open_descriptor) as file:
        return file.read()


def open_directory(path: Path) -> int:
    """A descriptor with which `lock_file` locks a directory. On Windows, that takes a file in it."""
    if sys.platform == "win32":
        return open_descriptor(path / windows.DIRECTORY_LOCK_FILE, os.O_RDWR | os.O_CREAT)
    return os.open(path, os.O_RDONLY | os.O_DIRECTORY)


def lock_file(file: int | IO[Any], *, shared: bool = False, wait: bool = True) -> None:
    """Take an advisory lock until the file is closed. Without `wait`, BlockingIOError if it is taken.

    On Windows the lock ends with this process, even if a child has inherited the file.
    """
    if sys.platform == "win32":
        windows.lock_file(file, shared, wait)
    else:
        fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))


def unlock_file(file: int | IO[Any]) -> None:
    """Release the lock of `lock_file`."""
    if sys.platform == "win32":
        windows.unlock_file(file)
    else:
        fcntl.flock(file, fcntl.LOCK_UN)


def holds_lock(pid: int, path: Path) -> bool:
    """Whether this process is the one that has locked a file. Raises OSError or psutil.Error."""
    if sys.platform == "win32":
        return windows.holds_lock(pid, path)
    import psutil

    return str(path.resolve()) in {file.path for file in psutil.Process(pid).open_files()}


def replace(source: Path, target: Path) -> None:
    """Rename a file or directory atomically, replacing a file or an empty directory.

    On Windows this waits up to three seconds while another program has one of the files open.
    """
    if sys.platform == "win32":
        windows.replace(source, target)
    else:
        source.replace(target)


def remove_file(path: Path, *, missing_ok: bool = False) -> None:
    """Delete a file. On Windows this waits like `replace`."""
    try:
        if sys.platform == "win32":
            windows.remove(path)
        else:
            path.unlink()
    except FileNotFoundError:
        if not missing_ok:
            raise


def remove_tree(path: Path) -> None:
    """Delete a directory with its content. On Windows this waits like `replace`."""
    import shutil

    if sys.platform == "win32":

        def retry(function: object, failed: str, error: BaseException) -> None:
            if function not in (os.unlink, os.rmdir):
                raise error
            remove_file(Path(failed), missing_ok=True)

        shutil.rmtree(path, onexc=retry)
    else:
        shutil.rmtree(path)


def sync_directory(path: Path, opened: int | None = None) -> None:
    """Make a directory's entries survive a power failure. `opened` is from `open_directory`."""
    if sys.platform == "win32":
        windows.sync_directory(path)
    elif opened is not None:
        fsync(opened)
    else:
        descriptor = open_directory(path)
        try:
            fsync(descriptor)
        finally:
            os.close(descriptor)


def sync_disks() -> None:
    """Make everything that was written on this machine survive a power failure. Windows cannot do that."""
    if sys.platform != "win32":
        os.sync()


def fsync(descriptor: int) -> None:
    """Make a file survive a power failure."""
    # On macOS, fsync leaves the data in the drive's cache.
    if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):  # as on network file systems
                raise
    os.fsync(descriptor)


def fdatasync(descriptor: int) -> None:
    """Like `fsync`, but skip metadata such as the modification time where the system can."""
    if LINUX and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        fsync(descriptor)


def allocate(descriptor: int, size: int) -> None:
    """Grow a file to `size` bytes with real disk blocks, keeping its content. OSError if the disk is full."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size)
        return
    # Without the lock, a process that saw the file empty could write zeros over another one's data.
    lock_file(descriptor)
    try:
        while (end := os.fstat(descriptor).st_size) < size:
            pwrite(descriptor, bytes(min(size - end, 1 << 20)), end)
    finally:
        unlock_file(descriptor)


def anonymous_file(name: str, content: bytes) -> IO[bytes]:
    """A file without a path, positioned at its start. `name` labels it in tools such as lsof.

    On Linux it is read-only and in memory, so it works on a full disk. Elsewhere it is an unlinked temporary
    file.
    """
    descriptor = -1
    if LINUX and hasattr(libc(), "memfd_create"):
        descriptor = libc().memfd_create(os.fsencode(name)[:200], _MFD_CLOEXEC_AND_ALLOW_SEALING)
    with contextlib.ExitStack() as on_error:
        if descriptor >= 0:
            file: IO[bytes] = on_error.enter_context(os.fdopen(descriptor, "w+b"))
        else:
            import tempfile

            file = on_error.enter_context(tempfile.TemporaryFile())
        file.write(content)
        file.flush()
        file.seek(0)
        if sys.platform != "win32" and descriptor >= 0:
            fcntl.fcntl(descriptor, _F_ADD_SEALS, _ALL_SEALS)
        on_error.pop_all()
    return file


def descriptor_path(descriptor: int) -> str:
    """A path that opens the file of this descriptor, for libraries that only accept paths. POSIX only."""
    return f"/proc/self/fd/{descriptor}" if LINUX else f"/dev/fd/{descriptor}"


@contextlib.contextmanager
def temporary_path(name: str, content: bytes) -> Iterator[str]:
    """A path from which a library can read a secret during the block: an `anonymous_file` or, on Windows, a
    private temporary file."""
    if sys.platform == "win32":
        import tempfile

        path = Path(tempfile.gettempdir(), f"connserver-{os.urandom(8).hex()}.{name}")
        try:
            with open(path, "xb", opener=open_descriptor) as file:
                file.write(content)
            yield str(path)
        finally:
            remove_file(path, missing_ok=True)
    else:
        with anonymous_file(name, content) as file:
            yield descriptor_path(file.fileno())
