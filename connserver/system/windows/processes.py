"""Inspecting and killing processes on Windows, where `os.kill` either sends ^C or terminates."""

from __future__ import annotations

import _winapi
import contextlib
import ctypes
import errno
import sys
import threading
from collections.abc import Callable, Iterator
from ctypes.wintypes import HANDLE
from typing import Final
lazy import asyncio

assert sys.platform == "win32"

KILLED_STATUS: Final = 0xE000_0009
"""An error code from the range that Windows leaves to applications."""
KILL_COMMAND: Final = "taskkill /f /pid"

_PROCESS_TERMINATE: Final = 0x1
_PROCESS_QUERY_LIMITED_INFORMATION: Final = 0x1000
_ERROR_INVALID_PARAMETER: Final = 87
_FIRST_SYSTEM_STATUS: Final = 0x4000_0000
_EXITS: Final = {
    KILLED_STATUS: "killed by another process",
    0xC000_0005: "killed by an access violation",
    0xC000_00FD: "killed by a stack overflow",
    0xC000_013A: "killed by Ctrl-C",
    0xC000_0409: "aborted",
}

kernel32: Final = ctypes.WinDLL("kernel32", use_last_error=True)
"""Its functions return a C int, which is enough for a handle: only 32 of its bits are significant."""


def checked(result: int | None) -> int:
    """Return the result of a Windows function that returns zero on failure, or raise its error."""
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
    return result


def call_in_loop(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Schedule a callback from another thread, unless the loop has been closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


def watch_handle(
    loop: asyncio.AbstractEventLoop, handle: int, callback: Callable[[], object], *, repeat: bool = False
) -> Callable[[], None]:
    """Call back in the loop when a kernel object is signalled. Returns a function that must end the watch."""
    process = _winapi.GetCurrentProcess()
    watched = _winapi.DuplicateHandle(process, handle, process, 0, False, _winapi.DUPLICATE_SAME_ACCESS)
    cancelled = checked(kernel32.CreateEventW(None, True, False, None))
    is_active = True

    def wait() -> None:
        while _winapi.WaitForMultipleObjects([cancelled, watched], False, _winapi.INFINITE):
            call_in_loop(loop, lambda: is_active and callback())
            if not repeat:
                return

    def cancel() -> None:
        nonlocal is_active
        if is_active:
            is_active = False
            kernel32.SetEvent(HANDLE(cancelled))
            thread.join()
            _winapi.CloseHandle(cancelled)
            _winapi.CloseHandle(watched)

    thread = threading.Thread(target=wait, name="handle watch", daemon=True)
    thread.start()
    return cancel


@contextlib.contextmanager
def _open_running(pid: int, access: int = 0) -> Iterator[int]:
    missing = ProcessLookupError(errno.ESRCH, "No such process")
    try:
        handle = _winapi.OpenProcess(access | _winapi.SYNCHRONIZE, False, pid)
    except OSError as error:
        if error.winerror == _ERROR_INVALID_PARAMETER:
            raise missing from None
        raise
    try:
        # A process that has exited can still be opened while anyone has a handle of it.
        if _winapi.WaitForSingleObject(handle, 0) == _winapi.WAIT_OBJECT_0:
            raise missing
        yield handle
    finally:
        _winapi.CloseHandle(handle)


def creation_time(pid: int) -> int:
    """When a process started. Raises ProcessLookupError or PermissionError."""
    times = [ctypes.c_uint64() for _ in range(4)]
    with _open_running(pid, _PROCESS_QUERY_LIMITED_INFORMATION) as handle:
        checked(kernel32.GetProcessTimes(HANDLE(handle), *map(ctypes.byref, times)))
    return times[0].value


def probe_process(pid: int) -> None:
    """Raise ProcessLookupError if the process has exited."""
    with _open_running(pid):
        pass


def kill_process(pid: int) -> None:
    """Terminate a process with KILLED_STATUS."""
    # With a handle that has this right, access is denied only if the process is already exiting.
    with _open_running(pid, _PROCESS_TERMINATE) as handle, contextlib.suppress(PermissionError):
        _winapi.TerminateProcess(handle, KILLED_STATUS)


def watch_exit(
    loop: asyncio.AbstractEventLoop, pid: int, callback: Callable[[], object]
) -> Callable[[], None] | None:
    """Wait for the process's handle in a thread."""
    try:
        with _open_running(pid) as handle:
            return watch_handle(loop, handle, callback)
    except OSError:
        return None


def describe_exit(code: int) -> str:
    """An exit status in words. Windows documents its own codes in hexadecimal."""
    return _EXITS.get(code) or f"exit status {code if code < _FIRST_SYSTEM_STATUS else hex(code)}"
