"""Records configuration problems that keep clients from connecting, for the log and for an alert.

Clients cannot report these problems: a browser tells a page only that the connection failed. Anyone can cause
an entry, so their number is limited. No I/O; times are in seconds.
"""

from __future__ import annotations

from typing import Final

from connserver import telemetry

MAX_ENTRIES: Final = 3
RETENTION_S: Final = 600.0
"""How long an alert stays after the last client was refused."""

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__))


class ConnectionProblems:
    """Recent advice to the operator on which clients are refused and what to change."""

    def __init__(self) -> None:
        self._last: dict[str, float] = {}

    def add(self, origin: str, advice: str, now: float) -> None:
        """Record that a client was refused. `origin` is the origin of a browser's page, or empty."""
        limited_log.warning("client.refused", origin=origin, advice=advice)
        if advice in self.advice(now) or len(self._last) < MAX_ENTRIES:
            self._last[advice] = now

    def advice(self, now: float) -> list[str]:
        """What to change, for the clients that were refused lately."""
        self._last = {advice: at for advice, at in self._last.items() if now - at < RETENTION_S}
        return list(self._last)
