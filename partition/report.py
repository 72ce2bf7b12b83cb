"""Builds the report that a worker sends to its gossip process once a second, for `cs-cluster status`."""

from __future__ import annotations

from typing import Any

from connserver.cluster.messages import WorkerReport
from connserver.protocol.ids import format_oid
from connserver.protocol.records import replace
from partition.objects.memory import MemoryLimit
from partition.promotion import ActivePrimary
from partition.worker_state import WorkerState

DAMAGED_OBJECTS = 16
"""Damaged objects that are reported, each of which is an alert."""


def report(
    group: int,
    plugins: list[dict[str, Any]],
    state: WorkerState,
    active: ActivePrimary | None,
    memory: MemoryLimit | None = None,
) -> WorkerReport:
    """The present report. Its storage state is that of the archiver, unless the group has a problem."""
    backup, archiver, problem = state.backup, state.archiver, state.problem
    limit_mb = memory.limit >> 20 if memory is not None else 0
    full_mb = limit_mb if memory is not None and memory.is_reached else 0
    filling_mb = limit_mb if memory is not None and memory.is_near and not full_mb else 0
    if backup is None or archiver is None:
        return WorkerReport(
            group, 0, 0, state.trouble if problem else "standby", problem,
            is_loading=backup is None, plugins=plugins, full_mb=full_mb, filling_mb=filling_mb,
        )  # fmt: skip
    status = archiver.status()
    found = WorkerReport(
        group,
        backup.applied,
        status.archived_op,
        state.trouble if problem and not status.error else status.state,
        status.error or problem,
        plugins=plugins,
        damaged=[
            {"oid": format_oid(image.oid), "kind": image.kind}
            for image in backup.store.damaged()[:DAMAGED_OBJECTS]
        ],
        full_mb=full_mb,
        filling_mb=filling_mb,
        groups=state.known_groups,
    )
    if active is None:
        return found
    primary = active.primary
    return replace(
        found,
        commit=primary.queue.commit,
        parked_calls=primary.group.calls.parked,
        held_timers=len(primary.group.timers.held),
        quarantined=active.quarantine.describe(),
        failing=primary.group.dispatcher.failing(),
        slow=primary.group.scheduler.periodic_tasks.slow(),
    )
