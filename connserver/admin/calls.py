"""Operations on parked work: timers, calls, hooks, `then` handlers and jobs that have failed."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, Progress, operation
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.objects import AbandonJob, ListParkedCalls, ParkedCall, RetryCall
from connserver.errors import ClusterError, NotFound
from connserver.protocol.ids import format_oid, parse_oid


class GroupCall(ParkedCall, kw_only=True):
    """A parked call, and the group that holds it."""

    group: int


class ParkedCalls(AdminRecord):
    """The parked calls of all groups."""

    calls: list[GroupCall]


class RetriedCall(AdminRecord):
    """A call that is no longer parked. `done` is false for a job or transaction, which is only queued."""

    call: str
    done: bool = True


class RetriedCalls(AdminRecord):
    """How many calls and jobs were retried, and how many are parked afterwards."""

    retried: int
    parked: int


class AbandonedJob(AdminRecord):
    """Parked work that was given up."""

    call: str


@operation("call.list", VIEWER, Effect.READS)
def list_parked_calls(admin: Admin) -> ParkedCalls:
    """List all parked calls. Fails if a group does not answer, so the list is never incomplete."""
    return ParkedCalls(
        calls=[
            GroupCall(**asdict(call), group=group)
            for group in admin.groups
            for call in admin.rows(ListParkedCalls(group=group))
        ]
    )


@operation("call.retry", OPERATOR, Effect.CHANGES)
def retry_call(admin: Admin, call: Name) -> RetriedCall:
    """Run parked work again, or queue a job. ClusterError if it is still parked."""
    number = parse_oid(call)
    oid, group = format_oid(number), admin.groups.of(number)

    def find() -> ParkedCall | None:
        return next((row for row in admin.rows(ListParkedCalls(group=group)) if row.call == oid), None)

    before = find()
    admin.call(RetryCall(group=group, oid=oid))
    if (parked := find()) is None:
        return RetriedCall(oid, done=before is None or not (before.job or before.borrows))
    if not parked.incident:
        raise ClusterError(f"the call is still parked: {parked.reason}")
    raise ClusterError(
        f"the call failed again with incident {parked.incident}; "
        f"`cs-cluster logs --incident {parked.incident}` shows the error"
    )


@operation("call.retry_all", OPERATOR, Effect.CHANGES, in_console=False)
def retry_all_calls(admin: Admin, *, progress: Progress) -> RetriedCalls:
    """Retry every parked call and job once."""
    calls = list_parked_calls(admin).calls
    for number, parked in enumerate(calls, 1):
        progress.show(f"retrying {number} of {len(calls)}")
        with suppress(NotFound):  # an earlier one has cancelled it, or a deployment has run it
            admin.call(RetryCall(group=parked.group, oid=parked.call))
    return RetriedCalls(len(calls), len(list_parked_calls(admin).calls))


@operation("call.abandon", OPERATOR, Effect.DISRUPTS)
def abandon_job(admin: Admin, call: Name) -> AbandonedJob:
    """Give up parked work. Whatever awaits it receives its last error."""
    number = parse_oid(call)
    admin.call(AbandonJob(group=admin.groups.of(number), oid=format_oid(number)))
    return AbandonedJob(format_oid(number))
