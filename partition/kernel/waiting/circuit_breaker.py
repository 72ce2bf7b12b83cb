"""Keeps a burst of failing work from one user or partition from delaying the work behind it.

A timeout uses up the time limit, and even an exception costs far more than a handler, for its traceback.
"""

from __future__ import annotations

from typing import Final

from connserver.errors import ClientError
from connserver.protocol.ids import partition_of
from partition.kernel.handlers.invocation import Invocation

MAX_COST: Final = 30
TIMEOUT_COST: Final = 10
"""Any other failure costs 1."""
OPEN_S: Final = 1.0


class CircuitBreaker:
    """After enough failures in quick succession, further first attempts go straight to the paced retries."""

    def __init__(self) -> None:
        self.recent: dict[tuple[str, int], tuple[int, float]] = {}
        """The cost of the failures and the time of the last, the oldest first."""

    def count(self, invocation: Invocation, now: float, *, is_timeout: bool) -> None:
        """Note a failure."""
        key = _key(invocation)
        cost, _ = self.recent.pop(key, (0, 0.0))  # so that the key moves to the end
        cost += TIMEOUT_COST if is_timeout else 1
        self.recent[key] = cost, now

    def refusal(self, invocation: Invocation, now: float) -> ClientError | None:
        """Return the error with which an attempt fails without running, if any."""
        while self.recent:
            oldest, (_, failed_at) = next(iter(self.recent.items()))
            if now - failed_at <= OPEN_S:
                break
            del self.recent[oldest]
        cost, _ = self.recent.get(_key(invocation), (0, 0.0))
        if cost < MAX_COST:
            return None
        return ClientError("timeout", f"{invocation.method.name} was put off, because it keeps failing")


def _key(invocation: Invocation) -> tuple[str, int]:
    return invocation.method.name, invocation.caller.user or partition_of(invocation.me or 0)
