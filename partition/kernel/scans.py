"""Runs passes over stored data in time slices, so that no failover or reload waits for what is asleep."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import Final, TypeAlias

from partition.kernel.crash_guard import CrashGuard
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store

Scan: TypeAlias = Iterator[int]
"""Yields the number of objects that each step has visited. Requests run between two steps."""

IMMEDIATE_OBJECTS: Final = 100
"""A scan visits about this many objects when it starts, which finishes it in a small game."""


class Scans:
    """The unfinished scans of a group, which take turns. They are not stored."""

    def __init__(self, store: Store, turn: TurnBuilder) -> None:
        self._store = store
        self._turn = turn
        self._running: dict[str, Scan] = {}

    def start(self, name: str, scan: Scan) -> None:
        """Start a scan, in place of an unfinished one with the same name."""
        self._running[name] = scan
        visited = 0
        while name in self._running and visited < IMMEDIATE_OBJECTS:
            visited += self._step(name)

    def next_due(self) -> float:
        """Return 0 if a scan is unfinished, and otherwise infinity."""
        return 0.0 if self._running else inf

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Continue the scans until the time slice ends."""
        while self._running:
            self._step(next(iter(self._running)))
            if not has_time_left():
                return

    def _step(self, name: str) -> int:
        self._turn.end_if_large()
        self._store.pack_excess()
        scan = self._running.pop(name)
        if (visited := next(scan, None)) is not None:
            self._running[name] = scan
        return visited or 1
