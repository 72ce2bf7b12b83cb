"""Warns if the stored game data does not fit into `worker_memory_mb` or into this machine's memory."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from connserver.admin.host.checks.stored_state import groups_on
from connserver.admin.host.database import existing_database, is_running
from connserver.config import ClusterConfig
from connserver.config.groups import current_group_count
from connserver.errors import ClusterError, StorageError
from connserver.limits import MEMORY_RESERVE_SHARE
from connserver.runtime.free_space import total_memory, usable_memory
from connserver.runtime.memory_needs import (
    EMPTY_WORKER_BYTES,
    EMPTY_WORKER_RESIDENT_BYTES,
    MACHINE_SHARE,
    GroupSize,
    is_protective,
    mebibytes,
    overdraft,
    suggested_limit,
    suitable_limit,
)
from connserver.runtime.worker_memory import worker_memory_mb
from connserver.util.quantities import counted

MAX_EXPANSION: Final = 4
"""Objects are assumed to need at most this many times the disk space of their database as memory."""


def memory_warnings(config: ClusterConfig) -> list[str]:
    """Compare the stored game data with the memory that `config` and this machine give it.

    The data is ignored if the database does not answer. `config` must have the DSN.
    """
    _, total, scope = usable_memory()
    sizes = _stored_sizes(config) if _is_worth_reading(config, total) else {}
    local = [sizes[group] for node in config.host_nodes for group in groups_on(config, node.name, sizes)]
    limit = worker_memory_mb(config) << 20
    warnings = [*limit_warnings(sizes, limit), *host_warnings(local, total, scope)]
    if warnings:
        return warnings
    if not sizes and not limit:
        return []  # a new or small game needs no advice yet
    advice = limit_advice(config)
    return [advice] if advice else []


def limit_advice(config: ClusterConfig) -> str:
    """Explain that `worker_memory_mb` does not protect this machine; "" if it does."""
    groups = current_group_count(config)
    workers = sum(len(groups_on(config, node.name, range(groups))) for node in config.host_nodes)
    total, scope = total_memory()
    limit = worker_memory_mb(config)
    if not workers or is_protective(limit << 20, total, workers):
        return ""
    suitable = suitable_limit(total, workers)
    if not is_protective(suitable << 20, total, workers):  # it was rounded up to the lowest limit
        return (
            f"Warning: the {mebibytes(total)} that {scope} has are too little for "
            f"{counted(workers, 'worker')}, even at the lowest `worker_memory_mb` of {suitable}, so a "
            "growing game would be killed instead of refusing new data. Add memory, or run fewer nodes here."
        )
    if config.limits.worker_memory_mb == "auto":
        problem = f'the {limit:,} MiB of `worker_memory_mb = "auto"` are too much here'
    else:
        problem = f"`worker_memory_mb = {limit}` is too high" if limit else "workers have no memory limit"
    return (
        f"Warning: {problem}, so a growing game would be killed instead of refusing new data. For "
        f"{counted(workers, 'worker')} in the {mebibytes(total)} that {scope} has, set "
        f"`worker_memory_mb = {suitable}` in `[limits]`."
    )


def limit_warnings(sizes: Mapping[int, GroupSize], limit: int) -> Iterator[str]:
    """Describe each group that would raise a memory alert under `limit`, or not start at all."""
    if not limit:
        return
    reserve = limit // MEMORY_RESERVE_SHARE
    for group, size in sorted(sizes.items()):
        needed = EMPTY_WORKER_BYTES + size.memory
        if needed > limit + overdraft(limit) // 2:
            effect = "its workers cannot start"
        elif needed > limit - reserve:
            effect = "its workers may not start, and calls that store more data are rejected"
        elif needed > limit - 2 * reserve:
            effect = "it has little or no room to grow"
        else:
            continue
        yield (
            f"Warning: group {group} needs about {mebibytes(needed)} of memory for "
            f"{counted(size.objects, 'object')}. With `worker_memory_mb = {limit >> 20}`, {effect}. Set it "
            f"to {suggested_limit(needed)} or more."
        )


def host_warnings(workers: list[GroupSize], total: int, scope: str) -> Iterator[str]:
    """Warn if the `total` memory of `scope` is too small for workers of these sizes."""
    needed = sum(EMPTY_WORKER_RESIDENT_BYTES + size.memory for size in workers)
    if needed > total * MACHINE_SHARE:
        yield (
            f"Warning: {scope} has {mebibytes(total)} of memory, and needs about {mebibytes(needed)} for "
            f"{counted(len(workers), 'worker')} alone. Give it more memory, or add nodes on other machines."
        )


def _is_worth_reading(config: ClusterConfig, total: int) -> bool:
    """Whether to read the sizes. A stopped embedded PostgreSQL is not started for a small game."""
    if config.storage.dsn or config.limits.worker_memory_mb or is_running(config):
        return True
    files = (config.local.state_dir / config.cluster.name).glob("storage/pg*/base/*/*")
    try:
        stored = sum(file.stat().st_size for file in files)
    except OSError:
        return False
    return stored * MAX_EXPANSION * len(config.host_nodes) > total * MACHINE_SHARE


def _stored_sizes(config: ClusterConfig) -> dict[int, GroupSize]:
    from connserver.storage.connection import connect, storage_errors
    from connserver.storage.counts import SIZE_BOUNDS, group_sizes
    from connserver.storage.tables import own_tables

    try:
        with existing_database(config) as dsn, connect(dsn, "check", SIZE_BOUNDS) as connection:  # noqa: SIM117
            with storage_errors(dsn):
                sizes = group_sizes(connection) if own_tables(connection) else {}
    except ClusterError, StorageError:
        return {}
    return sizes if any(size.objects for size in sizes.values()) else {}
