"""Notices that a running node keeps losing its primaries to view changes. No I/O; times are in seconds.

Handoffs and crashes do not count: only a false suspicion takes a group from a worker that is serving it.
"""

from __future__ import annotations

from math import inf

SAME_EVENT_S = 1.0
"""Groups that are lost within this time count once."""
QUIET_S = 60.0
"""The count is reset after this long without a loss."""
FREQUENT = 4


class Depositions:
    """Counts the times that this node's primaries were deposed in close succession."""

    def __init__(self) -> None:
        self._count, self._last_at = 0, -inf

    def add(self, now: float) -> None:
        """Record that a primary was deposed."""
        if now - self._last_at >= SAME_EVENT_S:
            self._count = self._count + 1 if now - self._last_at < QUIET_S else 1
            self._last_at = now

    def are_frequent(self, now: float) -> bool:
        """True after FREQUENT losses, until QUIET_S after the last."""
        return self._count >= FREQUENT and now - self._last_at < QUIET_S
