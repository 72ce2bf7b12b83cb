"""Tells the supervisor how far a worker has loaded a large group, so that `up` and `status` can show it."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from connserver.runtime.process import LOADING
from connserver.util.quantities import counted

INTERVAL_S = 3.0
"""The time before the first report, and between reports."""


class LoadProgress:
    """Calls `report(reason, code)` periodically between `start` and `finish`."""

    def __init__(self, clock: Callable[[], float], report: Callable[[str, str], None]) -> None:
        self._clock = clock
        self._report = report
        self._due = inf
        self._has_reported = False

    def start(self) -> None:
        """A load begins."""
        self._due = self._clock() + INTERVAL_S
        self._has_reported = False

    def advance(self, objects: int) -> None:
        """This many objects have been read so far."""
        if self._clock() >= self._due:
            self._due = self._clock() + INTERVAL_S
            self._has_reported = True
            self._report(f"loading its group: {counted(objects, 'object')} read", LOADING)

    def finish(self) -> None:
        """Withdraw the report, so that a plugin that hangs at import is not mistaken for a slow load."""
        self._due = inf  # an abandoned read of the archive must not make a ready worker look as if it starts
        if self._has_reported:
            self._report("", "")
