"""Frees memory in the background: idle live objects, and what a split has moved to another group."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from partition.serving.backup import Backup

IDLE_S = 20.0
"""A live object that is not used for this long is dropped, at the latest after twice this time."""

STEP_OBJECTS = 1_000
"""One step takes about two milliseconds."""
STEP_INTERVAL_S = 0.005


class Reclaimer:
    """Makes a pass over the state every IDLE_S, in steps that players do not notice.

    `backup()` returns the group's state, or None while it is being loaded.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, backup: Callable[[], Backup | None]) -> None:
        self._loop = loop
        self._backup = backup
        self._timer = loop.call_later(IDLE_S, self._step)

    def _step(self) -> None:
        backup = self._backup()
        if backup is not None and backup.free_memory(STEP_OBJECTS):
            self._timer = self._loop.call_later(STEP_INTERVAL_S, self._step)
            return
        if backup is not None:
            backup.store.mark_idle()
        self._timer = self._loop.call_later(IDLE_S, self._step)

    def stop(self) -> None:
        """End the passes."""
        self._timer.cancel()
