"""Child processes on Windows.

Each child has a hidden console of its own. The user's ^C does not reach it, and the programs that it starts
inherit that console instead of opening a window. Unless it is detached, it is in a job object of its own,
whose processes Windows kills when the job's last handle closes.
"""

from __future__ import annotations

import _winapi
import contextlib
import ctypes
import msvcrt
import os
import signal
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from ctypes.wintypes import DWORD, HANDLE
from queue import Empty, SimpleQueue
from typing import IO, Any, Final, NamedTuple, NoReturn
lazy import asyncio

from connserver.system.windows.processes import KILLED_STATUS, call_in_loop, checked, kernel32

assert sys.platform == "win32"

_CREATE_SUSPENDED: Final = 0x4
_JOB_ACCOUNTING: Final = 1
_JOB_EXTENDED_LIMITS: Final = 9
_BREAKAWAY_OK: Final = 0x800
_KILL_ON_JOB_CLOSE: Final = 0x2000
_INTERRUPT_DELAY_S: Final = 0.2
_READ_BYTES: Final = 1 << 16
_END_OF_PIPE_TIMEOUT_S: Final = 1.0


class _JobLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION of 64-bit Windows."""

    _fields_ = (("times", ctypes.c_int64 * 2), ("flags", DWORD), ("other_limits", ctypes.c_uint64 * 15))


class _JobAccounting(ctypes.Structure):
    """JOBOBJECT_BASIC_ACCOUNTING_INFORMATION."""

    _fields_ = (("times", ctypes.c_int64 * 4), ("totals", DWORD * 2), ("active", DWORD), ("killed", DWORD))


class _Handles(NamedTuple):
    job: int
    process: int
    """Keeps Windows from reusing the pid."""


_children: dict[int, _Handles] = {}
_lock = threading.Lock()


def start_process(
    command: Sequence[str], *, keep: Sequence[int] = (), detached: bool = False, **options: Any
) -> subprocess.Popen[Any]:
    """Start a process with a hidden console."""
    command, options["env"] = _bypass_launcher(command, options.get("env"))
    with contextlib.ExitStack() as cleanup:
        handles = [export_descriptor(descriptor) for descriptor in keep]
        for handle in handles:
            os.set_handle_inheritable(handle, True)
            cleanup.callback(os.set_handle_inheritable, handle, False)
        options["startupinfo"] = subprocess.STARTUPINFO(lpAttributeList={"handle_list": handles})
        hidden = subprocess.CREATE_NO_WINDOW
        if not detached:
            return _start_in_job(command, hidden, **options)
        # Terminals, SSH servers and launchers kill their job when they close. A job can forbid leaving it.
        with contextlib.suppress(PermissionError):
            flags = hidden | subprocess.CREATE_BREAKAWAY_FROM_JOB
            return subprocess.Popen(command, creationflags=flags, **options)
        return subprocess.Popen(command, creationflags=hidden, **options)


def _bypass_launcher(
    command: Sequence[str], environment: Mapping[str, str] | None
) -> tuple[Sequence[str], dict[str, str]]:
    """A virtual environment's python.exe only launches the interpreter, which then has another pid."""
    environment = {**(os.environ if environment is None else environment), "PYTHONUTF8": "1"}
    interpreter = getattr(sys, "_base_executable", sys.executable)
    if command[0] != sys.executable or interpreter == sys.executable:
        return command, environment
    return [interpreter, *command[1:]], {**environment, "__PYVENV_LAUNCHER__": sys.executable}


def _start_in_job(command: Sequence[str], flags: int, **options: Any) -> subprocess.Popen[Any]:
    with contextlib.ExitStack() as on_error:
        job = create_job(allow_breakaway=True)
        on_error.callback(_winapi.CloseHandle, job)
        # Suspended, so that it cannot start a program before it is in the job.
        process = subprocess.Popen(command, creationflags=flags | _CREATE_SUSPENDED, **options)
        on_error.callback(process.kill)
        handle = _winapi.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, process.pid)
        on_error.callback(_winapi.CloseHandle, handle)
        checked(kernel32.AssignProcessToJobObject(HANDLE(job), HANDLE(handle)))
        # ResumeThread needs the handle of the thread, which Popen has closed.
        if status := ctypes.windll.ntdll.NtResumeProcess(HANDLE(handle)):
            raise ctypes.WinError(ctypes.windll.ntdll.RtlNtStatusToDosError(status))
        on_error.pop_all()
    with _lock:
        for pid in [pid for pid, child in _children.items() if is_empty(child.job)]:
            for unused in _children.pop(pid):
                _winapi.CloseHandle(unused)
        _children[process.pid] = _Handles(job, handle)
    return process


def create_job(*, allow_breakaway: bool = False) -> int:
    """Create a job object whose processes are killed when its last handle closes."""
    job = checked(kernel32.CreateJobObjectW(None, None))
    limits = _JobLimits(flags=_KILL_ON_JOB_CLOSE | (_BREAKAWAY_OK if allow_breakaway else 0))
    size = ctypes.sizeof(limits)
    checked(kernel32.SetInformationJobObject(HANDLE(job), _JOB_EXTENDED_LIMITS, ctypes.byref(limits), size))
    return job


def is_empty(job: int) -> bool:
    """Whether all processes of a job have exited."""
    counts = _JobAccounting()
    is_known = kernel32.QueryInformationJobObject(
        HANDLE(job), _JOB_ACCOUNTING, ctypes.byref(counts), ctypes.sizeof(counts), None
    )
    return bool(is_known) and not counts.active


def kill_process_group(leader: int) -> None:
    """Terminate a child's job."""
    with _lock:
        if child := _children.get(leader):
            kernel32.TerminateJobObject(HANDLE(child.job), DWORD(KILLED_STATUS))


def let_child_finish(pid: int) -> None:
    """Give a child a handle of its own job, which then lasts until both processes have exited."""
    with _lock, contextlib.suppress(PermissionError):  # the child is exiting
        if child := _children.get(pid):
            _winapi.DuplicateHandle(
                _winapi.GetCurrentProcess(), child.job, child.process, _winapi.SYNCHRONIZE, False
            )


def continue_as(command: Sequence[str]) -> NoReturn:
    """Run the program in this console and wait. `os.execv` would exit at once, with status 0."""
    command, environment = _bypass_launcher(command, None)
    for number in (signal.SIGINT, signal.SIGBREAK):
        signal.signal(number, signal.SIG_IGN)  # the program receives them too, and decides
    status = _start_in_job(command, 0, env=environment, close_fds=False).wait()
    os._exit(ctypes.c_int32(status).value)


def export_descriptor(descriptor: int) -> int:
    """A child inherits handles, not descriptors."""
    return msvcrt.get_osfhandle(descriptor)


def import_descriptor(number: int) -> int:
    """Wrap an inherited handle in a binary descriptor."""
    os.set_handle_inheritable(number, False)
    return msvcrt.open_osfhandle(number, os.O_NOINHERIT)


def interruptible_lines(pipe: IO[bytes]) -> Iterator[bytes]:
    """Read in a thread, because Windows interrupts neither a read nor a wait for a lock on ^C."""
    lines = SimpleQueue[bytes]()

    def read() -> None:
        with contextlib.suppress(OSError):
            for line in pipe:
                lines.put(line)
        lines.put(b"")

    threading.Thread(target=read, name="pipe", daemon=True).start()
    while True:
        with contextlib.suppress(Empty):
            yield from iter(lambda: lines.get(timeout=_INTERRUPT_DELAY_S), b"")
            return


def wait_for_output(descriptor: int, timeout_s: float) -> bool:
    """Read one byte in a thread."""
    reader = threading.Thread(target=os.read, args=[descriptor, 1], name="pipe", daemon=True)
    reader.start()
    reader.join(timeout_s)
    return not reader.is_alive()


class ChildWatcher:
    """Waits for each child in a thread, and then kills the programs that it has left behind."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._is_open = True

    def watch(self, process: subprocess.Popen[Any], on_exit: Callable[[int], object]) -> None:
        """Call `on_exit(status)` in the loop."""

        def wait() -> None:
            process.wait()
            kill_process_group(process.pid)
            # The callback refers to the Popen, whose handle reserves the pid until the exit is reported.
            call_in_loop(self._loop, lambda: self._is_open and on_exit(process.returncode))

        threading.Thread(target=wait, name="child watch", daemon=True).start()

    def close(self) -> None:
        """Report no more exits."""
        self._is_open = False


class PipeReader:
    """Reads a pipe in a thread, because an event loop cannot wait for an anonymous pipe."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, descriptor: int, on_data: Callable[[bytes], object]
    ) -> None:
        self._loop = loop
        self._on_data = on_data
        self._received = deque[bytes]()
        self._is_open = True
        # Closing a descriptor blocks while a thread reads from it, so the thread has its own.
        self._thread = threading.Thread(
            target=self._read, args=[os.dup(descriptor)], name="pipe", daemon=True
        )
        self._thread.start()

    def _read(self, descriptor: int) -> None:
        with contextlib.suppress(OSError):
            while self._is_open and (data := os.read(descriptor, _READ_BYTES)):
                self._received.append(data)
                call_in_loop(self._loop, self.poll)
        os.close(descriptor)
        self._received.append(b"")
        call_in_loop(self._loop, self.poll)

    def poll(self) -> None:
        """Deliver what the thread has read."""
        while self._is_open and self._received:
            self._on_data(self._received.popleft())

    def finish(self) -> None:
        """Deliver the last output of a writer that has exited, and close."""
        self._thread.join(_END_OF_PIPE_TIMEOUT_S)
        self.poll()
        self.close()

    def close(self) -> None:
        """Deliver no more data."""
        self._is_open = False
