"""User accounts.

Windows has no root, and Python reports 0 as the owner of every file there. Its user therefore has the ids 0
without being root: ask `is_root`, and never compare an id with 0.
"""

from __future__ import annotations

import os
import sys
from typing import NamedTuple

lazy import psutil

__all__ = [
    "UserAccount",
    "find_account",
    "group_id",
    "group_ids",
    "is_root",
    "switch_account",
    "user_id",
    "user_of",
]


class UserAccount(NamedTuple):
    """An entry of the system's user database."""

    name: str
    uid: int
    gid: int
    home: str


def is_root() -> bool:
    """Whether this process can give files away and switch accounts."""
    return sys.platform != "win32" and os.geteuid() == 0


def user_id() -> int:
    """The `st_uid` of the files that this process creates."""
    if sys.platform == "win32":
        return 0
    return os.geteuid()


def user_of(process: psutil.Process) -> int:
    """The `user_id` of another process."""
    if sys.platform == "win32":
        return 0
    return process.uids().effective


def group_id() -> int:
    """The effective group of this process."""
    if sys.platform == "win32":
        return 0
    return os.getegid()


def group_ids(account: UserAccount | None = None) -> list[int]:
    """The supplementary groups of an account, or of this process."""
    if sys.platform == "win32":
        return []
    return os.getgrouplist(account.name, account.gid) if account else os.getgroups()


def find_account(name_or_id: str | int) -> UserAccount | None:
    """Look up an account; None if there is none. On Windows, only the current user is found."""
    if sys.platform == "win32":
        name = os.getlogin()
        return UserAccount(name, 0, 0, os.environ.get("USERPROFILE", "")) if name_or_id in (name, 0) else None
    import pwd

    try:
        entry = pwd.getpwnam(name_or_id) if isinstance(name_or_id, str) else pwd.getpwuid(name_or_id)
    except KeyError:
        return None
    return UserAccount(entry.pw_name, entry.pw_uid, entry.pw_gid, entry.pw_dir)


def switch_account(uid: int, gid: int, groups: list[int]) -> None:
    """Continue as another account. The process must have started as root, and can switch again."""
    if sys.platform == "win32":
        raise PermissionError("a process cannot switch accounts on Windows")
    os.seteuid(0)
    os.setgroups(groups)
    os.setregid(gid, gid)
    if hasattr(os, "setresuid"):  # programs that are started now cannot become root again
        os.setresuid(uid, uid, 0)
    else:
        os.seteuid(uid)
