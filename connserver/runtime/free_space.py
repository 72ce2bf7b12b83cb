"""Measures free memory and disk space."""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver.system import free_swap, memory_cgroup

MIN_FREE_BYTES: Final = 16 << 20
"""A disk with less free space is full: replicated logs and PostgreSQL write files of this size."""
MAX_RESERVED_BYTES: Final = 2 << 30
DISK_FULL: Final = "no room on the disk of"
"""The start of the message with which a node reports that it cannot write its log."""


def free_memory(cgroup: Path | None = None) -> tuple[int, int, str]:
    """Return the free bytes, the total bytes, and a description of their scope.

    The scope is this machine, or the container if that has a smaller fraction free.
    """
    import psutil  # not at the top, because that would delay the start

    memory = psutil.virtual_memory()
    free, limit, scope = memory.available, memory.total, "this machine"
    own_free, own_limit, own_scope = _cgroup_memory(cgroup or memory_cgroup(), ("inactive_file",))
    if 0 < own_limit < limit and own_free / own_limit < free / limit:
        return own_free, own_limit, own_scope
    return free, limit, scope


def total_memory() -> tuple[int, str]:
    """Return the memory of this machine, or of the container if that has less, and which of them it is."""
    import psutil

    _, own_limit, own_scope = _cgroup_memory(memory_cgroup(), ())
    total = psutil.virtual_memory().total
    return (own_limit, own_scope) if 0 < own_limit < total else (total, "this machine")


def usable_memory(cgroup: Path | None = None) -> tuple[int, int, str]:
    """Like `free_memory`, but the free bytes are all that can be allocated before the OOM killer acts.

    They include the whole page cache and the swap space. The scope is the one with fewer of them.
    """
    import psutil

    memory, cgroup = psutil.virtual_memory(), cgroup or memory_cgroup()
    swap = own_swap = free_swap()
    with suppress(OSError, ValueError):  # there is no limit
        own_swap = min(swap, _cgroup_swap(cgroup))
    own_free, own_limit, own_scope = _cgroup_memory(
        cgroup, ("inactive_file", "active_file", "slab_reclaimable")
    )
    if own_limit and own_free + own_swap < memory.available + swap:
        return own_free + own_swap, own_limit, own_scope
    return memory.available + swap, memory.total, "this machine"


def _cgroup_memory(cgroup: Path, reclaimable: tuple[str, ...]) -> tuple[int, int, str]:
    """Return a cgroup's free bytes, its limit or 0, and its description. `reclaimable` counts as free."""
    try:
        limit, used = _limit_and_usage(cgroup, "memory")
        stat = dict(line.split() for line in (cgroup / "memory.stat").read_text("ascii").splitlines())
        # In cgroup v1, only the totals include the cgroups below this one.
        free = limit - used + sum(int(stat.get(f"total_{name}", stat.get(name, 0))) for name in reclaimable)
    except OSError, ValueError:
        return 0, 0, ""
    return free, limit, cgroup.name if cgroup.suffix in (".service", ".slice") else "the container"


def _cgroup_swap(cgroup: Path) -> int:
    """Return how many more bytes a cgroup may swap. Raises OSError or ValueError if it has no limit."""
    if not _is_v1(cgroup):
        limit, used = _limit_and_usage(cgroup, "memory.swap")
        return limit - used
    limit, used = _limit_and_usage(cgroup, "memory.memsw")  # memory and swap together
    memory_limit, memory_used = _limit_and_usage(cgroup, "memory")
    return (limit - used) - (memory_limit - memory_used)


def _limit_and_usage(cgroup: Path, counter: str) -> list[int]:
    names = ("limit_in_bytes", "usage_in_bytes") if _is_v1(cgroup) else ("max", "current")
    return [int((cgroup / f"{counter}.{name}").read_text("ascii")) for name in names]


def _is_v1(cgroup: Path) -> bool:
    return (cgroup / "memory.limit_in_bytes").exists()


def disk_full_problem(folder: Path) -> str:
    """Return an error message if the disk that holds this directory is full, otherwise "".

    The directory need not exist yet.
    """
    while not folder.exists() and folder != folder.parent:
        folder = folder.parent
    try:
        disk = shutil.disk_usage(folder)
    except OSError:
        return ""
    # The total is 0 if the file system reports no sizes
    if disk.total == 0 or disk.free >= MIN_FREE_BYTES:
        return ""
    return f"the disk of {folder} is full: free up space"


def reserved_bytes(disk_bytes: int) -> int:
    """The space that the change history leaves free on a disk, for write-ahead logs and deployments."""
    return min(MAX_RESERVED_BYTES, disk_bytes // 4)


def file_sizes(folder: Path, pattern: str = "*") -> list[int]:
    """Return the sizes of the matching files, without those that are unreadable or vanish meanwhile."""
    sizes = []
    with suppress(OSError):
        for file in folder.glob(pattern):
            with suppress(OSError):
                sizes.append(file.lstat().st_size)
    return sizes


def device_of(folder: Path) -> int:
    """Return the device number of the disk that holds, or would hold, this directory."""
    while not folder.exists() and folder != folder.parent:
        folder = folder.parent
    return folder.stat().st_dev
