"""The boot id and the interval timer of Windows."""

from __future__ import annotations

import _thread
import ctypes
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

assert sys.platform == "win32"

_SYSTEM_TIME_OF_DAY_INFORMATION: Final = 3
_ALARM: Final = signal.SIGTERM
"""Windows never sends this signal, so using it leaves Ctrl-C alone."""
_MAX_SLEEP_S: Final = 0.03
"""How long the timer's thread can miss that the timer was set to an earlier time."""


def boot_id() -> str:
    """The time of the boot, as the clock showed it then. Setting the clock or sleeping does not change it."""
    times = (ctypes.c_int64 * 6)()
    query = ctypes.WinDLL("ntdll").NtQuerySystemInformation
    if status := query(_SYSTEM_TIME_OF_DAY_INFORMATION, times, ctypes.sizeof(times), None):
        raise OSError(f"Windows does not report its boot time (status {status & 0xFFFFFFFF:#x})")
    boot_time, _, _, _, clock_changes, _ = times
    return f"booted-{boot_time - clock_changes}"


class IntervalTimer:
    """Interrupts the main thread periodically, from another thread.

    That ends computations, `time.sleep` and waits for locks, but not for sockets. The handler then runs
    after the wait, and learns how many alarms it has missed.
    """

    def __init__(self) -> None:
        self._due = self._interval_s = 0.0
        self._pending = 0
        self._is_set = threading.Event()
        self._thread = threading.Thread(target=self._run, name="alarm", daemon=True)

    def on_alarm(self, handler: Callable[[int], None]) -> None:
        def deliver(*_: object) -> None:
            pending, self._pending = self._pending, 0
            if pending and self._interval_s:
                handler(pending - 1)

        signal.signal(_ALARM, deliver)
        if not self._thread.is_alive():
            self._thread.start()

    def set(self, delay_s: float, interval_s: float) -> None:
        self._due, self._interval_s, self._pending = time.monotonic() + delay_s, interval_s, 0
        if interval_s and not self._is_set.is_set():
            self._is_set.set()

    def _run(self) -> None:
        wake_sleep = _sleep_waker()
        while self._is_set.wait():
            time.sleep(min(max(self._due - time.monotonic(), 0.001), _MAX_SLEEP_S))
            self._is_set.clear()  # before the test, or a concurrent `set` would be lost
            if self._interval_s:
                self._is_set.set()
                if (now := time.monotonic()) >= self._due:
                    self._due = now + self._interval_s
                    self._pending += 1
                    _thread.interrupt_main(_ALARM)
                    wake_sleep()


def _sleep_waker() -> Callable[[], object]:
    """A function that makes a `time.sleep` of the main thread run signal handlers, as Ctrl-C does."""
    get_event = getattr(ctypes.pythonapi, "_PyOS_SigintEvent", None)
    if get_event is None:  # sleeping is then like any other wait
        return lambda: None
    get_event.restype = ctypes.c_void_p
    event, set_event = ctypes.c_void_p(get_event()), ctypes.WinDLL("kernel32").SetEvent
    return lambda: set_event(event)
