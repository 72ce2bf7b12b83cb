"""Measures free memory and disk space."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from connserver.system import CGROUP

MIN_FREE_BYTES: Final = 16 << 20
"""A disk with less free space is full: replicated logs and PostgreSQL write files of this size."""
DISK_FULL: Final = "no room on the disk of"
"""The start of the message with which a node reports that it cannot write its log."""


def free_memory(cgroup: Path = CGROUP) -> tuple[int, int, str]:
    """Return the free bytes, the total bytes, and a description of their scope.

    The scope is this machine, or the container if that has a smaller fraction free.
    """
    import psutil  # not at the top, because that would delay the start

    memory = psutil.virtual_memory()
    free, limit, scope = memory.available, memory.total, "this machine"
    try:
        own_limit, used = (int((cgroup / f"memory.{name}").read_text()) for name in ("max", "current"))
        stat = dict(line.split() for line in (cgroup / "memory.stat").read_text().splitlines())
        # the kernel can reclaim inactive_file
        own_free = own_limit - used + int(stat.get("inactive_file", 0))
        if own_limit < limit and own_free / own_limit < free / limit:
            free, limit, scope = own_free, own_limit, "the container"
    except (OSError, ValueError):
        pass  # there is no limit
    return free, limit, scope


def disk_full_problem(folder: Path) -> str:
    """Return an error message if the disk that holds this directory is full, otherwise "".

    The directory need not exist yet.
    """
    while not folder.exists() and folder != folder.parent:
        folder = folder.parent
    try:
        disk = os.statvfs(folder)
    except OSError:
        return ""
    # f_blocks is 0 if the file system reports no sizes
    if disk.f_blocks == 0 or disk.f_bavail * disk.f_frsize >= MIN_FREE_BYTES:
        return ""
    return f"the disk of {folder} is full: make room there"


def device_of(folder: Path) -> int:
    """Return the device number of the disk that holds, or would hold, this directory."""
    while not folder.exists() and folder != folder.parent:
        folder = folder.parent
    return folder.stat().st_dev
