"""Builds the report that a worker sends to its gossip process once a second, for `cs-cluster status`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any

from connserver.cluster.admin_api.players import ERASURE_PHASES, Erasure
from connserver.cluster.messages import OperationRecord, WorkerReport
from connserver.cluster.messages.routes import StatusRow
from connserver.protocol.ids import format_oid
from connserver.storage.checkpoints import IMAGE_HEADER_BYTES
from connserver.util.quantities import counted
from partition.features.transactions.waits import describe_waits
from partition.group import Group
from partition.objects.groups import reserved_groups
from partition.objects.memory import MemoryLimit
from partition.objects.store import Store
from partition.process.promotion import ActivePrimary
from partition.process.worker_state import WorkerState

MAX_DAMAGED_OBJECTS = 16
"""Each damaged object in the report becomes an alert."""
MAX_PROBLEM_CHARS = 400
JOBS_LATE_S = 60
TIMERS_LATE_S = 10


def report(
    group: int,
    plugins: list[dict[str, Any]],
    state: WorkerState,
    active: ActivePrimary | None,
    memory: MemoryLimit | None = None,
) -> WorkerReport:
    """Build the current report. `active` is None on a backup."""
    # Until the state is loaded and its archiver runs, only the plugins, memory and problems are reported.
    backup = state.backup if state.archiver is not None else None
    archive = state.archiver.status() if state.archiver is not None and backup is not None else None
    if backup is None:
        active = None
    primary = active.primary if active else None

    if state.problem and not (archive and archive.error):
        storage, storage_error = state.archive_state, state.problem
    else:
        storage, storage_error = (archive.state, archive.error) if archive else ("standby", "")
    checkpoint = state.checkpointer.saved
    applied = backup.applied if backup else 0
    failing = primary.group.dispatcher.failing() if primary else []
    slow = active.workload.slow() if active else []
    held_timers = primary.group.timer_runs.held if primary else 0  # they have an alert of their own
    limit_mb = memory.limit >> 20 if memory else 0
    full_mb = limit_mb if memory and memory.is_full(backup.store.size if backup else 0) else 0

    return WorkerReport(
        group=group,
        commit=primary.queue.commit if primary else applied,
        archived=archive.archived_op if archive else 0,
        storage=storage,
        storage_error=storage_error,
        clock=primary.group.clock.reading if primary and primary.group.clock else None,
        is_loading=state.backup is None,
        plugins=plugins,
        quarantined=active.quarantine.describe() if active else [],
        parked_calls=primary.group.executor.unresolved - held_timers if primary else 0,
        held_timers=held_timers,
        failing=[{**row} for row in failing],
        damaged=_unusable_objects(backup.store, is_primary=primary is not None) if backup else [],
        waits=describe_waits(primary.group.core) if primary else [],
        backlogs=backlogs(primary.group) if primary else [],
        rejected=primary.group.rejections.broken_methods() if primary else [],
        is_refilling=bool(primary and archive and backup and archive.archived_op < backup.archived),
        snapshot_op=primary.snapshot_op if primary else 0,
        has_checkpoint=checkpoint is not None,
        checkpoint_era=checkpoint.era if checkpoint else 0,
        checkpoint_op=checkpoint.op if checkpoint else 0,
        checkpoint_error=state.checkpointer.error,
        state_bytes=backup.store.size + IMAGE_HEADER_BYTES * len(backup.store) if backup else 0,
        missing=active.delivery.missing if active else [],
        full_mb=full_mb,
        slow=[{**row} for row in slow],
        filling_mb=limit_mb if memory and memory.is_near and not full_mb else 0,
        groups=state.known_groups if backup else [],
        reserved=reserved_groups(backup.store) if backup else [],
        operations=_operations(primary.group) if primary else [],
        busy_percent=active.workload.utilization.percent if active else None,
        is_busy=active is not None and active.workload.utilization.is_busy,
        hot_spot=active.workload.hot_spot if active else "",
    )


def _operations(group: Group) -> list[OperationRecord]:
    operations = erasure_steps(group.group, group.session_services.erasures.describe(""))
    if remaining := group.scheduler.rewrites.remaining():
        text = f"rewriting {counted(remaining, 'object')}"
        operations.append(OperationRecord("rollback", f"group {group.group}", 1, 1, text))
    if group.group == 0 and (replay := group.replayer.progress) is not None:
        text = f"applying {counted(replay.total, 'later fact')} again, before players can log in"
        operations.append(OperationRecord("replay", "the ledger", 1, 1, text))
    return operations


def backlogs(group: Group) -> list[str]:
    """Name the kinds of work that are late enough for an alert."""
    is_late = {
        "jobs": group.jobs.delay_s > JOBS_LATE_S,
        "timers": group.timer_runs.delay_s > TIMERS_LATE_S,
        "logins": group.session_services.player_limit.is_full,
    }
    return [kind for kind in is_late if is_late[kind]]


def erasure_steps(group: int, erasures: Sequence[Erasure]) -> list[OperationRecord]:
    """Describe a group's erasures by the earliest phase among them. `status` names no users."""
    for step, (phase, text) in enumerate(ERASURE_PHASES.items(), 1):
        if any(erasure.phase == phase for erasure in erasures):
            subject = f"{len(erasures)} {'user' if len(erasures) == 1 else 'users'} in group {group}"
            problem = next((each.problem for each in erasures if each.problem), "")[:MAX_PROBLEM_CHARS]
            return [
                OperationRecord(
                    kind="erase",
                    subject=subject,
                    step=step,
                    steps=len(ERASURE_PHASES),
                    text=text,
                    problem=problem,
                )
            ]
    return []


def _unusable_objects(store: Store, *, is_primary: bool) -> list[StatusRow]:
    rows: list[StatusRow] = []
    for image in store.damaged()[:MAX_DAMAGED_OBJECTS]:
        rows.append({"oid": format_oid(image.oid), "kind": image.kind})
    if is_primary:  # a backup gets the objects of a new version before it has loaded that version
        for image in islice(store.unreadable(), MAX_DAMAGED_OBJECTS):
            rows.append({"oid": format_oid(image.oid), "kind": image.kind, "schema": image.schema})
    return rows
