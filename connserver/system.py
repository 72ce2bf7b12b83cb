"""Everything that depends on the operating system, with a portable fallback for each Linux feature.

Some Python builds for Linux (conda-forge's, uv's) were compiled against an old C library and lack functions
and constants that the kernel has. Those are called through libc, or by their numbers in the kernel's ABI.

Every process imports this module when it starts, so ctypes and psutil are imported only where they are used.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import resource
import select
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import ctypes

LINUX: Final = sys.platform == "linux"
MACOS: Final = sys.platform == "darwin"

CGROUP: Final = Path("/sys/fs/cgroup")
"""Where a container finds its own limits. The directory does not exist on other systems."""
CGROUP_MEMBERSHIP: Final = Path("/proc/self/cgroup")

PR_SET_PDEATHSIG: Final = 1
PR_SET_NAME: Final = 15
PR_SET_CHILD_SUBREAPER: Final = 36
PR_SET_PTRACER: Final = 0x59616D61
PTRACE_DISABLED: Final = 3

# Linux's numbers, the same on x86-64 and Arm.
_CLOCK_BOOTTIME: Final = 7
_THREAD_CPUCLOCK_PROF: Final = -4
_RUSAGE_THREAD: Final = 1
_M_ARENA_MAX: Final = -8
_TCP_USER_TIMEOUT: Final = 18
_TCP_NOTSENT_LOWAT: Final = 25
_SYS_PIDFD_OPEN: Final = 434
_MFD_CLOEXEC_AND_ALLOW_SEALING: Final = 0x1 | 0x2
_F_ADD_SEALS: Final = 1033
_ALL_SEALS: Final = 0xF
_PROCESS_NAME_BYTES: Final = 15
_LOW_PRIORITY_NICE: Final = 10


@cache
def _libc() -> ctypes.CDLL:
    import ctypes

    return ctypes.CDLL(None, use_errno=True)


# --- time ---------------------------------------------------------------------------------------

boot_clock_ns: Final = partial(time.clock_gettime_ns, _CLOCK_BOOTTIME if LINUX else time.CLOCK_MONOTONIC)
"""Nanoseconds on a clock that all processes share and that keeps running while the machine is suspended,
which leases require. On macOS, CLOCK_MONOTONIC is such a clock."""


MAX_KERNEL_TICK_S: Final = 0.01


def sampled_thread_time() -> float:
    """The CPU time of this thread. Linux usually counts it in kernel ticks, so that, unlike `thread_time`, it
    does not jump when a hypervisor has paused the machine."""
    try:
        return time.clock_gettime(_THREAD_CPUCLOCK_PROF) if LINUX else time.thread_time()
    except OSError:  # in a sandbox
        return time.thread_time()


def context_switches() -> tuple[int | None, int]:
    """How often this thread has blocked, and how often it was preempted. Where that is not counted, the first
    is None and the second is that of the whole process."""
    usage = resource.getrusage(_RUSAGE_THREAD if LINUX else resource.RUSAGE_SELF)
    return usage.ru_nvcsw if LINUX and usage.ru_nvcsw else None, usage.ru_nivcsw


def boot_id() -> str:
    """An id of at most 36 characters that changes with every boot of the machine."""
    if LINUX:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    import ctypes

    import psutil

    value = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(value))
    sysctl = getattr(_libc(), "sysctlbyname", None)
    if sysctl and sysctl(b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t(0)) == 0:
        return value.value.decode()
    # Setting the clock changes the boot time. That looks like a reboot, which is the safe mistake.
    return f"booted-{psutil.boot_time():.0f}"


# --- files --------------------------------------------------------------------------------------

SEARCH_DIRECTORY: Final[int] = os.O_DIRECTORY | getattr(os, "O_PATH", os.O_RDONLY)
"""The flags that open a directory for use as a `dir_fd`. On Linux, that needs no permission to list it."""


def fsync(descriptor: int) -> None:
    """Make a file or directory survive a power failure."""
    if hasattr(fcntl, "F_FULLFSYNC"):  # on macOS, fsync leaves the data in the drive's cache
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):  # as on network file systems
                raise
    os.fsync(descriptor)


def fdatasync(descriptor: int) -> None:
    """Like `fsync`, but skip metadata such as the modification time where the system can."""
    if LINUX and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        fsync(descriptor)


def allocate(descriptor: int, size: int) -> None:
    """Grow a file to `size` bytes with real disk blocks, keeping its content. OSError if the disk is full."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size)
        return
    # Without the lock, a process that saw the file empty could write zeros over another one's data.
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    try:
        while (end := os.fstat(descriptor).st_size) < size:
            os.pwrite(descriptor, bytes(min(size - end, 1 << 20)), end)
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)


def anonymous_file(name: str, content: bytes) -> IO[bytes]:
    """A file without a path, positioned at its start. `name` labels it in tools such as lsof.

    On Linux it is read-only and in memory, so it works on a full disk. Elsewhere it is an unlinked temporary
    file.
    """
    descriptor = -1
    if LINUX and hasattr(_libc(), "memfd_create"):
        descriptor = _libc().memfd_create(os.fsencode(name)[:200], _MFD_CLOEXEC_AND_ALLOW_SEALING)
    with contextlib.ExitStack() as on_error:
        if descriptor >= 0:
            file: IO[bytes] = on_error.enter_context(os.fdopen(descriptor, "w+b"))
        else:
            import tempfile

            file = on_error.enter_context(tempfile.TemporaryFile())
        file.write(content)
        file.flush()
        file.seek(0)
        if descriptor >= 0:
            fcntl.fcntl(descriptor, _F_ADD_SEALS, _ALL_SEALS)
        on_error.pop_all()
    return file


def descriptor_path(descriptor: int) -> str:
    """A path that opens the file of this descriptor, for libraries that only accept paths."""
    return f"/proc/self/fd/{descriptor}" if LINUX else f"/dev/fd/{descriptor}"


def user_cache_directory() -> Path:
    """$XDG_CACHE_HOME if it is an absolute path, else ~/.cache. RuntimeError if the user has no home."""
    configured = Path(os.environ.get("XDG_CACHE_HOME", ""))
    return configured if configured.is_absolute() else Path.home() / ".cache"


def raise_open_files_limit(wanted: int) -> int:
    """Raise this process's limit of open files towards `wanted`; returns the limit now in force."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return wanted
    limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    while limit > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
        except (ValueError, OSError):  # macOS reports no hard limit, but has one
            limit = limit * 3 // 4
        else:
            return limit
    return soft


# --- sockets ------------------------------------------------------------------------------------


def tune_client_socket(sock: socket.socket, *, ack_timeout_ms: int, unsent_bytes: int) -> None:
    """Drop a peer that acknowledges nothing for `ack_timeout_ms`, and keep at most about `unsent_bytes`
    queued in the kernel. Options that the system lacks are skipped; keepalive pings still find dead peers."""
    timeout_option = _TCP_USER_TIMEOUT if LINUX else None
    unsent_option = _TCP_NOTSENT_LOWAT if LINUX else getattr(socket, "TCP_NOTSENT_LOWAT", None)
    for option, value in ((timeout_option, ack_timeout_ms), (unsent_option, unsent_bytes)):
        if option is not None:
            with contextlib.suppress(OSError):  # sandboxes such as gVisor lack some options
                sock.setsockopt(socket.IPPROTO_TCP, option, value)


HAS_RECEIVE_LOW_WATER: Final = LINUX
"""Whether `set_receive_low_water` works. On BSD and macOS the mark also makes shorter reads fail."""


def set_receive_low_water(sock: socket.socket, size: int) -> bool:
    """Report a TCP socket as readable only once it has `size` bytes or has ended; a non-blocking read still
    returns fewer. False if the system cannot do that."""
    if not HAS_RECEIVE_LOW_WATER:
        return False
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
    except OSError:
        return False
    return True


class Poller:
    """Waits for many descriptors: with epoll on Linux, elsewhere with poll. Both use `select.POLL*` masks."""

    PRECISE_S: Final = 0.02
    """Shorter waits are exact with epoll, which by itself waits for whole milliseconds."""

    def __init__(self) -> None:
        """Create it before the sockets: `select` needs the descriptor of epoll to be below 1,024."""
        self._epoll = select.epoll() if hasattr(select, "epoll") else None
        self._poller = self._epoll or select.poll()
        self.register = self._poller.register
        self.modify = self._poller.modify
        self.unregister = self._poller.unregister

    def wait(self, timeout_s: float) -> list[tuple[int, int]]:
        """The descriptors that are ready within this time, with their events."""
        if self._epoll is None:
            return self._poller.poll(max(timeout_s, 0) * 1000)
        if 0 < timeout_s < self.PRECISE_S:
            select.select([self._epoll], [], [], timeout_s)
            timeout_s = 0
        ready: list[tuple[int, int]] = self._epoll.poll(max(timeout_s, 0))
        return ready


# --- processes ----------------------------------------------------------------------------------


def prctl(option: int, argument: int | bytes) -> None:
    """Call prctl(2); does nothing on systems without it."""
    if LINUX:
        _libc().prctl(option, argument, 0, 0, 0)


def die_with_parent() -> None:
    """On Linux, have the kernel kill this process when the thread that has started it ends."""
    prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def kill_process_group(leader: int) -> None:
    """Kill a child that was started in a new session, and the programs that it has started."""
    with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses if all are zombies
        os.killpg(leader, signal.SIGKILL)


def lower_priority() -> None:
    """Let other processes have the CPU first. Call it before starting threads."""
    with contextlib.suppress(OSError):
        nice = os.nice(_LOW_PRIORITY_NICE)
        if LINUX and os.getsid(0) == os.getpid():
            # With autogroups, the CPU is divided between sessions, which have nice values of their own.
            for _ in range(10):
                with contextlib.suppress(BlockingIOError):  # the kernel allows one change every 0.1 s
                    Path("/proc/self/autogroup").write_text(str(nice))
                    return
                time.sleep(0.1)


def switch_account(uid: int, gid: int, groups: list[int]) -> None:
    """Continue as another account. The process must have started as root, and can switch again."""
    os.seteuid(0)
    os.setgroups(groups)
    os.setregid(gid, gid)
    if hasattr(os, "setresuid"):  # programs that are started now cannot become root again
        os.setresuid(uid, uid, 0)
    else:
        os.seteuid(uid)


def ptrace_scope() -> int:
    """How far Yama restricts reading other processes, from 0 (not at all) to PTRACE_DISABLED."""
    try:
        return int(Path("/proc/sys/kernel/yama/ptrace_scope").read_text())
    except OSError:
        return 0


def process_label(name: str) -> str:
    """How `ps` shows the cluster's process `name`: as its name if it was forked, else in its arguments."""
    return f"cs:{name}"


def set_process_name(name: str) -> None:
    """Give this process the label of `name`."""
    prctl(PR_SET_NAME, process_label(name).encode()[:_PROCESS_NAME_BYTES])


def is_local_process(name: str, pid: int) -> bool:
    """Whether `pid` is the cluster's process `name` on this machine."""
    import psutil

    label = process_label(name)
    try:
        process = psutil.Process(pid)
        return process.name() == label[:_PROCESS_NAME_BYTES] or process.cmdline()[-1:] == [label]
    except psutil.Error:
        return False


def started_at(pid: int) -> int:
    """When a process started, in units that are only good for comparing; 0 if it has exited."""
    if LINUX:
        try:
            # The name may contain anything. After it come the state, 18 more fields and the start time.
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        except (FileNotFoundError, ProcessLookupError):
            return 0
        return 0 if fields[0] in (b"Z", b"X") else int(fields[19])
    import psutil

    try:
        process = psutil.Process(pid)
        return 0 if process.status() == psutil.STATUS_ZOMBIE else round(process.create_time() * 1000)
    except psutil.Error:
        return 0


def is_suspended(pid: int) -> bool:
    """Whether a signal or a debugger has stopped a process."""
    import psutil

    try:
        return psutil.Process(pid).status() in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP)
    except psutil.Error:
        return False


def open_pidfd(pid: int) -> int | None:
    """A descriptor that becomes readable when the process exits; None if the system has none to give."""
    if not LINUX:
        return None
    import ctypes

    descriptor = int(_libc().syscall(*map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0))))
    return descriptor if descriptor >= 0 else None


def process_links(pid: int) -> list[str]:
    """The symbolic links to a process's working directory and program; none on systems without them."""
    return [f"/proc/{pid}/cwd", f"/proc/{pid}/exe"] if LINUX else []


def is_readable(descriptor: int) -> bool:
    """Whether a read from this pipe would return at once."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


def thread_count() -> int:
    """The number of threads in this process, including those of C libraries; 1 if that is unknown."""
    try:
        return sum(1 for _ in Path("/proc/self/task").iterdir()) if LINUX else 1
    except OSError:
        return 1


def times_waited() -> int:
    """How often the calling thread has waited, for a disk for example. Preemption does not count.

    Systems other than Linux count the waits of the whole process.
    """
    return resource.getrusage(_RUSAGE_THREAD if LINUX else resource.RUSAGE_SELF).ru_nvcsw


def _cgroups(controller: str, root: Path, membership: Path) -> list[Path]:
    """The directories that may limit this process: its cgroups and their ancestors, in cgroup v2 and v1."""
    groups = []
    with contextlib.suppress(OSError):
        for line in membership.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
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
                quota, period = (int(word) for name in names for word in (group / name).read_text().split())
                if quota > 0:
                    cores = min(cores, -(-quota // period))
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


def has_desktop() -> bool:
    """Whether a browser that this process opens would be in front of the user."""
    if MACOS:
        return "SSH_CONNECTION" not in os.environ
    return any(os.environ.get(name) for name in ("DISPLAY", "WAYLAND_DISPLAY"))


# --- memory -------------------------------------------------------------------------------------


def set_memory_limit(size: int) -> int:
    """Make allocations beyond `size` bytes raise MemoryError; returns that size, or a lower hard limit.

    Only Linux enforces it: macOS refuses any RLIMIT_DATA that is low enough to be useful.
    """
    if LINUX:
        _, hard = resource.getrlimit(resource.RLIMIT_DATA)
        size = size if hard == resource.RLIM_INFINITY else min(size, hard)
        resource.setrlimit(resource.RLIMIT_DATA, (size, hard))
    return size


def remove_memory_limit() -> None:
    """Undo `set_memory_limit`."""
    if LINUX:
        _, hard = resource.getrlimit(resource.RLIMIT_DATA)
        resource.setrlimit(resource.RLIMIT_DATA, (hard, hard))


def limit_library_threads() -> None:
    """Have numerical libraries that are imported later use one thread, unless the environment says otherwise.

    By default they start a thread per CPU core. OpenBLAS, which numpy loads, allocates 40 MiB for each.
    """
    for library in ("OPENBLAS", "OMP", "MKL", "BLIS", "NUMEXPR", "NUMBA", "RAYON"):
        os.environ.setdefault(f"{library}_NUM_THREADS", "1")
    os.environ.setdefault("VECLIB_MAXIMUM_THREADS", "1")


def limit_malloc_arenas(count: int) -> None:
    """Limit the heaps of glibc's malloc, which allows eight per CPU core, unless the environment does."""
    if LINUX and "MALLOC_ARENA_MAX" not in os.environ and hasattr(_libc(), "mallopt"):
        _libc().mallopt(_M_ARENA_MAX, count)


def used_memory() -> int:
    """The bytes of this process that count against `set_memory_limit`."""
    if LINUX:
        return int(Path("/proc/self/statm").read_text().split()[5]) * resource.getpagesize()
    import psutil

    return psutil.Process().memory_info().rss


def resident_memory() -> int:
    """The bytes of this process that are in RAM, except mapped files. Only for Linux."""
    _, resident, shared, *_ = map(int, Path("/proc/self/statm").read_text().split())
    return (resident - shared) * resource.getpagesize()


@cache
def _mallinfo() -> Callable[[], Any] | None:
    import ctypes

    class Info(ctypes.Structure):
        _fields_ = (
            ("others", ctypes.c_size_t * 8),
            ("fordblks", ctypes.c_size_t),
            ("keepcost", ctypes.c_size_t),
        )

    function = getattr(_libc(), "mallinfo2", None) if LINUX else None
    if function is not None:
        function.restype = Info
    return function


def free_heap() -> int:
    """The freed bytes that malloc has kept; 0 before glibc 2.33. It visits each free block."""
    mallinfo = _mallinfo()
    return int(mallinfo().fordblks) if mallinfo else 0


def trim_heap() -> None:
    """Return the whole pages of a nonzero `free_heap` to the system. They still count in `used_memory`."""
    _libc().malloc_trim(0)


def memory_cgroup(root: Path = CGROUP, membership: Path = CGROUP_MEMBERSHIP) -> Path:
    """The cgroup with this process's lowest memory limit, such as a container or a systemd unit."""
    limits = {}
    for group in _cgroups("memory", root, membership):
        for name in ("memory.max", "memory.limit_in_bytes"):
            with contextlib.suppress(OSError, ValueError):  # without a limit, v2 has "max" and v1 about 2**63
                limits[group] = int((group / name).read_text())
    return min(limits, key=limits.__getitem__, default=root)


def free_swap() -> int:
    """The bytes of unused swap space; 0 if that is unknown."""
    try:
        return int(Path("/proc/meminfo").read_text().partition("SwapFree:")[2].split()[0]) << 10
    except (OSError, IndexError):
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
        return int(dict(line.split() for line in statistics.read_text().splitlines())["oom_kill"])
    except (OSError, KeyError, ValueError):
        return 0
