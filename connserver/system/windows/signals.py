"""Requests to a process on Windows: named events, and the control events of its console.

An event's name has the pid and the start time of its process. It is global, so that `down` works from another
login session, and only the same account may open it. Nothing here installs a handler with the `signal`
module, which workers use to interrupt a plugin.
"""

from __future__ import annotations

import _winapi
import atexit
import contextlib
import ctypes
import faulthandler
import os
import signal
import sys
import threading
from collections.abc import Callable
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPVOID
from functools import cache, partial
from typing import Final
lazy import asyncio

from connserver.system.windows.permissions import attributes_for
from connserver.system.windows.processes import (
    call_in_loop,
    checked,
    creation_time,
    kernel32,
    kill_process,
    watch_handle,
)

assert sys.platform == "win32"

_EVENT_MODIFY_STATE: Final = 0x2
_WT_EXECUTEONLYONCE: Final = 0x8
_SEM_NO_DIALOGS: Final = 0x3  # SEM_FAILCRITICALERRORS | SEM_NOGPFAULTERRORBOX
_INTERRUPT_EVENTS: Final = (0, 1)  # CTRL_C_EVENT, CTRL_BREAK_EVENT
_CLOSE_EVENTS: Final = (2, 6)  # CTRL_CLOSE_EVENT, CTRL_SHUTDOWN_EVENT

_console_callbacks: dict[int, Callable[[], None]] = {}


def _event_name(pid: int, request: str) -> str:
    return f"Global\\connserver-{pid}-{creation_time(pid)}-{request}"


@cache
def _own_event(request: str) -> int:
    name = _event_name(os.getpid(), request)
    private = attributes_for(0o600, is_directory=False)  # full access to a file includes an event's rights
    event = checked(kernel32.CreateEventW(ctypes.byref(private), False, False, name))
    if ctypes.get_last_error() == _winapi.ERROR_ALREADY_EXISTS:  # its creator has decided who may set it
        _winapi.CloseHandle(event)
        raise FileExistsError(f"another program has created the event {name}; run the command again")
    return event


def _send(pid: int, request: str) -> None:
    try:
        event = checked(kernel32.OpenEventW(_EVENT_MODIFY_STATE, False, _event_name(pid, request)))
    except FileNotFoundError:
        kill_process(pid)
    else:
        kernel32.SetEvent(HANDLE(event))
        _winapi.CloseHandle(event)


def _raise_on(request: str, number: int) -> None:
    """Have a thread of the system's pool call C's `raise(number)`. A Python thread would need the GIL."""
    c_raise, event = ctypes.CDLL("ucrtbase")["raise"], HANDLE(_own_event(request))
    checked(
        kernel32.RegisterWaitForSingleObject(
            ctypes.byref(HANDLE()),
            event,
            c_raise,
            LPVOID(number),
            DWORD(_winapi.INFINITE),
            _WT_EXECUTEONLYONCE,
        )
    )


def request_stop(pid: int) -> None:
    """Set the process's stop event, or kill it if it has none."""
    _send(pid, "stop")


def request_abort(pid: int) -> None:
    """Set the process's abort event, or kill it if it has none."""
    _send(pid, "abort")


def hold_stop_requests() -> None:
    """Create the stop event, which stays set until a thread waits for it."""
    _own_event("stop")


def exit_on_stop_request() -> None:
    """Turn the stop event into SIGTERM, on which the C library exits."""
    _raise_on("stop", signal.SIGTERM)


def enable_crash_tracebacks() -> None:
    """Turn the abort event into SIGABRT. A crash opens no dialog, which would keep the process alive."""
    kernel32.SetErrorMode(kernel32.GetErrorMode() | _SEM_NO_DIALOGS)
    faulthandler.enable(file=2)
    _raise_on("abort", signal.SIGABRT)


def on_stop_request(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> Callable[[], object]:
    """Handle the stop event, and the closing of the console."""
    undo = _on_console_events(loop, _CLOSE_EVENTS, callback)
    undo.callback(watch_handle(loop, _own_event("stop"), callback, repeat=True))
    return undo.close


def on_interrupt(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> Callable[[], object]:
    """Handle ^C and ^Break before the C library turns them into signals."""
    return _on_console_events(loop, _INTERRUPT_EVENTS, callback).close


def _on_console_events(
    loop: asyncio.AbstractEventLoop, events: tuple[int, ...], callback: Callable[[], object]
) -> contextlib.ExitStack:
    _install_console_handler()
    undo = contextlib.ExitStack()
    for event in events:
        _console_callbacks[event] = partial(call_in_loop, loop, callback)
        undo.callback(_console_callbacks.pop, event, None)
    return undo


def _handle_console_event(event: int) -> bool:
    """Runs in a thread that Windows creates for each event."""
    if (callback := _console_callbacks.get(event)) is None:
        return False
    if event in _CLOSE_EVENTS:
        atexit.unregister(_remove_console_handler)  # it would wait for this call to return
        callback()
        threading.Event().wait()  # Windows ends the process when this returns, or after five seconds
    else:
        callback()
    return True


_CONSOLE_HANDLER: Final = ctypes.WINFUNCTYPE(BOOL, DWORD)(_handle_console_event)


@cache
def _install_console_handler() -> None:
    checked(kernel32.SetConsoleCtrlHandler(_CONSOLE_HANDLER, True))
    atexit.register(_remove_console_handler)  # a finalized interpreter cannot run it


def _remove_console_handler() -> None:
    kernel32.SetConsoleCtrlHandler(_CONSOLE_HANDLER, False)
