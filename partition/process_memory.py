"""The memory limit of a worker process, `worker_memory_mb`.

On Linux the kernel refuses what exceeds it, so that an allocation raises MemoryError. Elsewhere only
`MemoryLimit` applies it, to the calls that store something.
"""

from __future__ import annotations

from collections.abc import Callable

from connserver import system
from partition.objects.memory import MemoryLimit

_SPARE_BYTES = 100_000


def limit_memory(mebibytes: int, what: str) -> tuple[MemoryLimit | None, Callable[[], None]]:
    """Set the memory limit of this process; 0 means unlimited.

    Returns the `MemoryLimit` that admits calls, and a function that lifts the limit, so that the process can
    still log its exit when it is out of memory.
    """
    if not mebibytes:
        return None, lambda: None
    limit = system.set_memory_limit(mebibytes << 20)
    spare = [bytearray(_SPARE_BYTES)]

    def remove() -> None:
        spare.clear()  # for the next line
        system.remove_memory_limit()

    return MemoryLimit(limit, system.used_memory, what), remove
