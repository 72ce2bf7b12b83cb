"""Timer coalescing, which lets an idle process sleep longer.

Waking an idle process costs more than the work that it then does. Each action therefore has a window instead
of a deadline, and runs with the first wake-up that falls within that window.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

Action = Callable[[], None]

ROUNDING_S = 0.0005
"""uvloop rounds a delay to milliseconds; this makes it round up, so that no timer ends early."""


def until_next_multiple(now: float, period_s: float) -> float:
    """Return the seconds until the next multiple of the period, for periodic work that other processes
    answer.

    All processes of a machine share a clock, so their work coincides and they wake each other less often.
    """
    return period_s - now % period_s + 2 * ROUNDING_S


class CoalescedTimers:
    """One-shot timers that share wake-ups. An action can schedule itself again."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._since: dict[Action, float] = {}
        self._until: dict[Action, float] = {}
        self._joins_from = self._wakes_at = inf
        self._handle: asyncio.Handle | None = None

    def set(self, action: Action, since: float, until: float) -> None:
        """Schedule an action between two loop times, replacing its previous window. `since` is capped at
        `until`.
        """
        if since > until:
            since = until
        if self._until.get(action) != until or self._since.get(action) != since:
            self._since[action], self._until[action] = since, until
            self._arm()

    def join(self) -> None:
        """Run the actions whose window has opened. Call this when the process is awake anyway."""
        if self._joins_from <= self._loop.time():
            self._run()

    def close(self) -> None:
        """Cancel all actions."""
        self._since.clear()
        self._until.clear()
        self._arm()

    def _arm(self) -> None:
        self._joins_from = min(self._since.values(), default=inf)
        wakes_at = min(self._until.values(), default=inf)
        if wakes_at != self._wakes_at:
            self._wakes_at = wakes_at
            if self._handle is not None:
                self._handle.cancel()
            self._handle = (
                self._loop.call_at(wakes_at + ROUNDING_S, self._on_timer) if wakes_at < inf else None
            )

    def _on_timer(self) -> None:
        self._handle, self._wakes_at = None, inf
        self._run()

    def _run(self) -> None:
        now = self._loop.time()
        due = [action for action, since in self._since.items() if since <= now]
        for action in due:
            del self._since[action], self._until[action]
        self._arm()
        for action in due:
            action()
