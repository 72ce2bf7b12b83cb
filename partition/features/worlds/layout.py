"""Divides a world's maps into zones, and places the zones in partitions.

A zone is addressed like a room, by the hash of its name. The zones of a map are ordered by repeated
bisection, and the k-th of Z zones gets a name whose hash falls into the k-th of Z equal ranges of partitions.
`group split` halves a range of partitions, and therefore divides the map into compact halves.

A zone of a map is named `WORLD:MAP:COLUMN,ROW.SUFFIX`, where the suffix is the first number that gives such a
hash. An instance is one zone, named `WORLD:MAP/INSTANCE`. A *place* is `MAP` or `MAP/INSTANCE`.

Zone names are stored with entities, so the order and the names must never change.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import count
from math import inf
from operator import itemgetter
from typing import TypeAlias

from msgspec import Struct

from connserver.protocol.ids import PARTITIONS, Groups, named_id, partition_of
from connserver.world.declarations import HANDOVER_MARGIN, WorldDeclaration
from connserver.world.places import split_place

Square: TypeAlias = tuple[int, int]
"""The column and row of a zone."""


class Region(Struct, frozen=True):
    """The part of a place that one zone owns. `address` is the ID to which operations for the zone are
    sent.
    """

    name: str
    place: str
    address: int
    square: Square = (0, 0)
    left: float = -inf
    top: float = -inf
    right: float = inf
    bottom: float = inf

    def holds(self, x: float, y: float) -> bool:
        """Whether an entity at this point stays in the zone."""
        margin = HANDOVER_MARGIN
        return self.left - margin <= x < self.right + margin and self.top - margin <= y < self.bottom + margin

    def is_near(self, bounds: tuple[float, float, float, float], distance: float) -> bool:
        """Whether the zone's entities can be within a distance of a rectangle."""
        left, top, right, bottom = bounds
        gap = max(self.left - right, left - self.right, self.top - bottom, top - self.bottom)
        return gap <= HANDOVER_MARGIN + distance


def zone_address(name: str) -> int:
    """Return the ID to which operations for a zone are sent."""
    return named_id("room", name)


def world_of(zone: str) -> str:
    """Return the name of a zone's world."""
    return zone.partition(":")[0]


def place_of(zone: str) -> str:
    """Return the place of a zone."""
    place = zone.partition(":")[2]
    return place if is_instance(zone) else place.partition(":")[0]


def is_instance(zone: str) -> bool:
    """Whether a zone is an instance of a map."""
    return "/" in zone


def region_at(world: WorldDeclaration, place: str, x: float, y: float) -> Region | None:
    """Return the region that contains a point, or None if the world no longer has the map."""
    map_name, instance = split_place(place)
    if map_name not in world.maps:
        return None
    if instance:
        name = f"{world.name}:{place}"
        return Region(name, place, zone_address(name))
    columns, rows = world.zone_grid(map_name)
    size = world.zone_size
    column, row = min(max(int(x // size), 0), columns - 1), min(max(int(y // size), 0), rows - 1)
    return _region(world.name, map_name, size, columns, rows, column, row)


def region_named(world: WorldDeclaration, name: str) -> Region | None:
    """Return the region of a zone, or None if the world has no zone with this name."""
    place = name.partition(":")[2]
    x, y = 0.0, 0.0
    if not is_instance(name):
        place, _, position = place.partition(":")
        column, _, row = position.partition(".")[0].partition(",")
        if not (column.isdecimal() and row.isdecimal()):
            return None
        x, y = int(column) * world.zone_size, int(row) * world.zone_size
    region = region_at(world, place, x, y)
    return region if region is not None and region.name == name else None


def neighbors_of(world: WorldDeclaration, region: Region) -> list[Region]:
    """Return the up to eight adjacent regions."""
    if is_instance(region.name):
        return []
    column, row = region.square
    size = world.zone_size
    steps = (-1, 0, 1)
    around = (
        region_at(world, region.place, (column + dx) * size, (row + dy) * size)
        for dy in steps
        for dx in steps
    )
    return [other for other in dict.fromkeys(around) if other is not None and other != region]


def zones_of_group(world: WorldDeclaration, map_name: str, groups: Groups, group: int) -> list[Square]:
    """Return the zones of a map that a group owns. Only those at the ends of its range need their names."""
    columns, rows = world.zone_grid(map_name)
    first, last = groups.partitions(group)
    owned = []
    for square in _ranks(columns, rows):
        partitions = _partitions(columns, rows, square)
        if first <= partitions[0] and partitions[-1] <= last:
            owned.append(square)
        elif first <= partitions[-1] and partitions[0] <= last:
            region = _region(world.name, map_name, world.zone_size, columns, rows, *square)
            if groups.of(region.address) == group:
                owned.append(square)
    return owned


@lru_cache(maxsize=16_384)
def _region(world: str, map_name: str, size: int, columns: int, rows: int, column: int, row: int) -> Region:
    partitions = _partitions(columns, rows, (column, row))
    names = (f"{world}:{map_name}:{column},{row}.{suffix}" for suffix in count())
    name = next(name for name in names if partition_of(zone_address(name)) in partitions)
    # The outer zones have no outer border, so every point belongs to a zone.
    return Region(
        name,
        map_name,
        zone_address(name),
        (column, row),
        left=column * size if column else -inf,
        top=row * size if row else -inf,
        right=(column + 1) * size if column < columns - 1 else inf,
        bottom=(row + 1) * size if row < rows - 1 else inf,
    )


def _partitions(columns: int, rows: int, square: Square) -> range:
    zones = columns * rows
    rank = _ranks(columns, rows)[square]
    first = (rank * PARTITIONS + zones - 1) // zones  # both are rounded up
    end = ((rank + 1) * PARTITIONS + zones - 1) // zones
    return range(first, end)


@lru_cache(maxsize=64)
def _ranks(columns: int, rows: int) -> dict[Square, int]:
    squares = [(column, row) for column in range(columns) for row in range(rows)]
    return {square: rank for rank, square in enumerate(_bisected(squares))}


def _bisected(squares: list[Square]) -> list[Square]:
    """Order squares by halving them along their longer side, again and again."""
    if len(squares) == 1:
        return squares
    width, height = (max(axis) - min(axis) for axis in zip(*squares, strict=True))
    order = itemgetter(0, 1) if width >= height else itemgetter(1, 0)
    ordered = sorted(squares, key=order)
    half = len(squares) // 2
    return _bisected(ordered[:half]) + _bisected(ordered[half:])
