"""Clocks, the interval timer, and what the scheduler counts."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from connserver.system.platform import LINUX, WINDOWS, libc

if sys.platform == "win32":
    from connserver.system.windows import clocks as windows
if TYPE_CHECKING or sys.platform != "win32":
    import resource

__all__ = [
    "MAX_KERNEL_TICK_S",
    "boot_clock_ns",
    "boot_id",
    "context_switches",
    "cpu_wait",
    "idle_cpu_s",
    "on_alarm",
    "sampled_thread_time",
    "set_alarm",
    "times_waited",
]

# Linux's numbers, the same on x86-64 and Arm.
_CLOCK_BOOTTIME: Final = 7
_THREAD_CPUCLOCK_PROF: Final = -4
_RUSAGE_THREAD: Final = 1

MAX_KERNEL_TICK_S: Final = 1 / 64 if WINDOWS else 0.01

boot_clock_ns: Callable[[], int]
"""Nanoseconds on a clock that all processes share and that keeps running while the machine is suspended,
which leases require. CLOCK_MONOTONIC of macOS and the performance counter of Windows are such clocks."""
set_alarm: Callable[[float, float], object]
"""Takes the seconds until the first alarm, and between the later ones. Two zeros stop the alarms."""

if sys.platform == "win32":
    _timer = windows.IntervalTimer()
    boot_clock_ns = time.monotonic_ns
    set_alarm = _timer.set
else:
    boot_clock_ns = partial(time.clock_gettime_ns, _CLOCK_BOOTTIME if LINUX else time.CLOCK_MONOTONIC)
    set_alarm = partial(signal.setitimer, signal.ITIMER_REAL)


def on_alarm(handler: Callable[[int], None]) -> None:
    """Have each alarm interrupt the main thread with a call of `handler`, which may raise an exception.

    Its argument is the number of alarms that were missed in a wait that the system cannot interrupt.
    """
    if sys.platform == "win32":
        _timer.on_alarm(handler)
    else:
        signal.signal(signal.SIGALRM, lambda *_: handler(0))


def sampled_thread_time() -> float:
    """The CPU time of this thread. Linux usually counts it in kernel ticks, so that, unlike `thread_time`, it
    does not jump when a hypervisor has paused the machine."""
    if sys.platform != "win32" and LINUX:
        try:
            return time.clock_gettime(_THREAD_CPUCLOCK_PROF)
        except OSError:  # in a sandbox
            pass
    return time.thread_time()


def context_switches() -> tuple[int | None, int]:
    """How often this thread has blocked, and how often it was preempted. Where that is not counted, the first
    is None, and the second is that of the whole process or 0."""
    if sys.platform == "win32":
        return None, 0
    usage = resource.getrusage(_RUSAGE_THREAD if LINUX else resource.RUSAGE_SELF)
    return usage.ru_nvcsw if LINUX and usage.ru_nvcsw else None, usage.ru_nivcsw


def times_waited() -> int:
    """A number that grows when the calling thread waits, for a disk for example. Preemption does not count.

    macOS counts the waits of the whole process. Windows counts none, so there any delay is taken for a wait.
    """
    if sys.platform == "win32":
        return time.monotonic_ns()
    return resource.getrusage(_RUSAGE_THREAD if LINUX else resource.RUSAGE_SELF).ru_nvcsw


def cpu_wait(pid: int) -> tuple[float, bool]:
    """The seconds that a process's main thread has waited for a CPU core, and whether a signal has suspended
    it. Only Linux tells."""
    try:
        waited_ns = int(Path(f"/proc/{pid}/schedstat").read_bytes().split()[1])
        state = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0]
    except OSError, IndexError:
        return 0.0, False
    return waited_ns / 1e9, state == b"T"


def idle_cpu_s() -> float:
    """The sum of the seconds that this machine's CPU cores have been idle. Only Linux tells."""
    try:
        return float(Path("/proc/uptime").read_bytes().split()[1])
    except OSError, IndexError:
        return 0.0


def boot_id() -> str:
    """An id of at most 36 characters that changes with every boot of the machine."""
    if sys.platform == "win32":
        return windows.boot_id()
    if LINUX:
        return Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
    import ctypes

    import psutil

    value = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(value))
    sysctl = getattr(libc(), "sysctlbyname", None)
    if sysctl and sysctl(b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t(0)) == 0:
        return value.value.decode()
    # Setting the clock changes the boot time. That looks like a reboot, which is the safe mistake.
    return f"booted-{psutil.boot_time():.0f}"
