"""Operations on worlds."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, Text, operation
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.worlds import (
    UNKNOWN_TILE,
    GetMapOutline,
    ListZones,
    MapOutline,
    MapRow,
    ZoneRow,
)
from connserver.errors import ClusterError


class Zone(ZoneRow, kw_only=True):
    """A zone, and the group that owns it."""

    group: int


class Zones(AdminRecord):
    """The maps of all worlds, and zones. `unavailable` lists the groups that did not answer."""

    maps: list[MapRow]
    zones: list[Zone]
    unavailable: list[int]


@operation("zone.list", VIEWER, Effect.READS)
def list_zones(admin: Admin, world: Text = "", map: Text = "") -> Zones:
    """Return the zones that are in memory, busiest first, or else all zones of one map."""
    maps: list[MapRow] = []
    zones: list[Zone] = []
    failures: dict[int, ClusterError] = {}
    for group in admin.groups:
        try:
            answer = admin.call(ListZones(group=group, world=world, map=map))
        except ClusterError as error:
            failures[group] = error
        else:
            maps = maps or answer.maps
            zones += [Zone(**asdict(row), group=group) for row in answer.zones]
    if len(failures) == len(admin.groups):
        raise failures[0]
    return Zones(maps, sorted(zones, key=lambda zone: (-zone.players, -zone.load)), list(failures))


@operation("map.outline", VIEWER, Effect.READS)
def get_map_outline(admin: Admin, world: Name, map: Name) -> MapOutline:
    """Return a small picture of a map's walls. Raises NotFound."""
    rows = admin.call(GetMapOutline(group=0, world=world, map=map)).rows
    for group in admin.groups:
        if group and any(UNKNOWN_TILE in row for row in rows):
            with suppress(ClusterError):  # its part stays unknown
                others = admin.call(GetMapOutline(group=group, world=world, map=map)).rows
                rows = [_fill_unknown(*pair) for pair in zip(rows, others, strict=False)]
    return MapOutline(rows)


def _fill_unknown(row: str, other: str) -> str:
    return "".join(theirs if ours == UNKNOWN_TILE else ours for ours, theirs in zip(row, other, strict=False))
