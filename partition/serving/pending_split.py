"""Waits for the moment at which a primary can divide its group.

Then nothing from here is on its way: other groups have confirmed all calls, and the gateways all outputs. So
the new group needs nothing but its objects. Meanwhile no new input is accepted, which its senders repeat.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

POLL_INTERVAL_S: Final = 0.004
SPLIT_TIMEOUT_S: Final = 0.2
"""After this time the group goes on as before: clients must not wait longer."""


class PendingSplit:
    """`is_ready()`: whether the moment has come. `ask()`: asks for what is missing. One of `split()` and
    `give_up()` is called in the end."""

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
        """Something else comes first."""
        self.stop()
        self._give_up()

    def stop(self) -> None:
        """The grant has ended meanwhile."""
        self._timer.cancel()
