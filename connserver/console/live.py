"""What all pages get once a second: the status of the cluster, with the rate at which each group changes."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from threading import Lock
from typing import Any, Final

FRESH_S: Final = 0.5
"""A status that is younger is sent again, so that several operators cost as much as one."""
WINDOW_S: Final = 5.5
"""Rates are means over this time, because workers report once a second."""


class Rates:
    """How many changes a second each group commits. Pure; times are monotonic seconds."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, dict[int, int]]] = deque()

    def update(self, groups: Sequence[Mapping[str, Any]], now: float) -> dict[int, float]:
        """The rates, after the rows of `status` were read at this time."""
        commits = {int(row["id"]): int(row["commit"]) for row in groups}
        self._samples.append((now, commits))
        while now - self._samples[0][0] > WINDOW_S:
            self._samples.popleft()
        begun, first = self._samples[0]
        if now <= begun:
            return dict.fromkeys(commits, 0.0)
        return {
            group: round(max(0, commit - first.get(group, commit)) / (now - begun), 1)
            for group, commit in commits.items()
        }


class LiveStatus:
    """The newest status. `read()` asks the cluster for it."""

    def __init__(self, read: Callable[[], dict[str, Any]]) -> None:
        self._read = read
        self._rates = Rates()
        self._lock = Lock()
        self._read_at = float("-inf")
        self._status: dict[str, Any] = {}

    def get(self) -> dict[str, Any]:
        """One thread asks the cluster, and others that wait get the same."""
        with self._lock:
            if time.monotonic() - self._read_at >= FRESH_S:
                status = self._read()
                self._read_at = time.monotonic()
                rates = self._rates.update(status["groups"], self._read_at)
                for row in status["groups"]:
                    row["changes_per_s"] = rates[row["id"]]
                self._status = status
            return self._status
