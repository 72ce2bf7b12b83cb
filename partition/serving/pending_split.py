"""Waits until a primary can split its group.

A split requires that nothing is in flight: other groups have confirmed all calls, and the gateways all
outputs. The new group then needs nothing but its objects. Meanwhile new input is not accepted; its senders
retry it.

Players wait too, so an attempt is soon abandoned if a peer is down. But an overloaded cluster, which needs
the split most, takes seconds to work off what is in flight, and a later attempt would find as much again. So
the wait lasts while that backlog shrinks.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from connserver.util.backoff import Backoff

POLL_INTERVAL_S: Final = 0.004
SPLIT_TIMEOUT_S: Final = 0.2
TIMEOUTS_S: Final = Backoff(SPLIT_TIMEOUT_S, 1.6)
"""How long an attempt waits once there is no backlog. Later ones allow for busy gateways and slow disks."""
BACKLOG_TIMEOUT_S: Final = 8.0
"""How long a busy group may confirm nothing. It first executes what other groups have sent earlier."""
MAX_WAIT_S: Final = 20.0


class PendingSplit:
    """Polls `is_ready()`, and then calls `split()`, or `give_up()` on timeout.

    * `ask()` is called between polls to request the missing confirmations.
    * `is_executing()`: whether accepted input is left, so that confirmations are not even read.
    * `backlog()`: the calls that other groups have yet to confirm, or 0 if one of these groups is down.
    * `attempt` counts from 1.
    """

    def __init__(
        self,
        loop: Any,
        *,
        attempt: int,
        is_ready: Callable[[], bool],
        is_executing: Callable[[], bool],
        backlog: Callable[[], int],
        ask: Callable[[], object],
        split: Callable[[], object],
        give_up: Callable[[], object],
    ) -> None:
        self._loop = loop
        self._is_ready = is_ready
        self._is_executing = is_executing
        self._backlog = backlog
        self._ask = ask
        self._split = split
        self._give_up = give_up
        self._timeout_s = TIMEOUTS_S.delay(attempt)
        self._began_at: float = loop.time()
        self._progressed_at = self._began_at
        self._has_earlier_input = is_executing()
        self._least_backlog = backlog()
        self._timer = loop.call_soon(self._poll)

    def _poll(self) -> None:
        if self._is_ready():
            self._split()
            return
        now = self._loop.time()
        backlog = self._backlog()
        # Only earlier input and a new minimum are progress: a group that calls itself can go on for ever.
        if self._has_earlier_input or backlog < self._least_backlog:
            self._has_earlier_input &= self._is_executing()
            self._least_backlog = backlog
            self._progressed_at = now
        timeout_s = BACKLOG_TIMEOUT_S if backlog else self._timeout_s
        if now >= min(self._progressed_at + timeout_s, self._began_at + MAX_WAIT_S):
            self._give_up()
            return
        self._ask()
        self._timer = self._loop.call_later(POLL_INTERVAL_S, self._poll)

    def cancel(self) -> None:
        """Abandon the split and report that, because a handoff takes precedence."""
        self.stop()
        self._give_up()

    def stop(self) -> None:
        """Stop polling without calling either callback."""
        self._timer.cancel()
