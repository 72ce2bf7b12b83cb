"""Builds the report that a worker sends to its gossip process once a second, for `cs-cluster status`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any

from connserver.cluster.admin_api.players import ERASURE_PHASES, Erasure
from connserver.cluster.messages import OperationRecord, WorkerReport
from connserver.cluster.messages.routes import StatusRow
from connserver.protocol.ids import format_oid
from connserver.protocol.records import replace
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
HOLD = OperationRecord(
    kind="hold",
    subject="after a restore",
    step=1,
    steps=1,
    text="the game stays closed to all but staff",
    problem="the game's own gate is missing or open; deploy it, or open with `cs-cluster user limit off`",
)


def report(
    group: int,
    plugins: list[dict[str, Any]],
    state: WorkerState,
    active: ActivePrimary | None,
    memory: MemoryLimit | None = None,
) -> WorkerReport:
    """Build the current report. `active` is None on a backup."""
    # The report of a worker without a state. Each step below fills in what it knows.
    current = WorkerReport(
        group=group,
        commit=0,
        archived=0,
        storage="standby",
        storage_error="",
        is_loading=state.backup is None,
        plugins=plugins,
        checkpoint_error=state.checkpointer.error,
        quarantined=[],
        parked_calls=0,
        held_timers=0,
        failing=[],
        damaged=[],
        full_mb=0,
        filling_mb=0,
        slow=[],
        groups=[],
        reserved=[],
        operations=[],
    )
    if checkpoint := state.checkpointer.saved:
        current = replace(
            current, has_checkpoint=True, checkpoint_era=checkpoint.era, checkpoint_op=checkpoint.op
        )
    stored_bytes = 0
    if state.backup is not None and state.archiver is not None:
        stored_bytes = state.backup.store.size
        current = _with_state(current, state, is_primary=active is not None)
        if active is not None:
            current = _with_primary(current, active, is_refilling=current.archived < state.backup.archived)
    if state.problem and not current.storage_error:  # the archiver's own error takes precedence
        current = replace(current, storage=state.archive_state, storage_error=state.problem)
    if memory is not None:
        current = _with_memory(current, memory, stored_bytes)
    return current


def _with_state(current: WorkerReport, state: WorkerState, *, is_primary: bool) -> WorkerReport:
    """Add what a worker knows once it has loaded its group."""
    assert state.backup is not None and state.archiver is not None
    store = state.backup.store
    archive = state.archiver.status()
    return replace(
        current,
        commit=state.backup.applied,
        archived=archive.archived_op,
        storage=archive.state,
        storage_error=archive.error,
        damaged=_unusable_objects(store, is_primary=is_primary),
        state_bytes=store.size + IMAGE_HEADER_BYTES * len(store),
        groups=state.known_groups,
        reserved=reserved_groups(store),
    )


def _with_memory(current: WorkerReport, memory: MemoryLimit, stored_bytes: int) -> WorkerReport:
    limit_mb = memory.limit >> 20
    if memory.is_full(stored_bytes):
        return replace(current, full_mb=limit_mb)
    if memory.is_near:
        return replace(current, filling_mb=limit_mb)
    return current


def _with_primary(current: WorkerReport, active: ActivePrimary, *, is_refilling: bool) -> WorkerReport:
    """Add what only the primary knows."""
    group = active.primary.group
    workload = active.workload
    held_timers = group.timer_runs.held
    player_limit = group.session_services.player_limit
    if player_limit.limit:
        waiting = len(player_limit.line.waiters)
        current = replace(
            current, player_limit=player_limit.limit, players=group.sessions.players, waiting_logins=waiting
        )
    return replace(
        current,
        commit=active.primary.queue.commit,
        clock=group.clock.reading if group.clock else None,
        quarantined=active.quarantine.describe(),
        parked_calls=group.executor.unresolved - held_timers,  # those have an alert of their own
        held_timers=held_timers,
        failing=[{**row} for row in group.dispatcher.failing()],
        waits=describe_waits(group.core),
        backlogs=backlogs(group),
        rejected=group.rejections.broken_methods(),
        is_refilling=is_refilling,
        snapshot_op=active.primary.snapshot_op,
        missing=active.delivery.missing,
        slow=[{**row} for row in workload.slow()],
        operations=reported_operations(group),
        busy_percent=workload.utilization.percent,
        is_busy=workload.utilization.is_busy,
        hot_spot=workload.hot_spot,
        players_online=len(group.sessions.online),
        is_closed=group.core.stops.is_closed,
    )


def reported_operations(group: Group) -> list[OperationRecord]:
    operations = erasure_steps(group.group, group.session_services.erasures.describe(""))
    if remaining := group.scheduler.rewrites.remaining():
        text = f"rewriting {counted(remaining, 'object')}"
        if group.scheduler.rewrites.awaited_checks:
            text = f"completing its check, and then {text}"
        operations.append(OperationRecord("rollback", f"group {group.group}", 1, 1, text))
    if group.group == 0 and (replay := group.replayer.progress) is not None:
        text = f"applying {counted(replay.total, 'later fact')} again, before players can log in"
        operations.append(OperationRecord("replay", "the ledger", 1, 1, text))
    if group.core.hold.closure is not None and not group.session_services.gate.is_restoring:
        operations.append(HOLD)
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
