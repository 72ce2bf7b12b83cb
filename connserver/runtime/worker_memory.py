"""Resolves `worker_memory_mb = "auto"` on the machine that runs the workers."""

from __future__ import annotations

from math import ceil

from connserver.config import ClusterConfig
from connserver.runtime.free_space import total_memory
from connserver.runtime.memory_needs import suitable_limit

REPLICAS = 3


def worker_memory_mb(config: ClusterConfig) -> int:
    """Return the memory limit of this machine's workers in MiB, or 0 if they have none.

    Splits do not lower an automatic limit, because a group that no longer fits would not start again.
    """
    limit = config.limits.worker_memory_mb
    if limit != "auto":
        return limit
    replicas = config.cluster.partition_groups * min(REPLICAS, len(config.nodes))
    workers = ceil(replicas * len(config.host_nodes) / len(config.nodes))
    return suitable_limit(total_memory()[0], max(workers, 1))
