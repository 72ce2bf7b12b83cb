"""Measures how long an operation keeps players waiting, by sending requests to the workers that serve them.

`status` cannot tell: a group is ready as soon as its worker has a grant, and stays ready while it is blocked.
"""

from __future__ import annotations

from typing import Final

from connserver.admin.client import Admin
from connserver.cluster.admin_api.status import GetWorkerUsage, WorkerUsage
from connserver.errors import ClusterError

PROBE_TIMEOUT_S: Final = 2.0


def probe(admin: Admin, group: int) -> WorkerUsage | None:
    """Wait until a group's primary has executed a request. Returns None if it cannot do so now."""
    try:
        return admin.call(GetWorkerUsage(group=group), timeout_s=PROBE_TIMEOUT_S)
    except ClusterError:
        return None


class SplitPause:
    """The longest time without service for either half of `group`, whose upper half becomes group `new`.

    It is too long by at most the interval between two calls of `poll`.
    """

    def __init__(self, admin: Admin, group: int, new: int) -> None:
        self._admin = admin
        self._group = group
        self._new = new
        self._served_at = admin.clock.monotonic()
        self.longest_s = 0.0

    def poll(self) -> bool:
        """Return whether both halves are served, by one group or by two."""
        usage = probe(self._admin, self._group)
        if usage is None or (usage.groups > self._new and probe(self._admin, self._new) is None):
            return False
        now = self._admin.clock.monotonic()
        self.longest_s = max(self.longest_s, now - self._served_at)
        self._served_at = now
        return True
