"""Longer suspicion timeouts for a group whose views end soon after they begin.

On an overloaded machine processes are late, are taken for dead, and each change of view makes more work:
workers are replaced, state is loaded, streams are opened again. So each short view after the first doubles
the silence that the next one allows. A single crash, or a second one right after it, is still noticed after
the usual timeout. Times in seconds.
"""

from __future__ import annotations

from math import inf

from connserver.util.backoff import Backoff

REST_S = 5.0
"""A view that lasted this long was not short, and resets the count."""
FACTOR = Backoff(1, 8)
"""Of the usual suspicion timeout."""


class SuspicionBackoff:
    """For one replica."""

    def __init__(self) -> None:
        self._short = 0
        self._began = -inf

    def view_begins(self, now: float) -> None:
        """The replica takes part in a new view."""
        self._began = now

    def view_ends(self, now: float) -> None:
        """The replica leaves that view."""
        self._short = self._short + 1 if now - self._began < REST_S else 0

    def factor(self, now: float) -> float:
        """How many times the usual suspicion timeout a silence may last."""
        if now - self._began >= REST_S:
            return 1
        return FACTOR.delay(max(self._short, 1))
