"""The status that every open page polls once a second, extended by each group's commit rate."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Mapping
from threading import Lock
from typing import Final

from msgspec.structs import asdict, replace

from connserver.cluster.admin_api.status import GroupStatus, Status

CACHE_S: Final = 0.5
"""A status is reused for this long, so that several operators cost the cluster no more than one."""
WINDOW_S: Final = 5.5
"""Rates are averaged over this time, because workers report only once a second."""


class LiveGroup(GroupStatus, kw_only=True):
    """A group's status, with the number of changes that it commits per second."""

    changes_per_s: float


class Rates:
    """Computes commit rates over a sliding window. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, Mapping[int, int]]] = deque()

    def update(self, commits: Mapping[int, int], now: float) -> dict[int, float]:
        """Record each group's commit number, and return each group's rate."""
        self._samples.append((now, commits))
        while now - self._samples[0][0] > WINDOW_S:
            self._samples.popleft()
        oldest_time, oldest = self._samples[0]
        if now <= oldest_time:
            return dict.fromkeys(commits, 0.0)
        return {
            group: round(max(0, commit - oldest.get(group, commit)) / (now - oldest_time), 1)
            for group, commit in commits.items()
        }


class LiveStatus:
    """Caches the status that `read` fetches from the cluster. Thread-safe."""

    def __init__(self, read: Callable[[], Status]) -> None:
        self._read = read
        self._rates = Rates()
        self._lock = Lock()
        self._read_at = 0.0
        self._status: Status | None = None

    def get(self) -> Status:
        """Return the status, whose groups are `LiveGroup`s. Concurrent callers share one request."""
        with self._lock:
            if self._status is None or time.monotonic() - self._read_at >= CACHE_S:
                status = self._read()
                self._read_at = time.monotonic()
                rates = self._rates.update({group.id: group.commit for group in status.groups}, self._read_at)
                groups = [
                    LiveGroup(**asdict(group), changes_per_s=rates[group.id]) for group in status.groups
                ]
                self._status = replace(status, groups=groups)
            return self._status
