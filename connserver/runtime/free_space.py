"""How much memory and disk space is free, and what to say about a disk that is full."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from connserver.system import CGROUP

MIN_BYTES: Final = 16 << 20
"""A disk with less free space is full: replicated logs and PostgreSQL write files of this size."""
DISK_FULL: Final = "no room on the disk of"
"""How a node begins to say that it cannot write its replicated log."""


def free_memory(cgroup: Path = CGROUP) -> tuple[int, int, str]:
    """The free memory in bytes, of how much, and whose: of this machine, or of the container if that has less
    left."""
    import psutil  # not at the top, because that would delay the start

    memory = psutil.virtual_memory()
    free, limit, whose = memory.available, memory.total, "this machine"
    try:
        own_limit, used = (int((cgroup / f"memory.{name}").read_text()) for name in ("max", "current"))
        stat = dict(line.split() for line in (cgroup / "memory.stat").read_text().splitlines())
        own_free = own_limit - used + int(stat.get("inactive_file", 0))  # the kernel takes that back
        if own_limit < limit and own_free / own_limit < free / limit:
            free, limit, whose = own_free, own_limit, "the container"
    except (OSError, ValueError):
        pass  # there is no limit
    return free, limit, whose


def full_disk(folder: Path) -> str:
    """What is wrong and what to do if the disk of this folder is full; otherwise "".

    A folder that does not exist yet is on the disk of its parent.
    """
    while not folder.exists() and folder != folder.parent:
        folder = folder.parent
    try:
        disk = os.statvfs(folder)
    except OSError:
        return ""
    if disk.f_blocks == 0 or disk.f_bavail * disk.f_frsize >= MIN_BYTES:  # 0: the file system does not tell
        return ""
    return f"the disk of {folder} is full: make room there"


def disk_of(folder: Path) -> int:
    """A number that is the same for all folders on one disk."""
    while not folder.exists() and folder != folder.parent:
        folder = folder.parent
    return folder.stat().st_dev
