"""The memory limit of a worker process, `worker_memory_mb`.

On Linux the kernel refuses what exceeds it and its overdraft, so that an allocation raises MemoryError.
Elsewhere only `MemoryLimit` applies it, to the calls that store something.
"""

from __future__ import annotations

import asyncio
import gc
import time
from concurrent.futures import ThreadPoolExecutor
from math import inf

from connserver import system
from connserver.protocol.introspection import clear_typing_caches
from connserver.runtime.memory_needs import overdraft
from partition.objects.memory import MemoryLimit

MALLOC_ARENAS = 8
EXECUTOR_THREADS = 6
_SPARE_BYTES = 100_000
HEAP_CHECK_SHARE = 0.02
"""The part of the time that may go into measuring the free heap, which is slow if it is fragmented."""
TRIM_BYTES = 8 << 20
FREE_DELAY_S = 3.0
"""A demoted worker frees its primary's state after this time, when the handoff or split is over."""


def ignore_core_count(loop: asyncio.AbstractEventLoop) -> None:
    """Fix the sizes that default to a multiple of the CPU cores, so that one limit fits every machine."""
    system.limit_library_threads()
    system.limit_malloc_arenas(MALLOC_ARENAS)
    loop.set_default_executor(ThreadPoolExecutor(EXECUTOR_THREADS, "asyncio"))


def free_unloaded_plugins() -> None:
    """Collect unloaded versions. Modules have cycles, and full collections are rare in a worker.

    The time for this is just after a switch, which has turned nearly all live objects back into images. The
    collector does not visit those, nor what was frozen when the group was loaded.
    """
    clear_typing_caches()
    gc.collect()


class ProcessMemory:
    """Limits this process, unless `mebibytes` is 0. `admission` admits calls, and names `what` in errors.

    The heap rarely shrinks after a deletion. Near the limit, its free pages are therefore returned to the
    system and not counted. Otherwise a full worker would stay full until it restarts.
    """

    def __init__(self, mebibytes: int, what: str) -> None:
        self.admission: MemoryLimit | None = None
        self._spare = bytearray(_SPARE_BYTES)
        self._allowed = self._free = self._trimmed = 0
        self._check_at = 0.0
        self._demoted_at = inf
        if wanted := mebibytes << 20:
            allowed = self._allowed = system.set_memory_limit(wanted + overdraft(wanted))
            limit = wanted
            if allowed != wanted + overdraft(wanted):  # the system allows this process less
                limit = allowed - overdraft(allowed)
            self.admission = MemoryLimit(limit, self._measure, what)

    def _measure(self) -> int:
        used = system.used_memory()
        began = time.monotonic()
        if used < self._allowed // 2:
            self._free = self._trimmed = 0
        elif began >= self._check_at:
            cpu_s = time.thread_time()
            free = system.free_heap()
            self._check_at = began + (time.thread_time() - cpu_s) / HEAP_CHECK_SHARE
            self._trimmed = min(self._trimmed, free)
            if free > self._trimmed + TRIM_BYTES:
                system.trim_heap()
                used = system.used_memory()
                self._trimmed = system.free_heap()
            # Gaps that are smaller than a page stay resident.
            self._free = 0
            if self._trimmed:
                not_resident = max(used - system.resident_memory(), 0)
                self._free = min(self._trimmed, not_resident)
        return used - self._free

    def update_limit(self) -> None:
        """Have the kernel allow for the free heap too, as of the last measurement."""
        if self._allowed:
            system.set_memory_limit(self._allowed + self._free)

    def on_demoted(self) -> None:
        """Note that a primary's state has become garbage. It has cycles, and is frozen."""
        self._demoted_at = time.monotonic()

    def free_former_primary(self, after_s: float = 0.0) -> None:
        """Make a full collection if the worker was demoted at least so long ago, and has made none since."""
        if time.monotonic() - self._demoted_at >= after_s:
            self._demoted_at = inf
            gc.unfreeze()
            gc.collect()
            gc.freeze()

    def remove_limit(self) -> None:
        """Lift the limit, so that the process can still log its exit when it is out of memory."""
        self._spare.clear()  # for the next line
        system.remove_memory_limit()
