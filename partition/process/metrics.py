"""The metrics that a worker exports at /metrics while it is the primary."""

from __future__ import annotations

from connserver.runtime.metrics import Sample
from partition.archive.archiver import Archiver
from partition.process.promotion import ActivePrimary


def primary_samples(group: int, active: ActivePrimary, archiver: Archiver) -> list[Sample]:
    """Return the samples for the group, its log, its archive and the durations of its callbacks."""
    primary = active.primary
    label = (str(group),)
    executed = primary.group
    queue = primary.queue
    loans = executed.loans
    memory = executed.dispatcher.memory
    return [
        ("connserver_group_busy_ratio", label, active.workload.utilization.share),
        ("connserver_objects", label, len(executed.store)),
        ("connserver_sessions", label, len(executed.sessions)),
        ("connserver_rooms", label, len(executed.rooms)),
        ("connserver_committed_entries_total", label, queue.committed_entries),
        ("connserver_commit_seconds", label, queue.commit_times.value()),
        ("connserver_dropped_inputs_total", label, executed.input_runs.dropped),
        ("connserver_lent_objects", label, len(loans.bodies)),
        ("connserver_stalled_loans", label, sum(map(loans.is_stalled, loans.locks))),
        ("connserver_loan_waiters", label, sum(lock.waiters for lock in loans.locks.values())),
        ("connserver_postponed_transactions", label, sum(1 for _ in executed.executor.postponed.delays())),
        ("connserver_memory_limit_ratio", label, memory.measure() / memory.limit if memory else 0),
        ("connserver_waiting_jobs", label, executed.jobs.waiting),
        ("connserver_job_delay_seconds", label, executed.jobs.delay_s),
        ("connserver_timer_delay_seconds", label, executed.timer_runs.delay_s),
        ("connserver_uncommitted_bytes", label, queue.bytes),
        ("connserver_unarchived_entries", label, max(0, queue.commit - archiver.archived_op)),
        *(
            ("connserver_callback_seconds", (*label, method), times.value())
            for method, times in executed.dispatcher.times.items()
        ),
    ]
