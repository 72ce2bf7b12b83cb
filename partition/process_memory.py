"""The memory limit of a worker process, `worker_memory_mb`.

On Linux the kernel refuses what exceeds it and its overdraft, so that an allocation raises MemoryError.
Elsewhere only `MemoryLimit` applies it, to the calls that store something.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from connserver import system
from connserver.runtime.memory_needs import overdraft
from partition.objects.memory import MemoryLimit

MALLOC_ARENAS = 8
EXECUTOR_THREADS = 6
_SPARE_BYTES = 100_000


def ignore_core_count(loop: asyncio.AbstractEventLoop) -> None:
    """Fix the sizes that default to a multiple of the CPU cores, so that one limit fits every machine."""
    system.limit_library_threads()
    system.limit_malloc_arenas(MALLOC_ARENAS)
    loop.set_default_executor(ThreadPoolExecutor(EXECUTOR_THREADS, "asyncio"))


def limit_memory(mebibytes: int, what: str) -> tuple[MemoryLimit | None, Callable[[], None]]:
    """Set the memory limit of this process; 0 means unlimited.

    Returns the `MemoryLimit` that admits calls, and a function that lifts the limit, so that the process can
    still log its exit when it is out of memory.
    """
    if not mebibytes:
        return None, lambda: None
    wanted = mebibytes << 20
    allowed = system.set_memory_limit(wanted + overdraft(wanted))
    limit = wanted if allowed == wanted + overdraft(wanted) else allowed - overdraft(allowed)
    spare = [bytearray(_SPARE_BYTES)]

    def remove() -> None:
        spare.clear()  # for the next line
        system.remove_memory_limit()

    return MemoryLimit(limit, system.used_memory, what), remove
