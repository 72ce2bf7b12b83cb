"""Files on Windows. `connserver.system.files` documents the functions.

A file can be renamed or deleted only if all who have it open allow that. `open_descriptor` does. Python's
`open`, editors and virus scanners do not, but they soon close the file, so renaming and deleting are retried.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import msvcrt
import os
import stat
import struct
import sys
import time
from collections.abc import Callable
from ctypes import byref
from ctypes.wintypes import DWORD, HANDLE, LPCWSTR, LPVOID
from pathlib import Path
from typing import IO, Any, Final

assert sys.platform == "win32"

from connserver.system.windows.permissions import attributes_for, error_for  # noqa: E402

NO_FOLLOW: Final = 1 << 30
RETRY_DELAYS_S: Final = (0.001, 0.004, 0.015, 0.03, 0.05, *[0.1] * 29)
LOCK_POLL_INTERVAL_S: Final = 0.02
DIRECTORY_LOCK_FILE: Final = ".lock"

_LOCKED_OFFSET: Final = 1 << 62
"""Nobody else can read a locked range, so locks cover one byte far behind the content. An exclusive lock
also covers the byte at this offset plus the pid, which identifies its holder."""
_MAX_PATH_CHARS: Final = 32768
_INVALID_HANDLE: Final = HANDLE(-1).value
_FILE_GENERIC_READ, _FILE_GENERIC_WRITE, _FILE_WRITE_DATA, _DELETE = 0x120089, 0x120116, 0x2, 0x10000
_SHARE_READ_WRITE_DELETE: Final = 0x7
_CREATE_NEW, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 3, 4
_BACKUP_SEMANTICS, _OPEN_REPARSE_POINT = 0x0200_0000, 0x0020_0000
_LOCK_FAIL_IMMEDIATELY, _LOCK_EXCLUSIVE = 0x1, 0x2
_FILE_RENAME_INFO_EX: Final = 22
_REPLACE_WITH_POSIX_SEMANTICS: Final = 0x1 | 0x2
_ACCESS_DENIED, _SHARING_VIOLATION, _LOCK_VIOLATION, _HANDLE_EOF, _DIR_NOT_EMPTY = 5, 32, 33, 38, 145
_IN_USE: Final = (_ACCESS_DENIED, _SHARING_VIOLATION)


_kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel32.CreateFileW.argtypes = [LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE]
_kernel32.CreateFileW.restype = HANDLE


class _Overlapped(ctypes.Structure):
    _fields_ = (("status", LPVOID), ("count", LPVOID), ("offset", ctypes.c_uint64), ("event", HANDLE))


def open_descriptor(path: str | Path, flags: int, mode: int) -> int:
    """Open a file without the C library, which would translate line ends and forbid renaming it."""
    if flags & NO_FOLLOW and Path(path).is_symlink():
        raise OSError(errno.ELOOP, "Is a symbolic link", str(path))
    access = _FILE_GENERIC_READ  # `fstat` and locks need it
    if flags & (os.O_WRONLY | os.O_RDWR):
        access |= _FILE_GENERIC_WRITE
    if flags & os.O_APPEND and not flags & os.O_TRUNC:
        # Now the kernel appends, atomically and also for a child process. The C library seeks, then writes.
        access &= ~_FILE_WRITE_DATA
    disposition = (
        (_CREATE_NEW if flags & os.O_EXCL else _OPEN_ALWAYS) if flags & os.O_CREAT else _OPEN_EXISTING
    )
    try:
        handle = _retry(lambda: _open_handle(path, access, disposition, mode=mode), (_SHARING_VIOLATION,))
    except PermissionError:
        if Path(path).is_dir():
            raise _error(errno.EEXIST if flags & os.O_EXCL else errno.EISDIR, path) from None
        raise
    descriptor = _as_descriptor(handle, flags & os.O_APPEND)
    try:
        if flags & os.O_TRUNC and os.fstat(descriptor).st_size:
            os.ftruncate(descriptor, 0)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def create_directory(path: Path, mode: int) -> None:
    """Create a directory that has its access control list from the start."""
    if not _kernel32.CreateDirectoryW(_checked(path), byref(attributes_for(mode, is_directory=True))):
        raise error_for(path)


def sync_directory(path: Path) -> None:
    """Flush a directory where possible. NTFS can; some other file systems refuse."""
    with contextlib.suppress(OSError):
        handle = HANDLE(_open_handle(path, _FILE_GENERIC_WRITE, _OPEN_EXISTING, _BACKUP_SEMANTICS))
        _kernel32.FlushFileBuffers(handle)
        _kernel32.CloseHandle(handle)


def pread(descriptor: int, count: int, offset: int, /) -> bytes:
    """Read at an offset in one call, so that threads can share the descriptor."""
    buffer, size, position = ctypes.create_string_buffer(count), DWORD(), _Overlapped(offset=offset)
    is_read = _kernel32.ReadFile(_handle(descriptor), buffer, count, byref(size), byref(position))
    if not is_read and ctypes.get_last_error() != _HANDLE_EOF:
        raise error_for(None)
    return ctypes.string_at(buffer, size.value)


def pwrite(descriptor: int, data: bytes | bytearray | memoryview, offset: int, /) -> int:
    """Write at an offset in one call."""
    content, size, position = bytes(data), DWORD(), _Overlapped(offset=offset)
    if not _kernel32.WriteFile(_handle(descriptor), content, len(content), byref(size), byref(position)):
        raise error_for(None)
    return size.value


def lock_file(file: int | IO[Any], shared: bool, wait: bool) -> None:
    """Lock a file. This polls, because ^C would not interrupt a wait in the kernel."""
    unlock_file(file)  # a second lock would wait for the first
    while not _lock_byte(file, _LOCKED_OFFSET, shared):
        if not wait:
            raise BlockingIOError(errno.EAGAIN, "The file is locked")
        time.sleep(LOCK_POLL_INTERVAL_S)
    if not shared:
        _lock_byte(file, _LOCKED_OFFSET + os.getpid(), shared)


def unlock_file(file: int | IO[Any]) -> None:
    """Release the lock, if there is one."""
    for offset in (_LOCKED_OFFSET + os.getpid(), _LOCKED_OFFSET):
        _kernel32.UnlockFileEx(_handle(file), 0, 1, 0, byref(_Overlapped(offset=offset)))


def holds_lock(pid: int, path: Path) -> bool:
    """Whether a process has the exclusive lock. Listing its open files is unreliable, and can hang."""
    descriptor = open_descriptor(path, os.O_RDONLY, 0o600)
    try:
        return pid > 0 and not _lock_byte(descriptor, _LOCKED_OFFSET + pid, shared=True)
    finally:
        os.close(descriptor)


def _lock_byte(file: int | IO[Any], offset: int, shared: bool) -> bool:
    flags = _LOCK_FAIL_IMMEDIATELY | (0 if shared else _LOCK_EXCLUSIVE)
    is_locked = _kernel32.LockFileEx(_handle(file), flags, 0, 1, 0, byref(_Overlapped(offset=offset)))
    if not is_locked and ctypes.get_last_error() != _LOCK_VIOLATION:
        raise error_for(None)
    return bool(is_locked)


def long_path(path: Path) -> Path:
    """An existing path with its 8.3 aliases spelled out."""
    buffer = ctypes.create_unicode_buffer(_MAX_PATH_CHARS)
    if not _kernel32.GetLongPathNameW(_checked(path), buffer, len(buffer)):
        raise error_for(path)
    return Path(buffer.value)


def path_of(descriptor: int) -> str:
    """The current path of an open file."""
    buffer = ctypes.create_unicode_buffer(_MAX_PATH_CHARS)
    if not _kernel32.GetFinalPathNameByHandleW(_handle(descriptor), buffer, len(buffer), 0):
        raise error_for(None)
    return buffer.value


def replace(source: Path, target: Path) -> None:
    """Rename a file or directory, with the results and errors that POSIX specifies."""

    def attempt() -> None:
        try:
            source.replace(target)
        except PermissionError:
            if target.is_dir():
                if not source.is_dir():
                    raise _error(errno.EISDIR, target) from None
                target.rmdir()
                source.replace(target)
            elif not _replace_open_file(source, target):
                raise

    _retry(attempt, _IN_USE)


def remove(path: Path) -> None:
    """Delete a file, a link or an empty directory, even a read-only one."""
    status = path.lstat()
    if status.st_file_attributes & stat.FILE_ATTRIBUTE_READONLY:
        path.chmod(stat.S_IWRITE, follow_symlinks=False)
    # A deleted file can stay in its directory until a virus scanner closes it.
    _retry(path.rmdir if stat.S_ISDIR(status.st_mode) else path.unlink, (*_IN_USE, _DIR_NOT_EMPTY))


def _replace_open_file(source: Path, target: Path) -> bool:
    """Replace a file that `open_descriptor` has open, which MoveFileEx refuses. This requires NTFS."""
    name = str(target.absolute()).encode("utf-16-le", "surrogatepass")
    request = struct.pack("IPI", _REPLACE_WITH_POSIX_SEMANTICS, 0, len(name)) + name + bytes(4)
    handle = HANDLE(_open_handle(source, _DELETE, _OPEN_EXISTING, _BACKUP_SEMANTICS | _OPEN_REPARSE_POINT))
    try:
        return bool(_kernel32.SetFileInformationByHandle(handle, _FILE_RENAME_INFO_EX, request, len(request)))
    finally:
        _kernel32.CloseHandle(handle)


def _retry[Result](attempt: Callable[[], Result], codes: tuple[int, ...]) -> Result:
    for delay in RETRY_DELAYS_S:
        try:
            return attempt()
        except OSError as error:
            if error.winerror not in codes:
                raise
        time.sleep(delay)
    return attempt()


def _open_handle(path: str | Path, access: int, disposition: int, flags: int = 0, mode: int = 0o666) -> int:
    attributes = attributes_for(mode, is_directory=False)
    handle: int = _kernel32.CreateFileW(
        _checked(path), access, _SHARE_READ_WRITE_DELETE, byref(attributes), disposition, flags, None
    )
    if handle == _INVALID_HANDLE:
        raise error_for(path)
    return handle


def _as_descriptor(handle: int, flags: int) -> int:
    try:
        return msvcrt.open_osfhandle(handle, flags | os.O_NOINHERIT)
    except OSError:
        _kernel32.CloseHandle(HANDLE(handle))
        raise


def _checked(path: str | Path) -> str:
    if "\0" in str(path):  # ctypes would cut the path off there
        raise ValueError("embedded null character")
    return str(path)


def _handle(file: int | IO[Any]) -> HANDLE:
    return HANDLE(msvcrt.get_osfhandle(file if isinstance(file, int) else file.fileno()))


def _error(number: int, path: str | Path) -> OSError:
    return OSError(number, os.strerror(number), str(path))
