"""The admin commands that list and cancel durable jobs. Each handles a bounded part of a backlog."""

from __future__ import annotations

from typing import Final

from connserver.cluster.admin_api.objects import CancelJobs, JobPage, JobsCancelled, ListJobs
from connserver.protocol.ids import format_oid, parse_oid
from partition.group import Group
from partition.objects.schema.masking import JOB

CANCEL_SLICE_S: Final = 0.01
"""How long one command runs `then` handlers before players get their turn."""


def list_jobs(request: ListJobs, group: Group, now: float) -> JobPage:
    """Return the matches among the next batch of stored jobs."""
    above = parse_oid(request.after) if request.after else -1
    batch = next(group.store.batches(JOB, above), [])
    rows = []
    last = None
    for image in batch:
        last = image.oid
        row = group.jobs.describe(image.oid)
        if row is None:
            continue
        if request.job in ("", row.job) and request.user in ("", row.user):
            rows.append(row)
            if len(rows) == request.limit:
                break
    return JobPage(rows, next="" if last is None else format_oid(last))


def cancel_jobs(request: CancelJobs, group: Group, now: float) -> JobsCancelled:
    """Cancel jobs until the time slice ends."""
    stopwatch = group.scheduler.ticks.clock
    until = stopwatch() + CANCEL_SLICE_S
    examined = 0
    cancelled = 0
    for oid in [parse_oid(text) for text in request.oids]:
        with group.event(now):
            cancelled += group.jobs.cancel(oid)
        examined += 1
        if stopwatch() >= until:
            break
    return JobsCancelled(examined, cancelled)
