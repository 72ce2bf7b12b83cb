"""Refuses a command whose sender does not know that this group has split.

Commands follow the routing table, which lists a new group only some time after its split. Meanwhile, the
former group would report the moved objects as missing, or create copies that their owner never sees.
"""

from __future__ import annotations

from connserver.cluster.admin_api import ledger, objects, players
from connserver.cluster.admin_api.base import Request
from connserver.cluster.admin_api.server import Arguments, parse_stamp
from connserver.cluster.admin_api.worlds import LocateBodies
from connserver.errors import TRY_AGAIN, Retryable, StalePlan
from connserver.protocol.ids import format_oid, named_id, parse_oid
from connserver.protocol.watch_rooms import room_id
from partition.group import Group


def require_stamp(arguments: Arguments, group: Group) -> None:
    """Raise StalePlan if the group has split since a request's stamp. Gossip has checked the rest of it."""
    stamp = parse_stamp(arguments)
    if stamp is not None and group.splitter.refuses(len(stamp.firsts)):
        raise StalePlan.because(f"group {group.group} was split")


def require_ownership(request: Request[object], group: Group) -> None:
    """Raise Retryable unless the group owns the addressed objects. This covers requests without a stamp."""
    for oid in _addressed_objects(request):
        if not group.router.is_local(oid):
            raise Retryable(
                f"object {format_oid(oid)} is not in group {group.group}, which may have just been split; "
                f"nothing was changed: {TRY_AGAIN}"
            )


def _addressed_objects(request: Request[object]) -> list[int]:
    match request:
        case (
            objects.GetObject() | objects.GetTransients() | objects.DeleteObject() | objects.CallMethod()
            | objects.CallMethodIfExists() | objects.RetryCall() | objects.AbandonJob() | players.KickUser()
            | ledger.AssignPayment() | players.ListUserGateways()
        ):  # fmt: skip
            return [parse_oid(request.oid)]
        case objects.PutObject() if request.oid or request.near:
            return [parse_oid(request.oid or request.near)]
        case objects.CancelJobs() | LocateBodies():
            return [parse_oid(oid) for oid in request.oids]
        case players.ChangeRoles() | players.EraseUser():
            return [named_id("user", request.user)]
        case players.ListUsers() | players.ListErasures() if request.user:
            return [named_id("user", request.user)]
        case players.ListPlayerObjects():
            return [named_id("user", user) for user in request.users]
        case players.ListRooms() | players.ListMembers() | players.CloseRoom() if request.room:
            return [room_id(request.room)]
        case _:
            return []
