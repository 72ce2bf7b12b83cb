"""Checks that the machines have enough memory for a series of splits.

A new worker needs the memory of an empty one and half of its source's data. RESERVED_SHARE must stay free.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.nodes.groups import call_when_free
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.status import GetNodeUsage, GetWorkerUsage, Status
from connserver.errors import ClusterError
from connserver.runtime.memory_needs import (
    EMPTY_WORKER_BYTES,
    EMPTY_WORKER_RESIDENT_BYTES,
    is_protective,
    mebibytes,
    suitable_limit,
)
from connserver.util.quantities import counted

RESERVED_SHARE: Final = 0.1
"""With less of a machine's memory free, the alert `memory-low` begins."""


class MachineMemory(AdminRecord):
    """What the new workers need on the machine of `node`.

    `worker_memory_mb` is the limit that suits it afterwards if the present one is too high, and otherwise 0.
    """

    node: str
    new_workers: int
    needed_bytes: int
    free_bytes: int
    worker_memory_mb: int


def forecast_memory(admin: Admin, status: Status, sources: Sequence[int]) -> list[MachineMemory]:
    """Estimate the memory for splitting these groups in turn. Raises ClusterError if a machine lacks it."""
    machine_of = _machines(admin, status)
    replicas = [group.replicas for group in status.groups]
    data_bytes: dict[int, int] = {}
    needed = Counter[str]()
    new_workers = Counter[str]()
    limit = 0
    for source in sources:
        if source not in data_bytes:
            usage = call_when_free(admin, GetWorkerUsage(group=source))
            data_bytes[source] = max(0, usage.memory_bytes - EMPTY_WORKER_BYTES)
            limit = usage.limit_bytes
        # The new workers load their half in advance, and the old ones may never return it to the system.
        data_bytes[source] //= 2
        data_bytes[len(replicas)] = data_bytes[source]
        replicas.append(replicas[source])
        for node in replicas[source]:
            needed[machine_of[node]] += EMPTY_WORKER_RESIDENT_BYTES + data_bytes[source]
            new_workers[machine_of[node]] += 1

    workers = Counter(machine_of.get(node) for nodes in replicas for node in nodes)
    requests = {
        machine_of[node]: GetNodeUsage(group=group.id, node=node)
        for group in status.groups
        if group.id in sources
        for node in group.replicas
    }
    machines = []
    for name, request in requests.items():
        memory = call_when_free(admin, request)
        spare = max(0, memory.memory_free_bytes - int(RESERVED_SHARE * memory.memory_bytes))
        if needed[name] > spare:
            raise ClusterError(
                f"nothing was split: the machine of {name} needs about {mebibytes(needed[name])} of memory "
                f"for {counted(new_workers[name], 'more worker')}, and can spare {mebibytes(spare)}. Add "
                "memory, or name fewer groups: `cs-cluster group grow COUNT`"
            )
        is_too_high = limit and not is_protective(limit, memory.memory_bytes, workers[name])
        machines.append(
            MachineMemory(
                node=name,
                new_workers=new_workers[name],
                needed_bytes=needed[name],
                free_bytes=memory.memory_free_bytes,
                worker_memory_mb=suitable_limit(memory.memory_bytes, workers[name]) if is_too_high else 0,
            )
        )
    return machines


def _machines(admin: Admin, status: Status) -> dict[str, str]:
    """The first node of each node's machine. cluster.toml decides until a supervisor has reported it."""
    first_on_host = {node.host: node.name for node in reversed(admin.config.nodes)}
    configured = {node.name: first_on_host[node.host] for node in admin.config.nodes}
    return {node.name: node.machine or configured.get(node.name, node.name) for node in status.nodes}
