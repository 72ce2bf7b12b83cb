"""Decides when a worker measures, limits and frees its memory, as it loads and changes its role."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from connserver.limits import MEMORY_RESERVE_SHARE
from connserver.runtime.process import Lifeline
from connserver.storage.ownership import ArchiveAccess
from partition.objects.memory import LIVE_FACTOR
from partition.process.load_guard import LoadGuard
from partition.process.memory import FREE_DELAY_S, ProcessMemory
from partition.serving.backup import Backup


class WorkerMemory:
    """`process` is None in tests, where workers share a process. `admission` is None without a limit.

    `backup()` returns the group's state, or None while it is being loaded.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        backup: Callable[[], Backup | None],
        process: ProcessMemory | None,
    ) -> None:
        self.admission = process.admission if process else None
        self._loop = loop
        self._backup = backup
        self._process = process
        self._load_guard: LoadGuard | None = None
        self._live_count = 0
        """The number of live objects at the last `update`."""
        if self.admission is not None:
            self.admission.free_idle = self._free_idle

    def _free_idle(self, size: int) -> bool:
        assert self.admission is not None and self._process is not None
        if (backup := self._backup()) is None:
            return False
        # A worker that is full of stored data would otherwise load an object for every call.
        kept = 0 if self.admission.is_overdrawn else self.admission.limit // MEMORY_RESERVE_SHARE
        has_more = backup.store.drop_live(size // LIVE_FACTOR, keep_reloaded=kept // LIVE_FACTOR)
        if not has_more:
            self._process.collect()  # only now, because it pauses for as long as it visits live objects
        self._process.expire_measurement()
        return has_more

    def _on_load(self, size: int) -> None:
        """Reads are never refused, and can fill the worker with live objects before the next `update`."""
        assert self.admission is not None
        if self.admission.add_loaded(size):
            self._loop.call_soon(self.admission.make_room)  # not within the handler's time limit

    def guard_load(self, lifeline: Lifeline, access: ArchiveAccess, group: int) -> None:
        """Run a `LoadGuard` until `on_caught_up`."""
        limit = self.admission.limit if self.admission else 0
        self._load_guard = LoadGuard(self._loop, lifeline, access, group, limit)

    def on_caught_up(self) -> None:
        """Note that the worker has applied all committed entries."""
        if self._load_guard is not None:
            self._load_guard.finish()
            self._load_guard = None

    def before_promotion(self) -> None:
        """Free the state of this worker's former primary, if two might not fit."""
        is_near_limit = self.admission is not None and self.admission.is_near
        if self._process is not None and is_near_limit:
            self._process.free_former_primary()

    def free_later(self) -> None:
        """Note that the state or the imports of a former primary have become garbage."""
        if self._process is not None:
            self._process.on_demoted()

    def update(self, *, is_primary: bool) -> None:
        """Call this about once a second."""
        if self._process is None:
            return
        if self.admission is not None:
            self.admission.make_room()
            if (backup := self._backup()) is not None:
                backup.store.on_load = self._on_load
                if self.admission.is_reached and backup.store.live_count < self._live_count * 7 // 8:
                    self._process.collect()  # the idle objects that were dropped may have cycles
                self._live_count = backup.store.live_count
        if self._load_guard is not None:
            return  # it has set a higher limit for the time of loading
        self._process.update_limit()
        if not is_primary:
            self._process.free_former_primary(after_s=FREE_DELAY_S)
