"""The handlers behind `cs-cluster user limit`."""

from __future__ import annotations

from typing import Final

from connserver.cluster.admin_api.base import Empty, Handler
from connserver.cluster.admin_api.players import GetOccupancy, LimitPlayers, Occupancy
from partition.group import Group


def _limit_players(request: LimitPlayers, group: Group, now: float) -> Empty:
    if group.group != 0:
        raise ValueError("group 0 keeps the limit on players; send the request there")
    with group.event(now):
        group.session_services.player_limit.change(request.limit)
        group.session_services.player_limit.announce()
    return Empty()


def _get_occupancy(request: GetOccupancy, group: Group, now: float) -> Occupancy:
    own = group.session_services.player_limit
    return Occupancy(
        limit=own.limit,
        players=group.sessions.players,
        waiting=len(own.line.waiters),
        is_held=group.core.hold.closure is not None,
    )


HANDLERS: Final[tuple[Handler[[Group, float]], ...]] = (
    LimitPlayers.handled_by(_limit_players),
    GetOccupancy.handled_by(_get_occupancy),
)
