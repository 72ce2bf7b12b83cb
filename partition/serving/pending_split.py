"""Waits until a primary can split its group.

A split requires that nothing is in flight: other groups have confirmed all calls, and the gateways all
outputs. The new group then needs nothing but its objects. Meanwhile new input is not accepted; its senders
retry it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

POLL_INTERVAL_S: Final = 0.004
SPLIT_TIMEOUT_S: Final = 0.2
"""After this long the split is abandoned, so that clients do not wait any longer."""


class PendingSplit:
    """Polls `is_ready()`, and then calls `split()`, or `give_up()` on timeout.

    `ask()` is called between polls to request the missing confirmations.
    """

    def __init__(
        self,
        loop: Any,
        is_ready: Callable[[], bool],
        ask: Callable[[], object],
        split: Callable[[], object],
        give_up: Callable[[], object],
    ) -> None:
        self._loop = loop
        self._is_ready = is_ready
        self._ask = ask
        self._split = split
        self._give_up = give_up
        self._deadline = loop.time() + SPLIT_TIMEOUT_S
        self._timer = loop.call_soon(self._poll)

    def _poll(self) -> None:
        if self._is_ready():
            self._split()
        elif self._loop.time() >= self._deadline:
            self._give_up()
        else:
            self._ask()
            self._timer = self._loop.call_later(POLL_INTERVAL_S, self._poll)

    def cancel(self) -> None:
        """Abandon the split and report that, because a handoff takes precedence."""
        self.stop()
        self._give_up()

    def stop(self) -> None:
        """Stop polling without calling either callback."""
        self._timer.cancel()
