"""File ownership and permissions.

On Windows a mode has one of two meanings. If it lets nobody else read or write, as 0o600 and 0o711, the file
gets an access control list for this user alone. Otherwise it inherits the list of its directory.
"""

from __future__ import annotations

import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

if sys.platform == "win32":
    from connserver.system.windows import files as windows_files
    from connserver.system.windows import permissions as windows

__all__ = [
    "file_mode",
    "is_exposed",
    "is_owned_by",
    "make_private_directory",
    "may_access",
    "revoke_group_access",
    "set_mode",
    "set_owner",
    "set_owner_of_tree",
]


def file_mode(path: Path) -> int:
    """The permission bits of a file or directory. On Windows, `st_mode` does not have them."""
    mode = stat.S_IMODE(path.stat().st_mode)
    if sys.platform == "win32" and windows.is_private(path):
        return mode & 0o700
    return mode


def may_access(path: Path, mode: int) -> bool:
    """Like `os.access`, for the account that this process currently acts as."""
    return os.access(path, mode, effective_ids=sys.platform != "win32")


def set_mode(file: int | Path, mode: int) -> None:
    """Set the permission bits of a path or a descriptor. On Windows, a private file stays private."""
    if sys.platform != "win32":
        os.chmod(file, mode)  # noqa: PTH101
    elif windows.is_private_mode(mode):
        windows.make_private(windows_files.path_of(file) if isinstance(file, int) else file)


def set_owner(
    file: int | str | Path, uid: int, gid: int, *, dir_fd: int | None = None, follow_symlinks: bool = True
) -> None:
    """Give a path or a descriptor to an account. On Windows, the ids can only be this user's."""
    if sys.platform != "win32":
        os.chown(file, uid, gid, dir_fd=dir_fd, follow_symlinks=follow_symlinks)


def set_owner_of_tree(folder: Path, uid: int, gid: int) -> None:
    """Give a directory and all in it to an account, without following links."""
    if sys.platform != "win32":
        # Bottom-up, so that the account cannot change a directory that is still being walked.
        for _, _, names, descriptor in os.fwalk(folder, topdown=False):
            for name in names:
                os.chown(name, uid, gid, dir_fd=descriptor, follow_symlinks=False)
            os.chown(descriptor, uid, gid)


def revoke_group_access(folder: Path) -> None:
    """Give the group the same rights as other users to a directory and all in it, without following links."""
    if sys.platform != "win32":
        # Bottom-up, so that the directory itself still shows that an interrupted call must be repeated.
        for _, _, names, parent in os.fwalk(folder, topdown=False):
            for name in (*names, "."):
                with suppress(OSError, NotImplementedError, ValueError):  # another's file, or a link
                    mode = os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode
                    os.chmod(name, mode & 0o707 | (mode & 0o007) << 3, dir_fd=parent, follow_symlinks=False)


def is_owned_by(path: Path, uid: int) -> bool:
    """Whether a path belongs to this account and is not a link, which could lead to another one's files."""
    status = path.lstat()
    if sys.platform == "win32" and (path.is_junction() or not windows.is_own(path)):
        return False
    return status.st_uid == uid and not stat.S_ISLNK(status.st_mode)


def make_private_directory(path: Path, *, parents: bool = True, exist_ok: bool = True) -> None:
    """Create a directory that only this user can open. An existing one keeps its permissions."""
    if sys.platform == "win32":
        if exist_ok and path.is_dir():
            return
        if parents:
            path.parent.mkdir(parents=True, exist_ok=True)
        try:
            windows_files.create_directory(path, 0o700)
        except FileExistsError:
            if not exist_ok or not path.is_dir():
                raise
    else:
        path.mkdir(mode=0o700, parents=parents, exist_ok=exist_ok)


def is_exposed(descriptor: int, *, owner: int | None = None, trusted_group: int | None = None) -> bool:
    """Whether other users can read a file of this user or of `owner`, as ssh checks it for private keys.

    Containers mount secrets that belong to another user or cannot be changed; there the platform decides.
    Windows is not checked, because every copy of a file has the permissions of its new directory.
    """
    if sys.platform == "win32":
        return False
    status = os.fstat(descriptor)
    is_own = status.st_uid in (os.geteuid(), owner) and not os.fstatvfs(descriptor).f_flag & os.ST_RDONLY
    # Root can share a file with the group of a service, which has no other members.
    is_shared = status.st_uid == 0 and status.st_gid == trusted_group
    return is_own and bool(status.st_mode & (0o007 if is_shared else 0o077))
