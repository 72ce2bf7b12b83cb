"""Rate-limits the bytes that a user's clients receive by joining rooms and resuming sessions.

A 43-byte join can produce a log entry of megabytes, with a room's history or full state. Unlimited repetition
would starve the log, so joins over the limit are held (see `held_calls`) and resumes are refused with a retry
delay. All users' joins are also held while the log is behind, because they would delay heartbeats.

The user's own group enforces the limit. The rooms' groups report what they have sent, and refuse joins that
were admitted before those reports arrived.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from connserver.errors import ClientError
from connserver.limits import INITIAL_STATE_BURST_BYTES, INITIAL_STATE_BYTES_PER_S, INITIAL_STATE_MAX_BYTES
from connserver.runtime.rate_limits import Buckets
from partition.kernel.call_routing import CallRouter
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import InitialStateSent

FREE_BYTES = 4_096
"""Smaller amounts are not counted. They cost little more than the request, which the gateway rate-limits."""

BEHIND_BYTES = 2 << 20
"""The log is behind when this many bytes are uncommitted."""

_BURST_S = INITIAL_STATE_BURST_BYTES / INITIAL_STATE_BYTES_PER_S
_MAX_S = 2 * INITIAL_STATE_MAX_BYTES / INITIAL_STATE_BYTES_PER_S


class InitialStateRates:
    """A leaky bucket per user for the bytes sent on joins and resumes.

    `uncommitted` returns the size of the entries that are in flight to the log.
    """

    def __init__(self, router: CallRouter, turn: TurnBuilder, uncommitted: Callable[[], int]) -> None:
        self._buckets = Buckets[int]()
        self._router = router
        self._turn = turn
        self.uncommitted = uncommitted
        self._begun_at = -inf
        router.handle(InitialStateSent, self._on_sent)

    def begin(self, now: float) -> None:
        """Start serving the group, with every user's burst allowance used up.

        The previous primary's counts are unknown, and if bursts caused the failover, the same users must not
        get another.
        """
        self._begun_at = now

    def must_wait(self, user: int) -> bool:
        """Whether a join of this user must wait."""
        return self._turn.size + self.uncommitted() > BEHIND_BYTES or self.wait_s(user) > 0

    def wait_s(self, user: int, burst: int = INITIAL_STATE_BURST_BYTES) -> float:
        """How long the next join or resume of a user must wait because of earlier ones."""
        return max(0.0, self._level(user) - burst / INITIAL_STATE_BYTES_PER_S)

    def _level(self, user: int) -> float:
        now = self._turn.now
        used = _BURST_S - max(0.0, now - self._begun_at)
        return max(self._buckets.level(user, _MAX_S, now), used)

    def refusal(self, user: int, burst: int = INITIAL_STATE_BURST_BYTES) -> ClientError | None:
        """The error for a join or resume that must wait; else None."""
        wait_s = self.wait_s(user, burst)
        if not wait_s:
            return None
        reason = "this user has exceeded the bandwidth limit for joining rooms and resuming sessions"
        return ClientError("rate_limited", reason, retry_after_ms=max(1, round(wait_s * 1000)))

    def add(self, user: int, size: int) -> None:
        """Count `size` bytes sent to a user's client for a join or resume."""
        if size < FREE_BYTES:
            return
        self._on_sent(InitialStateSent(user, size))
        if not self._router.is_local(user):
            self._router.send_volatile(user, InitialStateSent(user, size))

    def _on_sent(self, sent: InitialStateSent) -> None:
        level = self._level(sent.user) + sent.size / INITIAL_STATE_BYTES_PER_S
        self._buckets.fill(sent.user, level, self._turn.now)
