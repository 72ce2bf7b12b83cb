"""Keeps one user's or object's burst of calls to a slow method from using up the time limit once per call."""

from __future__ import annotations

from typing import Final

from connserver.errors import ClientError
from partition.callbacks.invocation import Invocation

MAX_TIMEOUTS: Final = 3
OPEN_S: Final = 1.0


class CircuitBreaker:
    """After a few timeouts in quick succession, further first attempts go straight to the paced retries."""

    def __init__(self) -> None:
        self.recent: dict[tuple[str, int | None], tuple[int, float]] = {}
        """The number of timeouts and the time of the last, the oldest first."""

    def count(self, invocation: Invocation, now: float) -> None:
        """Note a timeout."""
        key = _key(invocation)
        self.recent[key] = self.recent.pop(key, (0, 0.0))[0] + 1, now

    def refusal(self, invocation: Invocation, now: float) -> ClientError | None:
        """Return the error with which an attempt fails without running, if any."""
        while self.recent and now - next(iter(self.recent.values()))[1] > OPEN_S:
            del self.recent[next(iter(self.recent))]
        if self.recent.get(_key(invocation), (0, 0.0))[0] < MAX_TIMEOUTS:
            return None
        return ClientError("timeout", f"{invocation.method.name} was put off, because it keeps timing out")


def _key(invocation: Invocation) -> tuple[str, int | None]:
    return invocation.method.name, invocation.caller.user or invocation.me
