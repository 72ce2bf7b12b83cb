"""A timing wheel with a resolution of STEP_S, so that connections need no event loop timer each.

A deadline cannot be cancelled: when it is due, its connection decides whether there is anything to do. No
I/O; times are in seconds.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, inf
from typing import Final

STEP_S: Final = 0.25
"""How late a deadline may be noticed. All limits checked this way are a second or longer."""

KEYS_PER_TURN: Final = 512
"""Keys returned at once, so that many deadlines at the same moment do not block the loop."""


class Deadlines[K]:
    """Keys, grouped by the step in which they are due. `wake(when)` must schedule a call of `due` for that
    time, replacing the previous one.
    """

    __slots__ = ("_due", "_next", "_steps", "_wake", "_wakes")

    def __init__(self, now: float, wake: Callable[[float], None]) -> None:
        self._wake = wake
        self._wakes: float = inf
        """The step for which `wake` was called last."""
        self._steps: dict[int, list[K]] = {}
        self._due: list[K] = []
        self._next = int(now / STEP_S)

    def add(self, key: K, when: float) -> None:
        """Make `key` due at `when`, or up to STEP_S later."""
        step = max(ceil(when / STEP_S), self._next)
        keys = self._steps.get(step)
        if keys is None:
            self._steps[step] = [key]
            if step < self._wakes:
                self._wake_in(step)
        else:
            keys.append(key)

    def due(self, now: float) -> list[K]:
        """Remove and return the next due keys, at most KEYS_PER_TURN; `wake` was called for the rest."""
        upto = int(now / STEP_S)
        while self._next <= upto:
            self._due.extend(self._steps.pop(self._next, ()))
            self._next += 1
        taken = self._due[:KEYS_PER_TURN]
        del self._due[:KEYS_PER_TURN]
        self._wakes = inf
        if self._due or self._steps:
            self._wake_in(upto if self._due else min(self._steps))
        return taken

    def _wake_in(self, step: int) -> None:
        self._wakes = step
        self._wake(step * STEP_S)
