"""Requests to a running process: to stop, to abort with a traceback, and to reload its files.

Functions that take a pid raise ProcessLookupError if it has exited, and PermissionError if it belongs to
another account. The `on_` functions need the main thread, and return a function that removes the callback.
"""

from __future__ import annotations

import contextlib
import faulthandler
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import asyncio

__all__ = [
    "STOP_REQUEST",
    "enable_crash_tracebacks",
    "exit_on_stop_request",
    "hangup_held",
    "hold_hangup",
    "hold_stop_requests",
    "ignore_hangup",
    "is_hangup_ignored",
    "on_hangup",
    "on_interrupt",
    "on_stop_request",
    "request_abort",
    "request_reload",
    "request_stop",
    "termination_as_interrupt",
]

STOP_REQUEST: Final = "a stop request" if sys.platform == "win32" else "SIGTERM"
"""What messages call it."""

if sys.platform == "win32":
    from connserver.system.windows.signals import (
        enable_crash_tracebacks,
        exit_on_stop_request,
        hold_stop_requests,
        on_interrupt,
        on_stop_request,
        request_abort,
        request_stop,
    )
else:

    def request_stop(pid: int) -> None:
        """Ask a process to shut down gracefully. One that neither handles nor holds the request is killed."""
        os.kill(pid, signal.SIGTERM)

    def hold_stop_requests() -> None:
        """Keep a stop request pending until `on_stop_request` or `exit_on_stop_request` is called."""
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

    def exit_on_stop_request() -> None:
        """Let a stop request kill this process again, after `hold_stop_requests`."""
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})

    def on_stop_request(
        loop: asyncio.AbstractEventLoop, callback: Callable[[], object]
    ) -> Callable[[], object]:
        """Call back in the loop after `request_stop`. On Windows, closing the console counts as one."""
        remove = _handle(loop, signal.SIGTERM, callback)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
        return remove

    def on_interrupt(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> Callable[[], object]:
        """Call back in the loop when the user presses ^C, or ^Break on Windows."""
        return _handle(loop, signal.SIGINT, callback)

    def _handle(
        loop: asyncio.AbstractEventLoop, number: int, callback: Callable[[], object]
    ) -> Callable[[], object]:
        import asyncio

        loop.add_signal_handler(number, callback)
        if not isinstance(loop, asyncio.BaseEventLoop):
            # uvloop loses a signal that arrives before it runs, for example while a worker loads its plugins.
            # While it runs, the callback is now called twice.
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(callback))
            signal.siginterrupt(number, False)
        return lambda: loop.remove_signal_handler(number)

    def enable_crash_tracebacks() -> None:
        """Write the stacks of all threads to standard error if C code crashes, and on `request_abort`."""
        faulthandler.enable(file=2)

    def request_abort(pid: int) -> None:
        """Make a process crash with a traceback, even if it hangs in C code that holds the GIL."""
        os.kill(pid, signal.SIGABRT)


@contextlib.contextmanager
def termination_as_interrupt() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like ^C if they would kill the process, so that it deletes temporary files."""
    with contextlib.ExitStack() as undo:
        if sys.platform != "win32" and threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) is signal.SIG_DFL:
                    signal.signal(number, signal.default_int_handler)
                    undo.callback(signal.signal, number, signal.SIG_DFL)
        yield


# --- SIGHUP, which Windows has no equivalent of -----------------------------------------------------------


def request_reload(pid: int) -> None:
    """Pass a SIGHUP on to another process."""
    if sys.platform != "win32":
        os.kill(pid, signal.SIGHUP)


def ignore_hangup() -> None:
    """Ignore SIGHUP, as `nohup` does."""
    if sys.platform != "win32":
        signal.signal(signal.SIGHUP, signal.SIG_IGN)


def is_hangup_ignored() -> bool:
    """Whether SIGHUP has no effect on this process."""
    return sys.platform == "win32" or signal.getsignal(signal.SIGHUP) is signal.SIG_IGN


def hold_hangup() -> None:
    """Block SIGHUP until `on_hangup` is called. The signal mask is inherited across fork and exec."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})


@contextlib.contextmanager
def hangup_held() -> Iterator[None]:
    """Block SIGHUP temporarily, so that programs started in this context inherit the mask."""
    with contextlib.ExitStack() as undo:
        if sys.platform != "win32":
            before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
            undo.callback(signal.pthread_sigmask, signal.SIG_SETMASK, before)
        yield


def on_hangup(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> Callable[[], object]:
    """Call back in the loop on SIGHUP. Removing the callback blocks the signal again."""
    undo = contextlib.ExitStack()
    if sys.platform != "win32":
        undo.callback(signal.signal, signal.SIGHUP, signal.getsignal(signal.SIGHUP))
        loop.add_signal_handler(signal.SIGHUP, callback)
        undo.callback(lambda: loop.remove_signal_handler(signal.SIGHUP))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP})
        undo.callback(hold_hangup)
    return undo.close
