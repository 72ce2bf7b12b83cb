"""Operations on parked calls: calls between objects whose `then` handler has failed."""

from __future__ import annotations

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, operation
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.objects import ListParkedCalls, ParkedCall


class GroupCall(ParkedCall):
    """A parked call, and the group that holds it."""

    group: int


class ParkedCalls(AdminRecord):
    """The parked calls of all groups."""

    calls: list[GroupCall]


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
