"""Operations on parked calls: calls between objects whose `then` handler has failed."""

from __future__ import annotations

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, operation
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.objects import ListParkedCalls, ParkedCall, RetryCall
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid, parse_oid


class GroupCall(ParkedCall):
    """A parked call, and the group that holds it."""

    group: int


class ParkedCalls(AdminRecord):
    """The parked calls of all groups."""

    calls: list[GroupCall]


class RetriedCall(AdminRecord):
    """A call that is no longer parked."""

    call: str
    done: bool = True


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
    """Run the `then` handler of a parked call again. Raises ClusterError if it fails again."""
    number = parse_oid(call)
    oid, group = format_oid(number), admin.groups.of(number)
    admin.call(RetryCall(group=group, oid=oid))
    for parked in admin.rows(ListParkedCalls(group=group)):
        if parked.call == oid:
            raise ClusterError(
                f"the call failed again with incident {parked.incident}; "
                f"`cs-cluster logs --incident {parked.incident}` shows the error"
            )
    return RetriedCall(oid)
