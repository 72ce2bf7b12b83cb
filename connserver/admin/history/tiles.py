"""Reads the history of a chunk as changes of single tiles."""

from __future__ import annotations

import zlib
from contextlib import suppress
from itertools import islice
from typing import Final

from msgspec import DecodeError

from connserver.admin.history.change import Fields
from connserver.cluster.admin_api.base import GameFields
from connserver.util.quantities import counted
from connserver.world.maps.chunks import CHUNK_AREA, read_blockers, read_ground
from connserver.world.stored_tiles import Tile, changed_tiles, describe_tile

MAX_DESCRIBED_TILES: Final = 3
ORIGINAL: Final = "original"
"""Stands for a tile of the map's file, which the history does not have."""
REPORTED: Final = "world.blockers"
"""The cause of a change in which a zone reports whether its entities block."""


def packed_blockers(chunk: Fields | None) -> bytes:
    """Return the stored list of a chunk's blocking entities."""
    return bytes((chunk or {}).get("blockers", b""))


def blocked_only_in(chunk: Fields | None, other: Fields | None) -> list[tuple[int, int]]:
    """Return each blocking entity that one state of a chunk has and another lacks, with each `spot_of`."""
    if packed_blockers(chunk) == packed_blockers(other):
        return []
    ours, theirs = read_blockers(packed_blockers(chunk)), read_blockers(packed_blockers(other))
    return [(oid, spot) for oid in sorted(ours.keys() - theirs.keys()) for spot in ours[oid][1]]


def spot_of(tile: Tile, has_floors: bool) -> int:
    """Return the index under which a chunk lists the entities on a tile. It includes the layer's floor."""
    layer, index = tile
    _, _, floor_number = layer.partition(" ")  # as in "walls 2"
    if not has_floors or not floor_number.isdecimal():
        return index
    return index + (int(floor_number) - 1) * CHUNK_AREA


def describe_tiles(
    before: Fields | None, after: Fields | None
) -> tuple[GameFields | None, GameFields | None, str]:
    """Return the tiles that differ between two states of a chunk, as in each state and as one line."""
    chunk = after or before or {}
    ground: dict[str, list[int]] = {}
    with suppress(zlib.error, DecodeError):  # only generated maps store their ground
        ground = read_ground(chunk["ground"]).layers
    old: GameFields = {}
    new: GameFields = {}
    for (layer, index), ids in changed_tiles(before, after).items():
        name = describe_tile(chunk, (layer, index))
        original = ground[layer][index] if layer in ground else ORIGINAL
        old[name], new[name] = (original if tile is None else tile for tile in ids)
    line = ", ".join(f"{name} {old[name]} → {new[name]}" for name in islice(old, MAX_DESCRIBED_TILES))
    if len(old) > MAX_DESCRIBED_TILES:
        line += f" and {counted(len(old) - MAX_DESCRIBED_TILES, 'more tile')}"
    if not line:
        line = "blocking entities" if packed_blockers(before) != packed_blockers(after) else "no tiles"
    return old, new, line
