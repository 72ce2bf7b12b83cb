"""Keeps inputs from delaying everything else in the group. Times are monotonic seconds.

Inputs get no reply, so their senders feel no backpressure. Two budgets take its place:

* Inputs that run on arrival delay the calls behind them in the stream. Beyond their share of the worker's
  time they are *deferred*: they wait in bounded queues, which are part of the timed work.
* While the worker is behind, it drops the inputs of users who have used more than their own share.
"""

from __future__ import annotations

from math import inf
from typing import Final

from connserver.runtime.rate_limits import Buckets

ARRIVAL_SHARE: Final = 0.5
ARRIVAL_BURST_S: Final = 0.03
"""The part of the worker's time that inputs can take on arrival, and by how much they can exceed it."""

SLOWEST_TICK_S: Final = 0.25
"""Under overload, ticks slow down to this interval, which loses nothing. Then inputs have to give way."""

EXPENSIVE_S: Final = 0.001
"""A shorter input is not counted; the gateways' message rate limits those."""

SHARE: Final = 0.2
BURST_S: Final = 0.2
"""The part of the worker's time that one user's inputs can take, and how much at once."""

MAX_CHARGE_S: Final = 0.15
"""Less than BURST_S, so that one stall of the process costs an innocent user nothing."""

BEHIND_S: Final = 0.025
"""The worker is behind once the inputs of one room have taken this long, and for RECOVERY_S afterwards."""
RECOVERY_S: Final = 1.0

MAX_RUN_S: Final = 0.5
"""After this time, the rest of a room's inputs is dropped, so that slow handlers cannot add up to a hang."""

_MAX_LEVEL: Final = 5 * BURST_S / SHARE


class InputBudgets:
    """Tracks the time that each user's inputs take. Those budgets are enforced only until `behind_until`."""

    def __init__(self) -> None:
        self.behind_until = -inf
        self._used = Buckets[int]()
        self._repaid_at = -inf
        """When the inputs that have run on arrival are within their share again."""

    def charge_arrivals(self, began: float, ended: float) -> None:
        """Count a time slice in which inputs have run on arrival."""
        repaid_at = max(self._repaid_at, began) + (ended - began) / ARRIVAL_SHARE
        self._repaid_at = min(repaid_at, ended + SLOWEST_TICK_S)  # a stall of the process is soon forgotten

    def must_defer(self, now: float) -> bool:
        """Whether the inputs that arrive now must wait."""
        return (self._repaid_at - now) * ARRIVAL_SHARE > ARRIVAL_BURST_S

    def fall_behind(self, now: float) -> None:
        """Note that other work has had to wait."""
        self.behind_until = now + RECOVERY_S

    def charge(self, user: int, seconds: float, now: float) -> None:
        """Count an input that has taken this long."""
        level = self._used.level(user, _MAX_LEVEL, now)
        self._used.fill(user, level + min(seconds, MAX_CHARGE_S) / SHARE, now)

    def is_exhausted(self, user: int, now: float) -> bool:
        """Whether this user's inputs are dropped now."""
        return now < self.behind_until and self._used.level(user, _MAX_LEVEL, now) > BURST_S / SHARE
