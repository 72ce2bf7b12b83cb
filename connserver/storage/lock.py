"""The lock that restricts a state directory to one cluster.

Invariant: a process holds this lock while it changes files in the state directory. The kernel releases it
when the process exits, even after `kill -9`. The pid in the lock file may be stale, so it is never signalled
without verification (see `holder`).
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING

from connserver import system
from connserver.errors import ClusterError, StorageError

if TYPE_CHECKING:
    import psutil

LOCK_FILE = "lock"
PID_BYTES = 32


class StateLock:
    """The lock of the state directory `path`, which is created if it is missing.

    Child programs do not inherit the file descriptor, so only this process holds the lock.
    """

    def __init__(self, path: Path) -> None:
        self.path = Path(os.path.abspath(path))  # noqa: PTH100 - keeps links: the folder itself is opened
        self._descriptor: int | None = None

    @property
    def held(self) -> bool:
        """Whether this object holds the lock."""
        return self._descriptor is not None

    @property
    def in_place(self) -> bool:
        """Whether the lock is held and its file still exists. False if the directory was replaced."""
        if self._descriptor is None:
            return False
        try:
            status = (self.path / LOCK_FILE).lstat()
        except FileNotFoundError:
            return False
        except OSError:
            return True  # the disk fails, which does not mean that the file is gone
        return os.path.samestat(status, os.fstat(self._descriptor))

    def acquire(self) -> StateLock:
        """Take the lock; raises StorageError at once if another process holds it."""
        if self._descriptor is not None:
            return self
        try:
            self.path = make_state_folder(self.path)
            descriptor = system.open_descriptor(
                self.path / LOCK_FILE, os.O_RDWR | os.O_CREAT | system.NO_FOLLOW
            )
        except OSError as error:
            raise StorageError(
                f"{self.path}: the state directory cannot be used ({error.strerror}); choose another "
                "state_dir"
            ) from error
        try:
            system.lock_file(descriptor, wait=False)
        except BlockingIOError:
            pid = _read_pid(descriptor)
            os.close(descriptor)
            raise StorageError(
                f"a cluster is already running in this state directory (pid {pid}): {self.path}; stop it "
                "with `cs-cluster down`, or choose another state_dir for the new one"
            ) from None
        except OSError as error:
            os.close(descriptor)
            raise StorageError(
                f"{self.path}: this file system cannot lock files ({error.strerror}); "
                "choose a state_dir on a local disk"
            ) from error
        with contextlib.suppress(OSError):  # the disk can be full
            _write_pid(descriptor, str(os.getpid()))
        self._descriptor = descriptor
        return self

    def release(self) -> None:
        """Release the lock; does nothing if it is not held."""
        if self._descriptor is not None:
            with contextlib.suppress(OSError):
                _write_pid(self._descriptor, "")
            os.close(self._descriptor)
            self._descriptor = None

    def __enter__(self) -> StateLock:
        return self.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()


def is_locked(file: Path) -> bool:
    """Whether any process, of any account, holds the lock on this file. True if that cannot be determined."""
    try:
        with open(file, "rb", opener=system.open_descriptor) as opened:
            system.lock_file(opened, shared=True, wait=False)
    except FileNotFoundError:
        return False
    except OSError:
        return True
    return False


def make_state_folder(path: Path) -> Path:
    """Create the state directory, private to its owner, and return its path without links.

    For root its mode is 0711, so that PostgreSQL's account can reach its own folder. Other users cannot write
    there, and a folder that belongs to another user is refused, because that user could replace files in it.
    """
    system.make_private_directory(path)
    path = path.resolve()
    status = path.stat()
    if status.st_uid not in (0, system.user_id()) or (system.is_root() and status.st_uid != 0):
        raise StorageError(
            f"{path}: the state directory belongs to uid {status.st_uid}, but you start the cluster as uid "
            f"{system.user_id()}; start it as the owner, or with `systemctl start` if it is a service. "
            "For a separate cluster, choose another state_dir"
        )
    if not system.is_owned_by(path, status.st_uid):  # Windows has no uids
        raise StorageError(
            f"{path}: the state directory belongs to another user, or its file system has no permissions; "
            "choose another state_dir"
        )
    if system.file_mode(path) & 0o020:
        # Kubernetes' fsGroup opens every file to the group, so that keys would count as exposed.
        system.revoke_group_access(path)
    mode = system.file_mode(path)
    safe_mode = ((mode | 0o711) if system.is_root() else mode) & ~0o022
    if mode != safe_mode:
        system.set_mode(path, safe_mode)
        if system.file_mode(path) & 0o022:  # on Windows, others have either no access or what they inherit
            system.set_mode(path, 0o700)
    return path


def _write_pid(descriptor: int, pid: str) -> None:
    """Write the pid padded to a fixed length, so that the file keeps its space when the disk fills up."""
    os.ftruncate(descriptor, PID_BYTES)
    system.pwrite(descriptor, pid.encode().ljust(PID_BYTES - 1) + b"\n", 0)


def _read_pid(descriptor: int) -> str:
    text = system.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
    return text if text.isdigit() else "unknown"


def holder(lock: Path) -> psutil.Process:
    """Return the process that holds the lock. The pid may be stale, so it is verified."""
    import psutil

    try:
        process = psutil.Process(int(lock.read_bytes()))
        is_holder = system.holds_lock(process.pid, lock)
    except (OSError, ValueError, psutil.Error) as error:
        raise ClusterError(
            f"{lock} is held by a process that cannot be identified ({error}); run this command as the "
            "owner of that file"
        ) from None
    if not is_holder:
        raise ClusterError(
            f"{lock} is locked, but not by the process whose pid it contains ({process.pid}); find the one "
            f"that has it open with `fuser {lock}`"
        )
    return process
