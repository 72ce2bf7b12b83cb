"""Commands on worlds. Each group answers for its own zones."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from connserver.cluster.admin_api.base import AdminRecord, Command, Oid, Request, RunsOn, ShortText
from connserver.limits import ADMIN_ROWS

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
    positions: list[tuple[float, float]] = []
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


class AreaLayout(AdminRecord):
    """An area, cut to its map. `corners` are its first and last square, in the units of handlers.

    Its objects are stored in `partitions`. `now` is the Unix time, and world time is `world_offset` ahead.
    """

    world: str
    map: str
    place: str
    corners: tuple[int, int, int, int]
    is_whole: bool
    resolution: int
    partitions: list[int]
    chunk_kind: str
    entity_kinds: list[str]
    """Without avatars and projectiles."""
    immobile_kinds: list[str]
    now: float
    world_offset: float

    def contains(self, x: int, y: int) -> bool:
        """Whether a square lies in the area."""
        left, top, right, bottom = self.corners
        return left <= x <= right and top <= y <= bottom


class DescribeArea(Request[AreaLayout]):
    """Describe an area. The defaults are the only world, its first map, and all of that."""

    command = Command("worker.area", RunsOn.PRIMARY, mutates=False)
    group: int
    world: ShortText = ""
    map: ShortText = ""
    instance: ShortText = ""
    corners: tuple[int, int, int, int] | None = None


class BodyPositions(AdminRecord):
    """The positions of the bodies that the group has, by their ids."""

    positions: dict[str, tuple[float, float]]


class LocateBodies(Request[BodyPositions]):
    """Read where entities are now, given the ids under which they are stored."""

    command = Command("worker.positions", RunsOn.PRIMARY, mutates=False)
    group: int
    oids: Annotated[list[Oid], Meta(max_length=ADMIN_ROWS)]
