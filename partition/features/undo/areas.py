"""Tells `cs-cluster undo --area` what the history does not know: the layout of a map, and positions."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import product
from typing import Final

from connserver.cluster.admin_api.worlds import AreaLayout, BodyPositions, DescribeArea, LocateBodies
from connserver.errors import ClientError
from connserver.protocol.ids import parse_oid, partition_of
from connserver.protocol.routes import read_route
from connserver.world.maps import CHUNK_TILES
from connserver.world.places import checked_place
from connserver.world.stored_chunk import chunk_kind
from partition.declared.world_table import WorldKind
from partition.features.dispatcher import Dispatcher
from partition.features.worlds.layout import region_at
from partition.features.worlds.zones import ZoneRegistry

MAX_AREA_ZONES: Final = 100
"""The history of each zone in and around an area is searched as a whole."""


def describe_area(request: DescribeArea, dispatcher: Dispatcher, now: float) -> AreaLayout:
    """Clip an area to its map, and say where its contents are stored. Raises ClientError."""
    world = _find_world(dispatcher.plugins.worlds, request.world)
    declared = world.declared
    map_name = request.map or next(iter(declared.named_maps))
    try:
        place = checked_place(declared, map_name, request.instance)
    except ValueError as error:
        raise ClientError("not_found", str(error)) from None
    tiles = declared.named_maps[map_name]
    whole = 0, 0, tiles.width - 1, tiles.height - 1
    x0, y0, x1, y1 = request.corners or whole
    left, right = max(min(x0, x1), 0), min(max(x0, x1), tiles.width - 1)
    top, bottom = max(min(y0, y1), 0), min(max(y0, y1), tiles.height - 1)
    if left > right or top > bottom:
        reason = f"the area lies outside the map {map_name}, which reaches from (0, 0) to {whole[2:]}"
        raise ClientError("bad_argument", reason)
    # A chunk is stored with the zone of its first tile, and an entity leaves its zone late.
    margin = CHUNK_TILES // tiles.resolution
    size = declared.zone_size

    def zones_along(low: int, high: int, length: int) -> range:
        first_tile = max(low - margin, 0)
        last_tile = min(high + margin, length - 1)
        return range(first_tile // size, last_tile // size + 1)

    columns = zones_along(left, right, tiles.width)
    rows = zones_along(top, bottom, tiles.height)
    squares = [(0, 0)] if request.instance else list(product(columns, rows))
    if len(squares) > MAX_AREA_ZONES:
        reason = f"the area and its edges lie in {len(squares)} zones; restore {MAX_AREA_ZONES} at a time"
        raise ClientError("bad_argument", reason)
    regions = (region_at(declared, place, column * size, row * size) for column, row in squares)
    kinds = [kind for kind in world.kinds if not (kind.is_avatar or kind.flight)]
    return AreaLayout(
        world=world.name,
        map=map_name,
        place=place,
        corners=(left, top, right, bottom),
        is_whole=(left, top, right, bottom) == whole,
        resolution=tiles.resolution,
        partitions=sorted({partition_of(region.address) for region in regions if region is not None}),
        chunk_kind=chunk_kind(world.name),
        entity_kinds=[kind.kind.name for kind in kinds],
        immobile_kinds=[kind.kind.name for kind in kinds if kind.declared.size],
        now=now,
        world_offset=dispatcher.world_offset,
    )


def _find_world(worlds: Mapping[str, WorldKind], name: str) -> WorldKind:
    if name in worlds:
        return worlds[name]
    if not name and len(worlds) == 1:
        return next(iter(worlds.values()))
    problem = f"no attached plugin has a world {name!r}" if name else "name the world with --world"
    raise ClientError("not_found", f"{problem}; the worlds: {', '.join(sorted(worlds)) or 'none'}")


def locate_bodies(request: LocateBodies, zones: ZoneRegistry, time: float) -> BodyPositions:
    """Return the positions, at a world time, of the requested bodies that are in this group."""
    entities = ((oid, zones.read(parse_oid(oid))) for oid in request.oids)
    return BodyPositions({oid: read_route(each.route).position(time) for oid, each in entities if each})
