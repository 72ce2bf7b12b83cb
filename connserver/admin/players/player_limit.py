"""Operations on the limit on online players."""

from __future__ import annotations

from connserver.admin.client import Admin
from connserver.admin.nodes.groups import call_when_free
from connserver.admin.operations import Effect, operation, stamped
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import Empty
from connserver.cluster.admin_api.players import GetOccupancy, LimitPlayers, Occupancy


@operation("user.limit", OPERATOR, Effect.CHANGES, in_console=False)
def limit_players(admin: Admin, limit: int) -> Empty:
    """Set the limit, or remove it with 0."""
    return call_when_free(admin, LimitPlayers(group=0, limit=limit))


@stamped
def occupancy(admin: Admin) -> Occupancy:
    """Return the limit, and the players and waiting logins of the whole game."""
    groups = [admin.call(GetOccupancy(group)) for group in admin.groups]
    return Occupancy(
        limit=groups[0].limit,
        players=sum(group.players for group in groups),
        waiting=sum(group.waiting for group in groups),
        is_held=any(group.is_held for group in groups),
    )
