"""Frees memory in the background: idle live objects, and what a split has moved to another group."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from partition.serving.backup import Backup

IDLE_S = 20.0
"""A live object that is not used for this long is dropped, at the latest after twice this time."""

BURST_OBJECTS = 10_000
"""A pass starts early once this many more objects are live. Otherwise a scan such as `ctx.each` would decode
the whole group at once, and the process would keep that memory.
"""

STEP_OBJECTS = 1_000
"""One step takes about two milliseconds."""
STEP_INTERVAL_S = 0.001


class Reclaimer:
    """Makes passes over the state, in steps that players do not notice.

    `backup()` returns the group's state, or None while it is being loaded.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, backup: Callable[[], Backup | None]) -> None:
        self._loop = loop
        self._backup = backup
        self._timer = loop.call_later(IDLE_S, self._step)
        self._live_limit: float = BURST_OBJECTS
        """The number of live objects at which the next pass starts early; infinite during a pass."""

    def check_growth(self) -> None:
        """Start a pass if many objects have become live. Call it about once a second."""
        backup = self._backup()
        if backup is not None and backup.store.live_count >= self._live_limit:
            self._timer.cancel()
            self._step()

    def _step(self) -> None:
        backup = self._backup()
        if backup is not None and backup.free_memory(STEP_OBJECTS):
            self._live_limit = inf
            self._timer = self._loop.call_later(STEP_INTERVAL_S, self._step)
            return
        self._live_limit = BURST_OBJECTS
        if backup is not None:
            backup.store.mark_idle()
            self._live_limit += backup.store.live_count
        self._timer = self._loop.call_later(IDLE_S, self._step)

    def stop(self) -> None:
        """End the passes."""
        self._live_limit = inf
        self._timer.cancel()
