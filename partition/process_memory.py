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
    """Set the limit of this process; 0: none.

    Returns what decides which calls fit, and a function that removes the limit, for the end of the process:
    that must be logged also when nothing is left.
    """
    if not mebibytes:
        return None, lambda: None
    limit = system.set_memory_limit(mebibytes << 20)
    spare = [bytearray(_SPARE_BYTES)]

    def remove() -> None:
        spare.clear()  # for the next line
        system.remove_memory_limit()

    return MemoryLimit(limit, system.used_memory, what), remove
