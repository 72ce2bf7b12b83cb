"""Reports the exit of processes that are not our children.

It uses pidfds, which stay with one process even if the kernel gives its pid to another one. Without them (an
old kernel, or no descriptor left) it polls the pid; then a pid that was given to another process counts as
running, which delays the report. Invariant: an exit is reported once, and never while the process runs.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection

from connserver import system

POLL_INTERVAL_S = 0.25


class ExitWatch:
    """Calls `on_exit(pid)` in the loop, also for a process that had exited before it was watched."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, on_exit: Callable[[int], None], *, use_pidfd: bool = True
    ) -> None:
        self._loop = loop
        self._on_exit = on_exit
        self._use_pidfd = use_pidfd
        self._descriptors: dict[int, int] = {}
        self._polled: set[int] = set()
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, pids: Collection[int]) -> None:
        """Watch these processes and no others."""
        watched = self._polled | self._descriptors.keys()
        for pid in watched - set(pids):
            self._unwatch(pid)
        for pid in set(pids) - watched:
            self._watch(pid)

    def _watch(self, pid: int) -> None:
        descriptor = system.open_pidfd(pid) if self._use_pidfd else None
        if descriptor is None:
            self._polled.add(pid)
            self._poll_soon(0.0)
        else:
            self._descriptors[pid] = descriptor
            self._loop.add_reader(descriptor, self._exited, pid)

    def _unwatch(self, pid: int) -> None:
        self._polled.discard(pid)
        descriptor = self._descriptors.pop(pid, None)
        if descriptor is not None:
            self._loop.remove_reader(descriptor)
            os.close(descriptor)

    def close(self) -> None:
        """Stop watching all processes."""
        self.watch(())
        if self._timer is not None:
            self._timer.cancel()

    def _poll_soon(self, delay_s: float) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(delay_s, self._poll)

    def _poll(self) -> None:
        self._timer = None
        for pid in sorted(self._polled):
            if not _exists(pid):
                self._exited(pid)
        if self._polled:
            self._poll_soon(POLL_INTERVAL_S)

    def _exited(self, pid: int) -> None:
        self._unwatch(pid)
        self._on_exit(pid)


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
