"""Checks whether this host is short of disk space or memory, so that it is known before processes fail."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from connserver.runtime.free_space import free_memory
from connserver.system import CGROUP

SHARE: Final = 10
"""Free memory, or free space on a disk, is low if it is less than this part of the whole."""


def low_disk(folders: Iterable[Path], log_bytes: int) -> str:
    """Which disk is nearly full, and what to do; or "".

    `log_bytes`: the largest size of a node's replicated logs. Less free space than that is low, unless it is
    a tenth of the disk.
    """
    for folder in folders:
        try:
            disk = shutil.disk_usage(folder)
        except OSError:
            continue  # it does not exist yet, or the disk is broken, which its node reports
        if disk.free < min(log_bytes, disk.total // SHARE):  # 0 if the file system does not tell
            return (
                f"The disk of {folder} is nearly full. Free up space before writes fail. The write-ahead "
                "logs grow while PostgreSQL is down."
            )
    return ""


def low_memory(cgroup: Path = CGROUP) -> str:
    """Whether little memory of this machine, or of the container, is free, and what to do; or ""."""
    free, limit, whose = free_memory(cgroup)
    if free * SHARE >= limit:
        return ""
    return (
        f"Less than a tenth of the memory of {whose} is free. If it runs out, the kernel kills processes. "
        "Stop other programs, add memory, or limit the workers with `worker_memory_mb`."
    )
