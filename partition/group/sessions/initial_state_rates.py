"""Limits how much the clients of a user get by joining rooms and resuming sessions.

A join of 43 bytes can make an entry of megabytes, with the history of a room or its whole state. Repeated
without a limit, it would keep the log from storing anything else. So joins above the limit wait
(`held_calls`), and resumes are refused until the client may try again. The joins of all users also wait
while the log is behind: it would delay heartbeats.

The group of the user's sessions decides this. Those of the rooms tell it what they have sent, and refuse
joins that it has let through before it knew.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from connserver.errors import ClientError
from connserver.limits import INITIAL_STATE_BURST_BYTES, INITIAL_STATE_BYTES_PER_S, INITIAL_STATE_MAX_BYTES
from connserver.runtime.rate_limits import Buckets
from partition.group.messaging.call_routing import CallRouter
from partition.group.messaging.operations import InitialStateSent
from partition.group.turn import TurnBuilder

FREE_BYTES = 4_096
"""What is smaller costs little more than the request, whose rate the gateway limits."""

BEHIND_BYTES = 2 << 20
"""The log is behind if so much is on its way there."""

_BURST_S = INITIAL_STATE_BURST_BYTES / INITIAL_STATE_BYTES_PER_S
_MAX_S = 2 * INITIAL_STATE_MAX_BYTES / INITIAL_STATE_BYTES_PER_S


class InitialStateRates:
    """The bytes that users got by joins and resumes lately.

    `uncommitted`: the size of the entries on their way to the log.
    """

    def __init__(self, router: CallRouter, turn: TurnBuilder) -> None:
        self._buckets = Buckets[int]()
        self._router = router
        self._turn = turn
        self.uncommitted: Callable[[], int] = int
        self._begun_at = -inf
        router.handle(InitialStateSent, self._on_sent)

    def begin(self, uncommitted: Callable[[], int], now: float) -> None:
        """A worker begins to serve the group. It does not know what the one before has counted, so at first
        no user has a burst: after a failover by bursts the same users would have it again."""
        self.uncommitted = uncommitted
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
        reason = "this user has just received much by joining rooms and resuming sessions"
        return ClientError("rate_limited", reason, retry_after_ms=max(1, round(wait_s * 1000)))

    def add(self, user: int, size: int) -> None:
        """A client of this user gets so many bytes because it has joined or resumed."""
        if size < FREE_BYTES:
            return
        self._on_sent(InitialStateSent(user, size))
        if not self._router.is_local(user):
            self._router.send_volatile(user, InitialStateSent(user, size))

    def _on_sent(self, sent: InitialStateSent) -> None:
        level = self._level(sent.user) + sent.size / INITIAL_STATE_BYTES_PER_S
        self._buckets.fill(sent.user, level, self._turn.now)
