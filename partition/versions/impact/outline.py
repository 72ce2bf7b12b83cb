"""`Outline`: the retentions, maps and routes of a version of the plugins, as plain values."""

from __future__ import annotations

import time
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.plugin.retention import Retention
from connserver.world.entity import SERVER_FIELDS
from connserver.world.maps.chunks import SOLID, ChunkKey
from connserver.world.maps.contents import Contents
from connserver.world.maps.scene import FLOOR_LAYERS
from connserver.world.places import split_place
from partition.declared.plugin_table import PluginTable
from partition.declared.world_table import EntityKind, SpawnPoint, WorldKind
from partition.features.worlds.layout import place_of
from partition.features.worlds.spawn_points import check_generated, chunk_of_point, generated_points
from partition.objects.stored_form import readable
from partition.versions.compatibility.retentions import retentions_of

GENERATING_S: Final = 0.5
"""How long a check generates chunks, to see whether they still have their spawn points."""


class LayerOutline(Struct, frozen=True):
    """Whether a layer's tiles are solid, and the IDs for which the opposite holds."""

    is_solid: bool
    exceptions: frozenset[int]


class TilesOutline(Struct, frozen=True):
    """How a map reads stored tiles. `renumbered` leads from stored to current IDs."""

    width: int
    height: int
    layers: dict[str, LayerOutline]
    renumbered: dict[int, int]
    id_mask: int


class MapOutline(Struct, frozen=True):
    """A map with its current `name`. `spawn_points` is None if it is generated.

    `origin` is Tiled's position of its (0, 0). `floor_counts` is set for an editable 3D map: one byte for
    each tile, row by row, compressed.
    """

    name: str
    tiles: TilesOutline
    spawn_points: frozenset[str] | None
    origin: tuple[int, int] = (0, 0)
    floor_counts: bytes = b""


class WorldOutline(Struct, frozen=True):
    """A world's maps, and its kinds other than the avatar, by their stored names.

    That of a detached world is stored, so a new field in it or in its maps needs a default.
    """

    maps: dict[str, MapOutline]
    kinds: list[str]


class Outline(Struct, frozen=True):
    """`regenerated` has the spawn points of generated chunks that have lost one, by `chunk_name`."""

    retentions: list[Retention] = []
    worlds: dict[str, WorldOutline] = {}
    regenerated: dict[str, frozenset[str]] = {}
    implicit_scopes: list[str] = []
    """The routes that have a `key`, but no `key_scope`."""

    @property
    def kept_s(self) -> dict[str, float]:
        """That option of each room kind."""
        return {each.subject: each.value for each in self.retentions if each.limits == "rooms"}


def outline_of(table: PluginTable, samples: Iterable[Image] = ()) -> Outline:
    """Describe these plugins. With `samples`, it runs their map generators."""
    routes = [route for route in table.http_routes.values() if route.run.payment]
    return Outline(
        retentions=retentions_of(table),
        worlds={name: outline_world(world) for name, world in table.worlds.items()},
        regenerated=_regenerate(table, samples),
        implicit_scopes=[route.key_scope for route in routes if not route.declares_scope],
    )


def outline_world(world: WorldKind) -> WorldOutline:
    """Describe one world."""
    return WorldOutline(
        {stored: _outline_map(world, stored) for stored in world.declared.maps},
        [kind.kind.name for kind in world.kinds if not kind.is_avatar],
    )


def _outline_map(world: WorldKind, stored: str) -> MapOutline:
    declared = world.declared
    layers = {}
    contents = declared.maps[stored].contents
    special = set(contents.special_ids if declared.editable else ())
    ordinary = next(tile for tile in range(1, len(special) + 2) if tile not in special)
    for number, layer in enumerate(contents.layers):
        usual = contents.tile_flags(number, ordinary) & SOLID
        exceptions = (int(tile) for tile in special if contents.tile_flags(number, tile) & SOLID != usual)
        layers[str(layer.name)] = LayerOutline(bool(usual), frozenset(exceptions))
    renumbered = declared.tile_ids_of(stored).current
    return MapOutline(
        declared.renamed_maps.current(stored),
        TilesOutline(
            width=contents.width,
            height=contents.height,
            layers=layers,
            renumbered=renumbered,
            id_mask=contents.id_mask,
        ),
        None if contents.generate else frozenset(point.name for point in world.spawn_points[stored]),
        origin=contents.origin,
        floor_counts=_count_floors(contents) if contents.scene and declared.editable else b"",
    )


def _count_floors(contents: Contents) -> bytes:
    lowest, *others = ((layer.ids != 0).astype("uint8") for layer in contents.layers[:: len(FLOOR_LAYERS)])
    return zlib.compress(sum(others, lowest).tobytes(), level=1)


def chunk_name(world: str, place: str, x: int, y: int) -> str:
    """Identify a chunk."""
    return f"{world}:{place}:{x},{y}"


def lasting_fields(kind: EntityKind) -> dict[str, Any]:
    """Return the game's stored fields with their defaults, or none if the kind's entities come and go."""
    if kind.declared.respawn_s is not None or kind.declared.lasts_s is not None:
        return {}
    defaults = kind.kind.defaults()
    return {name: defaults.get(name) for name in kind.kind.stored if name not in SERVER_FIELDS}


def has_changed(fields: dict[str, Any], initial: dict[str, Any]) -> bool:
    """Whether one of an entity's stored fields differs from its initial value."""
    return any(fields.get(name, value) != value for name, value in initial.items())


def generate_points(world: WorldKind, place: str, key: ChunkKey) -> dict[str, SpawnPoint] | None:
    """Return the spawn points of a generated chunk by name, or None if there is no such chunk."""
    map_name, instance = split_place(place)
    tiles = world.declared.maps.get(map_name)
    if tiles is not None and tiles.contents.generate is not None:
        with suppress(Exception, SystemExit):  # a chunk that cannot be generated keeps its entities
            spawns = check_generated(world, tiles.contents.generate(instance, key).spawns)
            return {point.name: point for point in generated_points(world, spawns)}
    return None


def _regenerate(table: PluginTable, samples: Iterable[Image]) -> dict[str, frozenset[str]]:
    """Generate the chunks that have spawned samples with data, and return those that no longer do."""
    kinds = {kind.kind.name: (kind, lasting_fields(kind)) for kind in table.entities.values()}
    points: dict[str, frozenset[str]] = {}
    with_losses = set()
    deadline = time.monotonic() + GENERATING_S
    for image, fields in readable(image for image in samples if image.kind in kinds):
        kind, initial = kinds[image.kind]
        zone, _, point = fields.get("spawn_point", "").rpartition("#")
        if not point or not has_changed(fields, initial):
            continue
        world = table.worlds[kind.declared.world.name]
        place = place_of(zone)
        key = chunk_of_point(point)
        name = chunk_name(world.name, place, *key)
        is_wanted = name not in points and time.monotonic() < deadline
        if is_wanted and (generated := generate_points(world, place, key)) is not None:
            points[name] = frozenset(generated)
        if name in points and point not in points[name]:
            with_losses.add(name)
    return {name: points[name] for name in with_losses}
