"""The round trip that the silence timeout allows for; see "Slow lines" in docs/reference/protocol.md."""

from __future__ import annotations

from collections import deque

from connserver.client_constants import MAX_RTT_S, REMEASURE_S, RTT_DECAY, SLOW_RTT_S


class RoundTrip:
    """`seconds` rises at once and falls slowly, because a congested line is fast now and then.

    `pings`: when the unanswered pings of this connection were sent.
    """

    def __init__(self) -> None:
        self.seconds = 0.0
        self.pings: deque[float] = deque()
        self._measured_at = 0.0

    def measure(self, sent_at: float, now: float) -> None:
        """Record the reply to a request that was sent at `sent_at`."""
        decayed = self.seconds - RTT_DECAY * (now - self._measured_at)
        self.seconds = min(max(now - sent_at, decayed), MAX_RTT_S)
        self._measured_at = now

    def needs_ping(self, now: float) -> bool:
        """Whether to find out if a slow line has recovered. In a busy room, no silence causes a ping."""
        return self.seconds > SLOW_RTT_S and not self.pings and now - self._measured_at >= REMEASURE_S
