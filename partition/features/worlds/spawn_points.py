"""Turns the objects of maps and generated chunks into spawn points, and reports all that do not fit."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from connserver.world.declarations import WorldDeclaration
from connserver.world.entity import SERVER_FIELDS
from connserver.world.maps import MapError
from connserver.world.maps.chunks import CHUNK_TILES, ChunkKey, Spawn
from connserver.world.maps.objects import mark_of
from connserver.world.maps.problems import Problems
from partition.declared.world_table import EntityKind, SpawnPoint, WorldKind
from partition.objects.schema.kinds import MISFIT_ERRORS, REQUIRED, Kind


def read_spawn_points(
    world: WorldDeclaration, kinds: Sequence[EntityKind], *, is_running: bool
) -> dict[str, tuple[SpawnPoint, ...]]:
    """Return each map's spawn points from left to right. Raises PluginLoadError."""
    by_name = kinds_by_mark(kinds)
    problems = Problems()

    def read(map_name: str) -> Iterator[SpawnPoint]:
        tiles = world.maps[map_name]
        counts = Counter[str]()
        for shape in (shape for shape in tiles.objects if mark_of(shape) in by_name):
            kind = by_name[mark_of(shape)]
            x, y = shape.center
            label = f"map {map_name} at ({x:g}, {y:g}), object {shape.id} ({shape.type or shape.name})"
            is_buried = tiles.floor_at(shape.center).nearest_free(x, y) is None
            if not (0 <= x < tiles.width and 0 <= y < tiles.height):
                problems.add(f"{label}: it is outside the map; move it")
            elif is_buried and not is_running:
                # A stored map must load even if an upgrade makes more of it solid.
                problems.add(f"{label}: it is deep inside a wall, and spawns nothing; move it")
            offered: dict[str, Any] = {"name": shape.name} if shape.name else {}
            for key, value in shape.properties.items():
                offered[field_for(key, kind.kind)] = value
            fields = _fields(offered, kind.kind, label, problems)
            yield SpawnPoint(
                _name(kind.kind.name, x, y, counts), x, y, kind, fields, is_buried, shape.elevation
            )

    points = {name: tuple(sorted(read(name), key=lambda point: point.x)) for name in world.maps}
    if problems:
        world.source.refuse(f"world {world.name}: {problems}")
    return points


def field_for(key: str, kind: Kind) -> str:
    """Return the name of the field that a property sets, or else its own."""
    if key in kind.fields:
        return key
    return next((name for name in kind.fields if name.lower() == key.lower()), key)


def check_generated(world: WorldKind, spawns: Sequence[Spawn]) -> list[Spawn]:
    """Return the spawn points of a new chunk as they are stored. Raises MapError unless they fit."""
    kinds = kinds_by_mark(world.kinds)
    problems = Problems()
    for name, _, _, fields in spawns:
        label = f"chunk.spawn({name!r:.80})"
        if name not in kinds:
            problems.add(f"{label}: no @world.entity has this name; choose from {sorted(kinds)}")
            continue
        for field in fields:
            if field in SERVER_FIELDS or field not in kinds[name].kind.fields:
                problems.add(f"{label}: the class declares no field {field!r}; add it, or omit it here")
        _fields(fields, kinds[name].kind, label, problems)
    if problems:
        raise MapError(str(problems))
    return [(kinds[name].kind.name, x, y, fields) for name, x, y, fields in spawns]


def generated_points(world: WorldKind, spawns: Sequence[Spawn]) -> Iterator[SpawnPoint]:
    """Yield the spawn points of a chunk. A stored one cannot be edited, so what no longer fits is ignored."""
    kinds = _spawnable(world.kinds)
    counts = Counter[str]()
    required = {
        name: {key for key, field in kind.kind.fields.items() if field.default is REQUIRED} - SERVER_FIELDS
        for name, kind in kinds.items()
    }
    for name, x, y, offered in spawns:
        if name in kinds:
            fields = _fields(offered, kinds[name].kind, name, Problems()) if offered else {}
            is_buried = not required[name].issubset(fields)
            yield SpawnPoint(_name(name, x, y, counts), x, y, kinds[name], fields, is_buried)


def chunk_of_point(name: str) -> ChunkKey:
    """Return the chunk that contains the spawn point with this name."""
    x, y = name.rpartition("@")[2].partition("+")[0].split(",")
    return int(x) // CHUNK_TILES, int(y) // CHUNK_TILES


def _spawnable(kinds: Sequence[EntityKind]) -> dict[str, EntityKind]:
    return {kind.kind.name: kind for kind in kinds if not (kind.is_avatar or kind.flight)}


def kinds_by_mark(kinds: Sequence[EntityKind]) -> dict[str, EntityKind]:
    """A map that still has the stored name of a renamed kind keeps its spawn points and their entities."""
    stored = _spawnable(kinds)
    return stored | {kind.declared.name: kind for kind in stored.values()}


def _name(kind: str, x: float, y: float, counts: Counter[str]) -> str:
    """Return `KIND@X,Y`, with `+N` from the second such point on, and count it in `counts`.

    Entities and vacancies store this name, and `chunk_of_point` and `population` parse it.
    """
    name = f"{kind}@{int(x)},{int(y)}"
    counts[name] += 1
    return f"{name}+{counts[name]}" if counts[name] > 1 else name


def _fields(offered: Mapping[str, Any], kind: Kind, label: str, problems: Problems) -> dict[str, Any]:
    """Return the values that a spawn point gives to its entity."""
    values = {}
    for name, field in kind.fields.items():
        if name in SERVER_FIELDS:
            continue
        if name in offered:
            try:
                values[name] = field.from_stored(offered[name])
            except MISFIT_ERRORS as error:
                problems.add(f"{label}: its property {name!r} is not valid for the field: {error}")
        elif field.default is REQUIRED:
            problems.add(f"{label} lacks a property, so its field {name!r} needs a default")
    return values
