"""Inspecting and controlling processes."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final
lazy import asyncio

from connserver.system.platform import LINUX, libc

__all__ = [
    "KILLED_STATUS",
    "KILL_COMMAND",
    "PR_SET_CHILD_SUBREAPER",
    "PR_SET_NAME",
    "PR_SET_PDEATHSIG",
    "PR_SET_PTRACER",
    "PTRACE_DISABLED",
    "describe_errno",
    "describe_exit",
    "die_with_parent",
    "is_local_process",
    "is_suspended",
    "kill_process",
    "make_disposable",
    "open_pidfd",
    "prctl",
    "process_exists",
    "process_label",
    "process_links",
    "ptrace_scope",
    "set_process_name",
    "started_at",
    "thread_count",
    "watch_exit",
]

PR_SET_PDEATHSIG: Final = 1
PR_SET_NAME: Final = 15
PR_SET_CHILD_SUBREAPER: Final = 36
PR_SET_PTRACER: Final = 0x59616D61
PTRACE_DISABLED: Final = 3

# Linux's numbers, the same on x86-64 and Arm.
_SYS_PIDFD_OPEN: Final = 434
_PROCESS_NAME_BYTES: Final = 15


if sys.platform == "win32":
    from connserver.system.windows.processes import (
        KILL_COMMAND,
        KILLED_STATUS,
        creation_time,
        describe_exit,
        kill_process,
        probe_process,
        watch_exit,
    )
else:
    KILLED_STATUS: Final = -signal.SIGKILL
    """The exit status after `kill_process`."""
    KILL_COMMAND: Final = "kill -9"
    """What a user types before a pid to kill that process."""

    def probe_process(pid: int) -> None:
        """Raise ProcessLookupError if no process has this pid."""
        os.kill(pid, 0)

    def kill_process(pid: int) -> None:
        """End a process at once. Raises ProcessLookupError, or PermissionError for another account's."""
        os.kill(pid, signal.SIGKILL)

    def watch_exit(
        loop: asyncio.AbstractEventLoop, pid: int, callback: Callable[[], object]
    ) -> Callable[[], None] | None:
        """Call back in the loop when a process exits, which need not be a child.

        Returns a function that ends the watch; call it once, at the latest in the callback. Returns None if
        the process cannot be watched, perhaps because it has exited.
        """
        if (descriptor := open_pidfd(pid)) is None:
            return None

        def cancel() -> None:
            loop.remove_reader(descriptor)
            os.close(descriptor)

        loop.add_reader(descriptor, callback)
        return cancel

    def describe_exit(code: int) -> str:
        """An exit status in words. Negative numbers are signals, as in `subprocess`."""
        if code >= 0:
            return f"exit status {code}"
        try:
            return f"killed by {signal.Signals(-code).name}"
        except ValueError:
            return f"killed by signal {-code}"


def prctl(option: int, argument: int | bytes) -> None:
    """Call prctl(2); does nothing on systems without it."""
    if LINUX:
        libc().prctl(option, argument, 0, 0, 0)


def die_with_parent() -> None:
    """On Linux, have the kernel kill this process when the thread that has started it ends."""
    if sys.platform != "win32":
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def make_disposable(lifetime_s: int) -> None:
    """Make this child leave no core dump, and end after `lifetime_s` even if its parent has crashed.

    On Windows, it ends with its parent anyway.
    """
    if sys.platform != "win32":
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        signal.alarm(lifetime_s)


def process_exists(pid: int) -> bool:
    """Whether a process of any account has this pid."""
    try:
        with contextlib.suppress(PermissionError):
            probe_process(pid)
    except ProcessLookupError:
        return False
    return True


def ptrace_scope() -> int:
    """How far Yama restricts reading other processes, from 0 (not at all) to PTRACE_DISABLED."""
    try:
        return int(Path("/proc/sys/kernel/yama/ptrace_scope").read_bytes())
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
    """A number from the start time of a process, to tell it from others with its pid; 0 if it has exited."""
    if sys.platform == "win32":
        try:
            return creation_time(pid)
        except OSError:
            return 0
    if LINUX:
        try:
            # The name may contain anything. After it come the state, 18 more fields and the start time.
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        except FileNotFoundError, ProcessLookupError:
            return 0
        return 0 if fields[0] in (b"Z", b"X") else int(fields[19])
    import psutil

    try:
        process = psutil.Process(pid)
        # The hash covers the start time. Unlike `create_time`, it does not change when the clock is set.
        return 0 if process.status() == psutil.STATUS_ZOMBIE else abs(hash(process))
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

    descriptor = int(libc().syscall(*map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0))))
    return descriptor if descriptor >= 0 else None


def process_links(pid: int) -> list[str]:
    """The symbolic links to a process's working directory and program; none on systems without them."""
    return [f"/proc/{pid}/cwd", f"/proc/{pid}/exe"] if LINUX else []


def thread_count() -> int:
    """The number of threads in this process, including those of C libraries; 1 if that is unknown."""
    try:
        return sum(1 for _ in Path("/proc/self/task").iterdir()) if LINUX else 1
    except OSError:
        return 1


def describe_errno(number: int) -> str:
    """Like `os.strerror`, which on Windows does not know the errors of sockets."""
    if sys.platform == "win32" and number >= errno.WSABASEERR:
        import ctypes

        return ctypes.FormatError(number).rstrip(". ")
    return os.strerror(number)
