"""The memory, CPU cores and open files that a process may use."""

from __future__ import annotations

import contextlib
import mmap
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from connserver.system.platform import LINUX, libc

if TYPE_CHECKING or sys.platform != "win32":
    import resource

__all__ = [
    "CGROUP",
    "CGROUP_MEMBERSHIP",
    "MEMORY_MAPS",
    "OWN_PROCESS_GROUP",
    "SHARED_MEMORY",
    "VOLATILE_DIRECTORIES",
    "allows_library_threads",
    "batch_scheduling_policy",
    "first_oom_victim",
    "free_heap",
    "free_pools",
    "free_swap",
    "limit_library_threads",
    "limit_malloc_arenas",
    "lower_priority",
    "memory_cgroup",
    "oom_kills",
    "raise_open_files_limit",
    "remove_memory_limit",
    "replaced_libraries",
    "resident_memory",
    "set_memory_limit",
    "trim_heap",
    "usable_cores",
    "used_memory",
]

MEMORY_MAPS: Final = Path("/proc/self/maps")
SHARED_MEMORY: Final = Path("/dev/shm") if LINUX else None
"""A directory whose files are in memory."""
VOLATILE_DIRECTORIES: Final = ("/tmp", "/var/tmp", "/dev/shm")
OWN_PROCESS_GROUP: Final[dict[str, Any]] = {} if sys.platform == "win32" else {"process_group": 0}
"""Options of `Popen` that keep ^C from a child. A new session would also raise its share of the CPU."""
CGROUP: Final = Path("/sys/fs/cgroup")
"""Where a container finds its own limits. The directory does not exist on other systems."""
CGROUP_MEMBERSHIP: Final = Path("/proc/self/cgroup")

_THREAD_VARIABLES: Final = (
    *(f"{name}_NUM_THREADS" for name in ("OPENBLAS", "OMP", "MKL", "BLIS", "NUMEXPR", "NUMBA", "RAYON")),
    "VECLIB_MAXIMUM_THREADS",
)
_M_ARENA_MAX: Final = -8  # the option of glibc's `mallopt`
_LOW_PRIORITY_NICE: Final = 10


def _cgroups(controller: str, root: Path, membership: Path) -> list[Path]:
    """The directories that may limit this process: its cgroups and their ancestors, in cgroup v2 and v1."""
    groups = []
    with contextlib.suppress(OSError):
        for line in membership.read_text("utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            # The line of cgroup v2 names no controllers. In v1, each controller has its own mount.
            if not controllers or controller in controllers.split(","):
                mount, own = root / controller if controllers else root, Path(path.lstrip("/"))
                groups += [mount / group for group in (own, *own.parents)]
    return groups or [root]


def usable_cores(root: Path = CGROUP, membership: Path = CGROUP_MEMBERSHIP) -> int:
    """The CPU cores that this process may use. A container or a systemd unit can have a quota."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for group in _cgroups("cpu", root, membership):
        for names in (["cpu.max"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"]):
            with contextlib.suppress(OSError, ValueError):  # without a limit, v2 has "max" and v1 has -1
                quota, period = (
                    int(word) for name in names for word in (group / name).read_text("utf-8").split()
                )
                if quota > 0:
                    cores = min(cores, -(-quota // period))  # rounded up
    return cores


def batch_scheduling_policy() -> int | None:
    """SCHED_BATCH, if this process may use it: it is tried on the calling thread. Otherwise None."""
    if (
        sys.platform != "linux"
        or not hasattr(os, "SCHED_BATCH")
        or os.sched_getscheduler(0) != os.SCHED_OTHER
    ):
        return None
    try:
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    except OSError:
        return None
    return os.SCHED_BATCH


def lower_priority(*, whole_session: bool = True) -> None:
    """Let other processes have the CPU first. Call it before starting threads."""
    if sys.platform == "win32":
        import psutil

        psutil.Process().nice(psutil.BELOW_NORMAL_PRIORITY_CLASS)
        return
    with contextlib.suppress(OSError):
        nice = os.nice(_LOW_PRIORITY_NICE)
        if LINUX and whole_session and os.getsid(0) == os.getpid():
            # With autogroups, the CPU is divided between sessions, which have nice values of their own.
            for _ in range(10):
                with contextlib.suppress(BlockingIOError):  # the kernel allows one change every 0.1 s
                    Path("/proc/self/autogroup").write_text(str(nice), "ascii")
                    return
                time.sleep(0.1)


def raise_open_files_limit(wanted: int) -> int:
    """Raise this process's limit of open files towards `wanted`; returns the limit now in force."""
    if sys.platform == "win32":  # sockets are not limited
        return wanted
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return wanted
    limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    while limit > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
        except ValueError, OSError:  # macOS reports no hard limit, but has one
            limit = limit * 3 // 4
        else:
            return limit
    return soft


def set_memory_limit(size: int) -> int:
    """Make allocations beyond `size` bytes raise MemoryError; returns that size, or a lower hard limit.

    Only Linux enforces it: macOS refuses any RLIMIT_DATA that is low enough to be useful.
    """
    if sys.platform != "win32" and LINUX:
        _, hard = resource.getrlimit(resource.RLIMIT_DATA)
        size = size if hard == resource.RLIM_INFINITY else min(size, hard)
        resource.setrlimit(resource.RLIMIT_DATA, (size, hard))
    return size


def remove_memory_limit() -> None:
    """Undo `set_memory_limit`."""
    if sys.platform != "win32" and LINUX:
        _, hard = resource.getrlimit(resource.RLIMIT_DATA)
        resource.setrlimit(resource.RLIMIT_DATA, (hard, hard))


def limit_library_threads() -> None:
    """Have numerical libraries that are imported later use one thread, unless the environment says otherwise.

    By default they start a thread per CPU core. OpenBLAS, which numpy loads, allocates 40 MiB for each.
    """
    for variable in _THREAD_VARIABLES:
        os.environ.setdefault(variable, "1")


def allows_library_threads() -> bool:
    """Whether the environment overrides `limit_library_threads`."""
    return any(os.environ.get(variable, "1") != "1" for variable in _THREAD_VARIABLES)


def limit_malloc_arenas(count: int) -> None:
    """Limit the heaps of glibc's malloc, which allows eight per CPU core, unless the environment does."""
    if LINUX and "MALLOC_ARENA_MAX" not in os.environ and hasattr(libc(), "mallopt"):
        libc().mallopt(_M_ARENA_MAX, count)


def used_memory() -> int:
    """The bytes of this process that count against `set_memory_limit`."""
    if LINUX:
        # The sixth field counts the pages of data and stack.
        return int(Path("/proc/self/statm").read_bytes().split()[5]) * mmap.PAGESIZE
    import psutil

    return psutil.Process().memory_info().rss


def resident_memory() -> int:
    """The bytes of this process that are in RAM, except mapped files. Only for Linux."""
    _, resident, shared, *_ = map(int, Path("/proc/self/statm").read_text("utf-8").split())
    return (resident - shared) * mmap.PAGESIZE


@cache
def _mallinfo() -> Callable[[], Any] | None:
    import ctypes

    class Info(ctypes.Structure):
        _fields_ = (
            ("others", ctypes.c_size_t * 8),
            ("fordblks", ctypes.c_size_t),
            ("keepcost", ctypes.c_size_t),
        )

    function = getattr(libc(), "mallinfo2", None) if LINUX else None
    if function is not None:
        function.restype = Info
    return function


def free_heap() -> int:
    """The freed bytes that malloc has kept; 0 before glibc 2.33. It visits each free block."""
    mallinfo = _mallinfo()
    return int(mallinfo().fordblks) if mallinfo else 0


def free_pools() -> int:
    """The bytes of the empty pools in Python's allocator for small objects; 0 if that is unknown.

    One surviving object keeps its whole arena of 1 MiB allocated, so this memory is rarely returned to the
    system. Only objects of up to 512 bytes can reuse it. The function visits each pool.
    """
    import ctypes

    # `sys._debugmallocstats` prints the same report, but only to standard error.
    print_report = getattr(ctypes.pythonapi, "_PyObject_DebugMallocStats", None) if LINUX else None
    if print_report is None:
        return 0
    report = ctypes.create_string_buffer(16 << 10)
    libc().fmemopen.restype = ctypes.c_void_p
    stream = ctypes.c_void_p(libc().fmemopen(report, ctypes.c_size_t(len(report)), b"w"))
    if not stream:
        return 0
    print_report(stream)
    libc().fclose(stream)
    pools = re.search(rb"(\d+) unused pools \* (\d+) bytes", report.value)
    return int(pools[1]) * int(pools[2]) if pools else 0


def trim_heap() -> None:
    """Return the whole pages of a nonzero `free_heap` to the system. They still count in `used_memory`."""
    libc().malloc_trim(0)


def memory_cgroup(root: Path = CGROUP, membership: Path = CGROUP_MEMBERSHIP) -> Path:
    """The cgroup with this process's lowest memory limit, such as a container or a systemd unit."""
    limits = {}
    for group in _cgroups("memory", root, membership):
        for name in ("memory.max", "memory.limit_in_bytes"):
            with contextlib.suppress(OSError, ValueError):  # without a limit, v2 has "max" and v1 about 2**63
                limits[group] = int((group / name).read_text("utf-8"))
    return min(limits, key=limits.__getitem__, default=root)


def replaced_libraries(folders: str = "/usr/bin|/usr/lib|/lib") -> list[str]:
    """The system's code that this process or a descendant still runs, although an update has replaced it."""
    import psutil

    names: set[str] = set()
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)) if LINUX else ():
        with contextlib.suppress(OSError):
            maps = Path(f"/proc/{process.pid}/maps").read_text("utf-8", "replace")
            names.update(re.findall(rf"(?m) r-xp .* (?:{folders})\S*/(\S+) \(deleted\)$", maps))
    return sorted(names)


def free_swap() -> int:
    """The bytes of unused swap space; 0 if that is unknown."""
    try:
        return int(Path("/proc/meminfo").read_text("utf-8").partition("SwapFree:")[2].split()[0]) << 10
    except OSError, IndexError:
        return 0


@contextlib.contextmanager
def first_oom_victim(setting: Path = Path("/proc/self/oom_score_adj")) -> Iterator[None]:
    """Have the kernel kill this process rather than another, if memory runs out during the block."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            before = setting.read_bytes()
            setting.write_bytes(b"1000")
            stack.callback(setting.write_bytes, before)
        yield


def oom_kills(statistics: Path = Path("/proc/vmstat")) -> int:
    """How many processes the kernel has killed for lack of memory, in any cgroup; 0 if that is unknown."""
    try:
        return int(dict(line.split() for line in statistics.read_text("utf-8").splitlines())["oom_kill"])
    except OSError, KeyError, ValueError:
        return 0
