"""Estimates the memory that a group's worker needs, and describes a shortage for operators. Pure.

The worker, its supervisor and `cs-cluster check` use the same figures and the same words.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from connserver.config.checks import MIN_WORKER_MB

OBJECT_BYTES: Final = 200
"""The memory of a stored object in a worker, in addition to its packed size."""
PACKABLE_OBJECT_BYTES: Final = 20
"""Replaces OBJECT_BYTES for an object in a packed table."""
PARTITION_BYTES: Final = 800
"""The overhead of a partition's packed tables."""
MIN_OBJECT_BYTES: Final = 10
EMPTY_WORKER_BYTES: Final = 100 << 20
"""What a worker without objects counts against `worker_memory_mb`."""
EMPTY_WORKER_RESIDENT_BYTES: Final = 30 << 20
"""The part of EMPTY_WORKER_BYTES that occupies the machine's memory. The rest is mostly unused stacks."""
LIMIT_STEP_MIB: Final = 64
"""A suggested limit is a multiple of this."""
MIN_OVERDRAFT_BYTES: Final = 64 << 20
MACHINE_SHARE: Final = 0.8
"""The share of a machine's memory that is available to workers. Other processes need the rest."""
OTHER_PROCESSES_BYTES: Final = 256 << 20
"""What a suitable limit leaves them in addition, because a share of a small machine is too little."""

OUT_OF_MEMORY: Final = "out_of_memory"
"""The `reason_code` of a worker that is down because its group does not fit into memory."""


class GroupSize(Struct, frozen=True):
    """The number of a group's stored objects, and their total packed size.

    About `packable` of them are in tables that a worker packs while they are idle. They occupy about
    `partitions` partitions.
    """

    objects: int
    packed_bytes: int
    packable: int = 0
    partitions: int = 0

    @property
    def memory(self) -> int:
        """The estimated memory of the objects in a worker."""
        overhead = (self.objects - self.packable) * OBJECT_BYTES + self.packable * PACKABLE_OBJECT_BYTES
        return overhead + self.partitions * PARTITION_BYTES + self.packed_bytes

    @property
    def least_memory(self) -> int:
        """A lower bound of that memory, which is certain enough to refuse a load."""
        return self.objects * MIN_OBJECT_BYTES + self.packed_bytes


def mebibytes(size: int) -> str:
    """Format a number of bytes, such as "1,024 MiB"."""
    return f"{size >> 20:,} MiB"


def overdraft(limit: int) -> int:
    """How far a worker may exceed its limit, so that a full group can serve, fail over and restart."""
    return max(limit // 8, MIN_OVERDRAFT_BYTES)


def is_protective(limit: int, total: int, workers: int) -> bool:
    """Whether this many workers reach their `limit`, in bytes, before a machine of `total` bytes is full."""
    used = workers * (limit - EMPTY_WORKER_BYTES + EMPTY_WORKER_RESIDENT_BYTES)
    return 0 < used <= total - OTHER_PROCESSES_BYTES


def suitable_limit(total: int, workers: int) -> int:
    """The highest `worker_memory_mb` at which this many full workers fit into `total` bytes."""
    share = int(total * MACHINE_SHARE - OTHER_PROCESSES_BYTES) // workers
    share += EMPTY_WORKER_BYTES - EMPTY_WORKER_RESIDENT_BYTES
    return max((share - overdraft(share) >> 20) // LIMIT_STEP_MIB * LIMIT_STEP_MIB, MIN_WORKER_MB)


def suggested_limit(needed: int) -> int:
    """The `worker_memory_mb` with which a worker that needs this many bytes has room to grow."""
    return -(-(needed * 3 // 2 >> 20) // LIMIT_STEP_MIB) * LIMIT_STEP_MIB


def over_limit(group: int, objects_memory: int, limit: int) -> str:
    """Explain that a group exceeds `worker_memory_mb`. `objects_memory` is an estimate, or 0 if unknown."""
    needed = EMPTY_WORKER_BYTES + objects_memory
    amount = f"about {mebibytes(needed)}, " if needed >> 20 > limit >> 20 else ""
    return (
        f"ran out of memory: group {group} needs {amount}more than the worker's limit of {mebibytes(limit)}; "
        f"raise `worker_memory_mb` in `[limits]` to {suggested_limit(max(needed, limit))} or more, and run "
        "`cs-cluster apply`"
    )


def spare_for_plugins(spare: int) -> str:
    """Explain how much memory a worker has for a new version of a plugin."""
    return (
        f"the worker can spare {mebibytes(spare)} for a new version, which is loaded beside the running one; "
        "if it needs more, raise `worker_memory_mb` in `[limits]` and run `cs-cluster apply` first"
    )


def over_host(group: int, objects_memory: int, total: int, scope: str, *, is_killed: bool = False) -> str:
    """Explain that a group does not fit into the `total` memory of `scope`, such as "this machine"."""
    needed = f"about {mebibytes(EMPTY_WORKER_RESIDENT_BYTES + objects_memory)}, " if objects_memory else ""
    event = "was killed by the OOM killer" if is_killed else "ran out of memory"
    return (
        f"{event}: group {group} needs {needed}more than is free of the {mebibytes(total)} that {scope} has; "
        "add memory, stop other programs there, or add nodes"
    )
