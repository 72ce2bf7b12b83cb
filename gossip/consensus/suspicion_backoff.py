"""Longer suspicion timeouts for a group whose views end soon after they start (rule 7).

On an overloaded machine, late processes are suspected, and each view change adds load: workers are replaced,
state is loaded and streams are reopened. Each short view after the first therefore doubles the timeout of the
next. A single crash, or a second one right after it, is still detected within the usual timeout. Times are in
seconds.
"""

from __future__ import annotations

from math import inf

from connserver.util.backoff import Backoff

STABLE_VIEW_S = 5.0
"""A view that lasted this long was not short, and resets the count."""
FACTOR = Backoff(1, 8)
"""The multiplier of the usual suspicion timeout."""


class SuspicionBackoff:
    """Counts the consecutive short views of one replica."""

    def __init__(self) -> None:
        self._short = 0
        self._began = -inf

    def view_begins(self, now: float) -> None:
        """The replica takes part in a new view."""
        self._began = now

    def view_ends(self, now: float) -> None:
        """The replica leaves that view."""
        self._short = self._short + 1 if now - self._began < STABLE_VIEW_S else 0

    def factor(self, now: float) -> float:
        """How many times the usual suspicion timeout a silence may last."""
        if now - self._began >= STABLE_VIEW_S:
            return 1
        return FACTOR.delay(max(self._short, 1))
