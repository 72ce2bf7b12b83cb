"""Interrupts a callback that exceeds its time limit, so that it cannot block its group.

`Deadline` sets an interval timer, whose signal raises `HandlerTimeout` in the main thread. It does so only
while plugin code runs, never in the worker's own code; the transaction is then rolled back. Time in which
the process could not run does not count; see `thread_usage`.

Code that never returns to the interpreter (a loop in C) cannot be interrupted this way. Then the gossip
process ends the worker, and the request that was running counts as suspect of the crash.
"""

from __future__ import annotations

import faulthandler
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final
lazy import asyncio

from connserver.system import MAX_KERNEL_TICK_S, on_alarm, sampled_thread_time, set_alarm
from partition.kernel.handlers.thread_usage import ThreadUsage
lazy from connserver.cluster.activity_page import ActivityWriter

HEARTBEAT_S: Final = 0.25
"""The time between two calls of `Deadline`'s `heartbeat` while a long callback or queue is executed."""

ALARMS_PER_LIMIT: Final = 8
"""A stall of any length costs a callback about one interval between alarms."""
CPU_BOUND_SHARE: Final = 0.6


class Watchdog:
    """Has the process ended, with a traceback on standard error, when its loop is blocked or it cannot stop.

    The gossip process watches the loop. The only timer here that fires while C code holds the GIL is
    faulthandler's, which would take a pause of the whole machine for a hang.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.page: ActivityWriter | None = None
        self._loop = loop
        self._is_started = False
        self._time_limits = 0

    def start(self) -> None:
        """Have the progress counter of `page` watched until `close`."""
        self._is_started = True
        self._update()

    def close(self) -> None:
        """Undo `start`. A `time_limit` or an `exit_within` stays in force."""
        self._is_started = False
        self._update()

    @contextmanager
    def time_limit(self, seconds: float, on_timeout: Callable[[], None]) -> Iterator[None]:
        """Watch the loop during the block, and call `on_timeout` after `seconds`, not counting pauses."""
        timer: asyncio.TimerHandle

        def tick(remaining_s: float) -> None:
            nonlocal timer
            if remaining_s <= 0:
                on_timeout()
                return
            if self.page is not None:
                self.page.step()
            timer = self._loop.call_later(HEARTBEAT_S, tick, remaining_s - HEARTBEAT_S)

        timer = self._loop.call_later(0, tick, seconds)
        self._time_limits += 1
        self._update()
        try:
            yield
        finally:
            timer.cancel()
            self._time_limits -= 1
            self._update()

    def _update(self) -> None:
        if self.page is not None:
            self.page.set_watched(self._is_started or self._time_limits > 0)

    def exit_within(self, seconds: float, status: int) -> None:
        """Make sure that the process exits with this status within this time, even if something hangs.

        If the hang is in code that never returns to the interpreter, it exits one second later with status 1.
        """
        if self.page is not None:
            self.page.set_watched(False)
        self.page = None  # it is about to be closed
        faulthandler.dump_traceback_later(seconds + 1, exit=True, file=2)
        exit_later(seconds, status)


def exit_later(seconds: float, status: int) -> None:
    """Start a thread that exits the process after this time, with a traceback of all threads."""

    def exit_process() -> None:
        time.sleep(seconds)
        faulthandler.dump_traceback(file=2)
        os._exit(status)

    threading.Thread(target=exit_process, name="exit", daemon=True).start()


class HandlerTimeout(BaseException):
    """Raised inside a callback that exceeds its time limit. Not an Exception, so that plugins do not catch it
    by accident."""

    def __init__(self, *args: object, was_cpu_bound: bool = False) -> None:
        super().__init__(*args)
        self.was_cpu_bound = was_cpu_bound


class TimeLimits:
    """How long the callbacks of each plugin may run, in seconds."""

    def __init__(self, by_plugin: Mapping[str, float], default: float) -> None:
        self._by_plugin = dict(by_plugin)
        self._default = default

    @property
    def shortest(self) -> float:
        """The shortest limit of all plugins."""
        return min(self._by_plugin.values(), default=self._default)

    def of(self, plugin: str) -> float:
        """The limit for callbacks of this plugin."""
        return self._by_plugin.get(plugin, self._default)


class Deadline:
    """A context manager in which callbacks are executed under their time limits.

    `overdue()` returns whether the running callback has exceeded its limit, according to `charge`. Until it
    does, `heartbeat()` is called periodically to show that the process is busy rather than blocked.
    """

    def __init__(
        self, limit_s: float, overdue: Callable[[], bool], heartbeat: Callable[[], None] = lambda: None
    ) -> None:
        self.limit_s = limit_s
        """The shortest time limit; may be changed while the context is not entered."""
        self._overdue = overdue
        self._heartbeat = heartbeat
        self._interval_s = self._heartbeat_at = self._cpu_s = self._cpu_read_at = 0.0
        self._is_in_alarm = False
        self._missed = 0
        self._was_idle = self._is_cpu_bound = False
        self._first_cpu_s = 0.0
        self._charged: tuple[float, float, ThreadUsage] | None = None
        """The start of the callback that was charged last, its total, and the counters at that alarm."""
        self._armed = threading.current_thread() is threading.main_thread()
        if self._armed:
            on_alarm(self._alarm)

    def close(self) -> None:
        """Let go of the group, because the signal handler keeps this object alive."""
        self._overdue = lambda: False

    def __enter__(self) -> None:
        if self._armed:
            interval_s = self._interval_s = min(self.limit_s / ALARMS_PER_LIMIT, HEARTBEAT_S)
            if (now := time.monotonic()) - self._cpu_read_at > MAX_KERNEL_TICK_S:  # saves most system calls
                self._cpu_s = sampled_thread_time()
                self._cpu_read_at = now
            set_alarm(interval_s, interval_s)

    def __exit__(self, *_: object) -> None:
        if self._armed:
            set_alarm(0.0, 0.0)

    def charge(self, started: float, now: float) -> float:
        """Charge this alarm to the callback that has run since `started`, and return its total in seconds."""
        usage = ThreadUsage.read()
        total_s = 0.0
        used_s = self._interval_s
        if self._charged is not None and self._charged[0] == started:
            _, total_s, earlier = self._charged
            used_s = usage.used_since(earlier, self._interval_s, was_idle=self._was_idle)
            self._was_idle = usage.is_idle_since(earlier)
        else:
            self._first_cpu_s = self._cpu_s
        used_s += self._missed * self._interval_s
        # A long call of C code delays the alarm as a stall does, but uses CPU time.
        cpu_s = sampled_thread_time()
        used_s = max(used_s, cpu_s - self._cpu_s - MAX_KERNEL_TICK_S)
        total_s = min(total_s + used_s, now - started)
        self._charged = started, total_s, usage
        self._is_cpu_bound = cpu_s - self._first_cpu_s >= CPU_BOUND_SHARE * total_s
        return total_s

    def _alarm(self, missed: int) -> None:
        if self._is_in_alarm:
            return  # the process has stalled in the previous alarm, whose time would be charged twice
        try:
            self._is_in_alarm = True
            self._missed = missed
            is_overdue = self._overdue()
            self._cpu_s = sampled_thread_time()
            if is_overdue:
                raise HandlerTimeout(was_cpu_bound=self._is_cpu_bound)
            if (now := time.monotonic()) - self._heartbeat_at >= HEARTBEAT_S:
                self._heartbeat_at = now
                self._heartbeat()
        finally:
            self._is_in_alarm = False
