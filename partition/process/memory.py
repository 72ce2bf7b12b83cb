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
from connserver.limits import MEMORY_RESERVE_SHARE
from connserver.protocol.introspection import clear_typing_caches
from connserver.runtime.memory_needs import overdraft
from partition.objects.memory import MemoryLimit

MALLOC_ARENAS = 8
EXECUTOR_THREADS = 6
_SPARE_BYTES = 100_000
HEAP_CHECK_SHARE = 0.02
"""The part of the time that may go into measuring the free heap, and into collections near the limit."""
TRIM_BYTES = 8 << 20
"""The heap is trimmed when its free part has grown by more than this since the last trim."""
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
        """None without a limit."""
        self._spare = bytearray(_SPARE_BYTES)
        """Freed by `remove_limit`, because even lifting the limit needs memory."""
        self._limit = mebibytes << 20
        self._ceiling = 0
        """The limit plus its overdraft, in bytes, as far as the system grants it; 0 without a limit."""
        self._returned = 0
        """The bytes of heap that the system has got back, but that `system.used_memory` still counts."""
        self._free_after_trim = 0
        """The smallest free heap since the last trim, in bytes; 0 before a trim, and far from the limit."""
        self._empty_pools = 0
        """The bytes of Python's empty pools; 0 far from the limit."""
        self._used_at_check = 0
        self._collect_at = 0.0
        """The monotonic time from which `collect` may run the garbage collector again."""
        self._check_at = 0.0
        """The monotonic time from which the free heap may be measured again."""
        self._demoted_at = inf
        """The monotonic time of the demotion; infinity if no former primary's state awaits collection."""
        if wanted := self._limit:
            allowed = self._ceiling = system.set_memory_limit(wanted + overdraft(wanted))
            if allowed != wanted + overdraft(wanted):  # the system allows this process less
                self._limit = allowed - overdraft(allowed)
            self.admission = MemoryLimit(self._limit, self._measure, what, lambda: self._empty_pools)

    def _measure(self) -> int:
        """Return the bytes that count against the limit. Near the limit, this may also trim the heap."""
        used = system.used_memory()
        now = time.monotonic()
        is_far_from_limit = used < self._ceiling // 2
        has_grown = used > self._used_at_check + TRIM_BYTES  # the pools may have been filled first
        if is_far_from_limit:
            self._returned = self._free_after_trim = self._empty_pools = 0
        elif now >= self._check_at or has_grown:
            cpu_before_s = time.thread_time()
            free = system.free_heap()
            is_near_limit = used > self._limit - 2 * self._limit // MEMORY_RESERVE_SHARE
            self._empty_pools = system.free_pools() if is_near_limit else 0
            self._used_at_check = used
            check_cost_s = time.thread_time() - cpu_before_s
            self._check_at = now + check_cost_s / HEAP_CHECK_SHARE
            # If the free heap has shrunk, trimmed pages may be in use again.
            self._free_after_trim = min(self._free_after_trim, free)
            if free > self._free_after_trim + TRIM_BYTES:
                system.trim_heap()
                used = system.used_memory()
                self._free_after_trim = system.free_heap()
            # Not all of the free heap has been returned: gaps that are smaller than a page stay resident.
            self._returned = 0
            if self._free_after_trim:
                not_resident = max(used - system.resident_memory(), 0)
                self._returned = min(self._free_after_trim, not_resident)
        return used - self._returned

    def expire_measurement(self) -> None:
        """Have the next measurement find all free memory."""
        self._check_at = 0.0

    def collect(self) -> None:
        """Free the cycles in dropped objects, unless collections have taken too much time."""
        if time.monotonic() >= self._collect_at:
            cpu_before_s = time.thread_time()
            gc.collect()
            self._collect_at = time.monotonic() + (time.thread_time() - cpu_before_s) / HEAP_CHECK_SHARE

    def update_limit(self) -> None:
        """Have the kernel allow for the free heap too, as of the last measurement."""
        if self._ceiling:
            system.set_memory_limit(self._ceiling + self._returned)

    def on_demoted(self) -> None:
        """Note that a primary's state has become garbage. It has cycles, and is frozen."""
        self._demoted_at = time.monotonic()

    def free_former_primary(self, after_s: float = 0.0) -> None:
        """Make one full collection after each demotion, once at least `after_s` have passed."""
        if time.monotonic() - self._demoted_at >= after_s:
            self._demoted_at = inf
            gc.unfreeze()
            gc.collect()
            gc.freeze()

    def remove_limit(self) -> None:
        """Lift the limit, so that the process can still log its exit when it is out of memory."""
        self._spare.clear()
        system.remove_memory_limit()
