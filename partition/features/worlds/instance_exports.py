"""Describes an instance for an operator's export of its owner's data."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from connserver.protocol.ids import partition_of
from connserver.protocol.routes import read_route
from connserver.world import Avatar
from connserver.world.maps.chunks import read_changes
from connserver.world.stored_chunk import StoredChunk, chunk_kind
from partition.context.entities import exported_fields
from partition.declared.world_table import WorldKind
from partition.features.core import Core
from partition.features.worlds.layout import place_of, zone_address
from partition.features.worlds.terrain.terrain import tile_of

if TYPE_CHECKING:
    from partition.features.worlds.zones import ZoneRegistry

MAX_ENTITIES: Final = 2_048
MAX_TILES: Final = 16_384
"""A larger export would exceed the handler's time limit, and the operator would get none."""


def export_contents(core: Core, zones: ZoneRegistry, world: WorldKind, zone: str) -> dict[str, Any]:
    """Return an instance's entities, except avatars, and its changed tiles. It loads no zone."""
    kinds = core.dispatcher.plugins.kinds
    now = core.turn.world_time
    bodies = zones.bodies(world, partition_of(zone_address(zone)))
    own = (each for each in bodies if each.zone == zone and not isinstance(each, Avatar))
    entities = [
        {
            "kind": each.DECLARATION.name,
            "position": read_route(each.route).position(now),
            "fields": exported_fields(each, kinds.of_class(type(each)), for_player=False),
        }
        for each in islice(own, MAX_ENTITIES + 1)
    ]
    tiles = list(islice(_changed_tiles(core, world, zone), MAX_TILES + 1))
    return {
        "entities": entities[:MAX_ENTITIES],
        "tiles": tiles[:MAX_TILES],
        "is_complete": len(entities) <= MAX_ENTITIES and len(tiles) <= MAX_TILES,
    }


def _changed_tiles(core: Core, world: WorldKind, zone: str) -> Iterator[list[str | int]]:
    store = core.dispatcher.store
    place = place_of(zone)
    for oid in store.ids_in(chunk_kind(world.name), partition_of(zone_address(zone))):
        chunk = None if store.is_damaged(oid) else store.live(oid)
        if isinstance(chunk, StoredChunk) and chunk.place == place:
            for layer, ids in world.declared.tile_ids_of(place).read(read_changes(chunk.changes)).items():
                for index, tile in enumerate(ids):
                    if tile is not None:
                        yield [layer, *tile_of((chunk.x, chunk.y), index), tile]
