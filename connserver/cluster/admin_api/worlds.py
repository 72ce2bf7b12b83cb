"""Commands on worlds. Each group answers for its own zones."""

from __future__ import annotations

from typing import Final

from connserver.cluster.admin_api.base import AdminRecord, Command, Request, RunsOn, ShortText

UNKNOWN_TILE: Final = "?"


class MapRow(AdminRecord):
    """A map of a world. Sizes are in tiles."""

    world: str
    map: str
    width: int
    height: int
    zone_size: int


class ZoneRow(AdminRecord):
    """A zone: one square of a map, or a whole instance. A sleeping zone that is not in memory has no
    counts.
    """

    world: str
    map: str
    instance: str
    column: int
    row: int
    is_awake: bool = False
    players: int = 0
    entities: int = 0
    ghosts: int = 0
    load: float = 0.0
    """The fraction of one core that its ticks and inputs took in the last second."""
    positions: list[tuple[float, float]] = []  # noqa: RUF012
    """Where some of its players are."""


class ZoneList(AdminRecord):
    """All maps, and some of a group's zones."""

    maps: list[MapRow]
    zones: list[ZoneRow]


class ListZones(Request[ZoneList]):
    """List the group's busiest zones that are in memory, or else all its zones of one map."""

    command = Command("worker.zones", RunsOn.PRIMARY, mutates=False)
    group: int
    world: ShortText = ""
    map: ShortText = ""


class MapOutline(AdminRecord):
    """A small picture of a map's walls: one string per row, with `#` for a solid tile and `.` for a free
    one. A tile of an editable world is UNKNOWN_TILE unless its chunk is in memory.
    """

    rows: list[str]


class GetMapOutline(Request[MapOutline]):
    """Sample a map's walls."""

    command = Command("worker.map", RunsOn.PRIMARY, mutates=False)
    group: int
    world: ShortText
    map: ShortText
