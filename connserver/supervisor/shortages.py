"""Warns that this host is running out of disk space or memory, before processes start to fail."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from connserver.runtime.free_space import free_memory

LOW_DIVISOR: Final = 10
"""Free memory or disk space is low below the total divided by this number."""


def low_disk(folders: Iterable[Path], log_bytes: int) -> str:
    """Return a warning for the first disk that is nearly full, or "".

    The threshold is `log_bytes`, the maximum size of a node's replicated logs, or a tenth of the disk if that
    is smaller.
    """
    for folder in folders:
        try:
            disk = shutil.disk_usage(folder)
        except OSError:
            continue  # it does not exist yet, or the disk is broken, which its node reports
        if disk.free < min(log_bytes, disk.total // LOW_DIVISOR):  # 0 if the file system does not tell
            return (
                f"The disk of {folder} is nearly full. Free up space before writes fail. The write-ahead "
                "logs grow while PostgreSQL is down."
            )
    return ""


def low_memory(cgroup: Path | None = None) -> str:
    """Return a warning if this machine or container is low on memory, or ""."""
    free, limit, whose = free_memory(cgroup)
    if free * LOW_DIVISOR >= limit:
        return ""
    return (
        f"Less than a tenth of the memory of {whose} is free. If it runs out, the kernel kills processes. "
        "Stop other programs, add memory, or limit the workers with `worker_memory_mb`."
    )
