"""Detects hung workers, whose progress counter has not changed for too long. No I/O.

A worker increments the counter in shared memory, so a delayed message cannot cause a false alarm. If the
check itself is late, because this process or the whole machine was blocked, the timeout starts over. Time in
which a worker waits for a CPU core does not count: a new process would have to load the group just as slowly.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

HANG_TIMEOUT_S = 2.0
"""The timeout for a worker with a grant. An idle loop runs twice a second, and callbacks have a time
limit."""
CHECK_INTERVAL_S = 0.25
LATE_S = 1.0
"""A check that comes this long after the previous one proves nothing about the workers."""
LOOP_TIMEOUT_S = 8.0
"""The timeout for other workers that run a game's code: a backup that imports a plugin, or a primary that has
lost its grant or its gossip process. It is far longer than a garbage collection, even on a slow machine."""
LOOP_CHECK_INTERVAL_S = 2.0
IDLE_S = 0.9
"""Even an idle worker makes progress within this time."""
MAX_STARVED_S = 20.0
"""The most that waiting for a CPU core adds to a timeout."""


class _Watched(Struct):
    pid: int
    progress: int
    since: float
    waited_s: float | None = None
    """Its total wait for a CPU core, after IDLE_S without progress."""


class HangDetection:
    """Call `check` at intervals shorter than `late_s`.

    `cpu_wait_s(pid)` returns how long a process has waited for a CPU core since it started.
    """

    def __init__(
        self,
        now: float,
        hang_s: float = HANG_TIMEOUT_S,
        late_s: float = LATE_S,
        cpu_wait_s: Callable[[int], float] = lambda pid: 0.0,
    ) -> None:
        self._cpu_wait_s = cpu_wait_s
        self._late_s = late_s
        self._hang_s = hang_s
        self._watched: dict[int, _Watched] = {}
        self.checked_at = now

    def check(self, progress: dict[int, tuple[int, int]], now: float) -> list[tuple[int, int]]:
        """Takes (pid, counter) of each watched worker, by group. Returns (group, pid) of those that hang."""
        is_late = now - self.checked_at > self._late_s
        self.checked_at = now
        hanging = []
        for group in self._watched.keys() - progress.keys():
            del self._watched[group]
        for group, (pid, counter) in progress.items():
            known = self._watched.get(group)
            if known is None or is_late or (known.pid, known.progress) != (pid, counter):
                self._watched[group] = _Watched(pid, counter, now)
            elif now - known.since >= self._hang_s + self._starved_s(known):
                hanging.append((group, pid))
                known.since, known.waited_s = now, None
        return hanging

    def stalled(self) -> list[int]:
        """Return the groups whose worker had made no progress for IDLE_S at the last check."""
        return [group for group, worker in self._watched.items() if self.checked_at - worker.since >= IDLE_S]

    def _starved_s(self, worker: _Watched) -> float:
        if self.checked_at - worker.since < IDLE_S:
            return 0.0  # spares an idle cluster the system calls
        waited_s = self._cpu_wait_s(worker.pid)
        if worker.waited_s is None:
            worker.waited_s = waited_s
        if waited_s < worker.waited_s:
            return 0.0  # the process has just exited
        return min(waited_s - worker.waited_s, MAX_STARVED_S)
