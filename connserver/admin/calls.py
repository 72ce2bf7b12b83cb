"""Operations on parked work (failed timers, calls, hooks, `then` handlers and jobs), and on waiting jobs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import asdict

from connserver.admin.client import FAILOVER_TIMEOUT_S, Admin
from connserver.admin.operations import Effect, Limit, Name, Progress, Text, operation, stamped
from connserver.admin.paging import read_page
from connserver.admin.players.users import login_name_of
from connserver.admin.polling import retry
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.activity_page import CRASH_INCIDENT
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.objects import (
    AbandonJob,
    CancelJobs,
    JobRow,
    ListJobs,
    ListParkedCalls,
    ParkedCall,
    RetryCall,
)
from connserver.errors import ClusterError, NotFound, OutcomeUnknown, Retryable
from connserver.protocol.ids import format_oid, parse_oid
from connserver.protocol.records import field

QUEUED_KINDS: Final = ("deletion", "payment", "refund")
"""Parked work that can continue in another group, and fail there, after its retry has been answered."""
CANCEL_BATCH_JOBS: Final = 200
CANCEL_PASSES: Final = 3
"""A job that was running during one pass may await a retry in the next."""


class GroupCall(ParkedCall, kw_only=True):
    """A parked call, and the group that holds it."""

    group: int


class ParkedCalls(AdminRecord, omit_defaults=True):
    """The parked calls of all groups, and those that can no longer run."""

    calls: list[GroupCall]
    discarded: list[GroupCall] = field(default_factory=list)


class RetriedCall(AdminRecord):
    """A call that is no longer parked. `done` is false for work that is only queued, such as a job."""

    call: str
    done: bool = True


class RetriedCalls(AdminRecord):
    """How many calls and jobs were retried, and how many are parked afterwards."""

    retried: int
    parked: int


class AbandonedJob(AdminRecord):
    """Parked work that was given up."""

    call: str


class WaitingJobs(AdminRecord):
    """A page of the jobs that are waiting or running."""

    jobs: list[JobRow]
    next: str


class AbandonedJobs(AdminRecord):
    """How many jobs were cancelled, and how many had already started."""

    abandoned: int
    skipped: int


@operation("call.list", VIEWER, Effect.READS)
@stamped
def list_parked_calls(admin: Admin) -> ParkedCalls:
    """List all parked and discarded calls. Fails if a group does not answer, so no list is incomplete."""
    listed = ParkedCalls([])
    for group in admin.groups:
        for row in admin.rows(ListParkedCalls(group=group)):
            listed.calls.append(GroupCall(**asdict(row), group=group))
        for row in admin.rows(ListParkedCalls(group=group, discarded=True)):
            listed.discarded.append(GroupCall(**asdict(row), group=group))
    return listed


def find_parked(admin: Admin, oid: int) -> ParkedCall | None:
    """Return the row of parked work."""
    rows = admin.rows(ListParkedCalls(group=admin.groups.of(oid)))
    return next((row for row in rows if row.call == format_oid(oid)), None)


@operation("call.retry", OPERATOR, Effect.CHANGES)
@stamped
def retry_call(admin: Admin, call: Name, allow_harm: bool = False) -> RetriedCall:
    """Run parked work again, or queue a job. ClusterError if it is still parked."""
    number = parse_oid(call)
    oid = format_oid(number)
    before = find_parked(admin, number)
    _retry(admin, oid, allow_harm=allow_harm)
    admin.release_stamp()
    if (parked := admin.with_stamp(lambda: find_parked(admin, number))) is None:
        is_queued = before is not None and (before.borrows or before.kind in QUEUED_KINDS or bool(before.job))
        return RetriedCall(oid, done=not is_queued)
    if not parked.incident:
        raise ClusterError(f"the call is still parked: {parked.reason}")
    if parked.incident.startswith(CRASH_INCIDENT):
        raise ClusterError(
            "the call's handler is quarantined; reload a fix, or run "
            f"`cs-cluster plugin unquarantine {parked.incident}`"
        )
    raise ClusterError(
        f"the call failed again with incident {parked.incident}; "
        f"`cs-cluster logs --incident {parked.incident}` shows the error"
    )


@operation("call.retry_all", OPERATOR, Effect.CHANGES, in_console=False)
def retry_all_calls(admin: Admin, allow_harm: bool = False, *, progress: Progress) -> RetriedCalls:
    """Retry every parked call and job once, except those that need a decision."""
    calls = [parked for parked in list_parked_calls(admin).calls if not parked.needs_decision]
    calls.sort(key=lambda parked: parked.arrived_at)  # a refund must follow its payment
    for number, parked in enumerate(calls, 1):
        progress.show(f"retrying {number} of {len(calls)}")
        with suppress(NotFound):  # an earlier one has cancelled it, or a deployment has run it
            _retry(admin, parked.call, allow_harm=allow_harm)
    return RetriedCalls(len(calls), len(list_parked_calls(admin).calls))


@stamped
def _retry(admin: Admin, oid: str, *, allow_harm: bool) -> None:
    admin.call(RetryCall(group=admin.groups.of(parse_oid(oid)), oid=oid, allow_harm=allow_harm))


@operation("call.abandon", OPERATOR, Effect.DISRUPTS)
@stamped
def abandon_job(admin: Admin, call: Name) -> AbandonedJob:
    """Give up parked work or a waiting job. Whatever awaits it receives an error."""
    number = parse_oid(call)
    oid = format_oid(number)
    group = admin.groups.of(number)
    if admin.call(CancelJobs(group=group, oids=[oid])).cancelled:
        return AbandonedJob(oid)
    try:
        admin.call(AbandonJob(group=group, oid=oid))
    except NotFound as error:
        raise NotFound(f"{error}. A job cannot be abandoned while it is running") from None
    return AbandonedJob(oid)


@operation("call.abandon_discarded", OPERATOR, Effect.DISRUPTS, in_console=False)
@stamped
def abandon_discarded(admin: Admin, *, progress: Progress) -> AbandonedJobs:
    """Empty the list of discarded work."""
    calls = list_parked_calls(admin).discarded
    for number, row in enumerate(calls, 1):
        progress.show(f"removing {number} of {len(calls)}")
        with suppress(NotFound):  # newer work has displaced it
            admin.call(AbandonJob(group=row.group, oid=row.call))
    return AbandonedJobs(len(calls), 0)


@operation("call.list_waiting", VIEWER, Effect.READS)
def list_waiting_jobs(admin: Admin, after: Text = "", limit: Limit = 100) -> WaitingJobs:
    """Return a page of the durable jobs that are waiting or running."""
    page = read_page(
        admin, lambda group, cursor, count: ListJobs(group=group, after=cursor, limit=count), after, limit
    )
    return WaitingJobs([row for _, row in page.rows], page.next)


def iterate_jobs(admin: Admin, job: str = "", user: str = "") -> Iterator[JobRow]:
    """Yield the jobs that are waiting or running, optionally those of one function or user."""
    name = user and login_name_of(admin, user)
    for group in admin.groups:
        yield from admin.rows(ListJobs(group=group, job=job, user=name))


@operation("call.abandon_waiting", OPERATOR, Effect.DISRUPTS)
@stamped
def abandon_waiting_jobs(
    admin: Admin, job: Text = "", user: Text = "", *, progress: Progress
) -> AbandonedJobs:
    """Cancel the waiting jobs of a function, of a user, or of both."""
    if not job and not user:
        raise ClusterError("name a function or a user whose jobs to abandon")
    # List them first. Otherwise a `then` that starts its job again would keep this going forever.
    listed = oids = [row.call for row in iterate_jobs(admin, job, user)]
    total = len(listed)
    abandoned = 0
    for _ in range(CANCEL_PASSES):
        for count in _cancel(admin, oids):
            abandoned += count
            progress.show(f"abandoned {abandoned} of {total}")
        if abandoned == total:
            break
        waiting = {row.call for row in iterate_jobs(admin, job, user) if row.state != "running"}
        if not (oids := [oid for oid in listed if oid in waiting]):
            break
    if total:
        progress.say(f"jobs abandoned: {abandoned}; running or already ended: {total - abandoned}")
    else:
        progress.say("no waiting job matches; check the names with `cs-cluster parked list --waiting`")
    return AbandonedJobs(abandoned, total - abandoned)


def _cancel(admin: Admin, jobs: list[str]) -> Iterator[int]:
    """Cancel jobs in batches, and yield the number of each batch's jobs that were waiting."""
    groups = admin.groups
    by_group: dict[int, list[str]] = {}
    for oid in reversed(jobs):  # the oldest are about to start
        by_group.setdefault(groups.of(parse_oid(oid)), []).append(oid)
    for group, oids in by_group.items():
        position = 0
        while batch := oids[position : position + CANCEL_BATCH_JOBS]:
            cancel = partial(admin.call, CancelJobs(group=group, oids=batch))
            counts = retry(admin.clock, cancel, (Retryable, OutcomeUnknown), FAILOVER_TIMEOUT_S)
            position += counts.examined
            yield counts.cancelled
