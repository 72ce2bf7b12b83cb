"""Detects gateways that never open a stream to a new primary, because they failed along with the old one.

Their outputs and sessions would otherwise be kept forever, since only an open stream can time out. No I/O;
times are in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Set
from math import inf

OPEN_TIMEOUT_S = 10.0
"""Time in which a gateway must open its stream."""


class MissingGateways:
    """Tracks how long each gateway, identified by its boot, has been without a stream."""

    def __init__(self, now: float) -> None:
        self._missing: dict[int, float] = {}
        self._check_sessions_at = now + OPEN_TIMEOUT_S

    def overdue(self, kept_for: Set[int], connected: Set[int], now: float) -> set[int]:
        """The gateways for which outputs are kept, but which have had no stream for OPEN_TIMEOUT_S."""
        self._missing = {boot: self._missing.get(boot, now) for boot in kept_for - connected}
        return {boot for boot, since in self._missing.items() if now - since >= OPEN_TIMEOUT_S}

    def must_check_sessions(self, now: float) -> bool:
        """Return True once, OPEN_TIMEOUT_S after the grant, when gateways that only have sessions are
        overdue.
        """
        if now < self._check_sessions_at:
            return False
        self._check_sessions_at = inf
        return True

    def forget(self, boot: int) -> None:
        """Stop tracking a gateway that has been reported as lost."""
        self._missing.pop(boot, None)
