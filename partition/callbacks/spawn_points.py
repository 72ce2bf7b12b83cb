"""Turns the objects of a world's maps into spawn points, and reports all that do not fit."""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from connserver.world.declarations import WorldDeclaration
from connserver.world.entity import SERVER_FIELDS
from connserver.world.maps import MapObject, MapWarning
from connserver.world.maps.problems import Problems
from partition.callbacks.world_table import EntityKind, SpawnPoint
from partition.objects.kinds import MISFIT_ERRORS, REQUIRED, Kind


def read_spawn_points(
    world: WorldDeclaration, kinds: Sequence[EntityKind]
) -> dict[str, tuple[SpawnPoint, ...]]:
    """Return each map's spawn points from left to right. Raises PluginLoadError."""
    by_name = {kind.kind.name: kind for kind in kinds if not kind.is_avatar}
    problems, buried = Problems(), Problems()

    def read(map_name: str) -> Iterator[SpawnPoint]:
        tiles, counts = world.maps[map_name], Counter[str]()
        for shape in (shape for shape in tiles.objects if shape.type in by_name):
            kind, (x, y) = by_name[shape.type], shape.center
            label = f"map {map_name} at ({x:g}, {y:g}), object {shape.id} ({shape.type})"
            is_buried = tiles.nearest_free(x, y) is None
            if not (0 <= x < tiles.width and 0 <= y < tiles.height):
                problems.add(f"{label}: it is outside the map; move it")
            elif (
                is_buried
            ):  # no error, because a stored map must load even if an upgrade makes more of it solid
                buried.add(f"{label}: it is deep inside a wall, and spawns nothing; move it")
            name = f"{shape.type}@{int(x)},{int(y)}"
            counts[name] += 1
            name += f"+{counts[name]}" if counts[name] > 1 else ""
            yield SpawnPoint(name, x, y, kind, _fields(shape, kind.kind, label, problems), is_buried)

    points = {name: tuple(sorted(read(name), key=lambda point: point.x)) for name in world.maps}
    if problems:
        world.source.refuse(f"world {world.name}: {problems}" + (f" (Warning: {buried})" if buried else ""))
    if buried:
        warnings.warn_explicit(
            f"world {world.name}: {buried}", MapWarning, world.source.file, world.source.line
        )
    return points


def _fields(shape: MapObject, kind: Kind, label: str, problems: Problems) -> dict[str, Any]:
    """Return the values that a map object gives to its entity."""
    offered = {"name": shape.name, **shape.properties} if shape.name else shape.properties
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
