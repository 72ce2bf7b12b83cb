"""Projectiles in handlers: the effect of a launch, and the object on which a hit handler runs."""

from __future__ import annotations

from collections.abc import Mapping
from math import atan2, cos, isfinite, sin
from typing import Any, cast

import msgpack

from connserver.limits import NEARBY_BYTES
from connserver.protocol.elevations import elevated, elevation_of
from connserver.protocol.packing import reusable_item_packer, reusable_packer
from connserver.protocol.references import Ref
from connserver.protocol.routes import pack_position, pack_route, read_route
from connserver.world import Entity, Projectile
from connserver.world.floors import SPAWN_ELEVATION, floors_of
from connserver.world.places import Point
from partition.context.objects import with_references
from partition.declared.world_table import EntityKind
from partition.messages.launches import Launch
from partition.objects.schema.kinds import REQUIRED, Kinds
from partition.objects.tracking.watched_maps import normalized

_pack, _pack_each = reusable_packer(), reusable_item_packer()


def new_launch(
    launcher: Entity, kind: EntityKind | None, toward: Point, given: Mapping[str, Any], time: float
) -> Launch:
    """Check the arguments of `Entity.launch`, and return its effect.

    `kind` is None if the game has passed an undeclared class. `given` has its values for the fields of the
    projectile, and `time` is in world time.
    """
    if kind is None or kind.flight is None or kind.declared.world is not launcher.DECLARATION.world:
        raise TypeError("launch: pass a class that is declared with @world.projectile in this entity's world")
    if len(toward) != 2 or not all(map(isfinite, toward)):
        raise ValueError(f"launch: `toward` must be an entity or two finite numbers, not {toward!r:.80}")
    fields = _checked_fields(kind, kind.flight.fields, with_references(given))
    packed = _pack(fields)
    if len(packed) > NEARBY_BYTES:
        raise ValueError(
            f"launch: the fields of this {kind.kind.name} have {len(packed)} bytes; at most {NEARBY_BYTES} "
            "are allowed"
        )
    route = read_route(launcher.route)
    reach = kind.flight.declared.range
    x, y = route.position(time)
    dx, dy = toward[0] - x, toward[1] - y
    angle = atan2(dy, dx) if dx or dy else route.direction(time) or 0.0  # aimed at itself, it flies ahead
    line = x, y, x + reach * cos(angle), y + reach * sin(angle)
    speed = kind.flight.declared.speed
    floors = floors_of(launcher.tiles) if launcher._cs_has_floors else None
    if floors is None:
        course = pack_route(time, speed, line)
    else:
        course = floors.pack_course(time, speed, line, toward)
    shooter, spared = str(launcher.entity_id), ""
    # A projectile that a hit handler launches belongs to the original shooter, and spares earlier targets.
    if isinstance(launcher, Projectile):
        shooter, spared = launcher.cs_shooter, launcher.cs_spared
    return Launch(
        zone=launcher.zone,
        place=launcher.place,
        kind=kind.number,
        course=course,
        values=b"".join(_pack_each(map(fields.__getitem__, kind.public))),
        fields=packed,
        shooter=shooter,
        spared=spared,
    )


def _checked_fields(kind: EntityKind, names: tuple[str, ...], given: dict[str, Any]) -> dict[str, Any]:
    """Return the plain values of the fields `names`, including defaults. Raises TypeError."""
    label = f"launch: projectile {kind.kind.name}"
    fields = {}
    if unknown := given.keys() - names:
        raise TypeError(f"{label} has no field {min(unknown)!r}; its fields: {', '.join(names) or 'none'}")
    for name in names:
        field = kind.kind.fields[name]
        value = given.get(name, field.default)
        if value is REQUIRED:
            raise TypeError(f"{label} needs the field {name!r}")
        try:
            value = fields[name] = normalized(field.codec.encode(value) if field.codec else value)
            field.type.check(value)
            if field.violations and name in given:
                for problem in field.violations(value):
                    raise ValueError(problem)
        except ValueError as error:
            raise TypeError(f"{label}, field {name!r}: {error}") from None
    return fields


def pack_impact(launch: Launch, kind: str, key: str, point: Point) -> bytes:
    """Pack a projectile that has ended at a point. `key` is its entity ID.

    `read_impact` unpacks the items by position. The two elevations exist only on a map with floors.
    """
    origin = read_route(launch.course).origin
    elevations = (elevation_of(origin), elevation_of(point)) if elevation_of(origin) is not None else ()
    return _pack(
        (
            kind,
            key,
            launch.place,
            [*origin],
            [*point],
            launch.shooter,
            launch.spared,
            launch.fields,
            *elevations,
        )
    )


def read_impact(impact: bytes, kinds: Kinds, zone: str, target: str) -> Projectile:
    """Return the projectile for a handler in a zone. It belongs to no transaction, so nothing stores it.

    `impact` comes from `pack_impact`. `target` is the ID of the entity that was hit, or "" for a wall.
    """
    kind_name, key, place, (x, y), point, shooter, spared, packed, *elevations = msgpack.unpackb(impact)
    kind = kinds.by_name[kind_name]
    ref = Ref[Any](key)
    fields = {
        name: kind.fields[name].adapted(value)[0]
        for name, value in msgpack.unpackb(packed, strict_map_key=False).items()
        if name in kind.fields  # a reload may have removed it
    }
    if elevations:
        origin_elevation, impact_elevation = elevations
        fields[SPAWN_ELEVATION] = origin_elevation
        point = elevated(point[0], point[1], impact_elevation)
    fields.update(entity_id=ref, zone=zone, place=place, route=pack_position(0, point), spawn_x=x, spawn_y=y)
    flight = cast("type[Entity]", kind.cls).DECLARATION.flight
    fields.update(speed=flight and flight.speed, cs_shooter=shooter, cs_spared=f"{spared} {target}".strip())
    return cast(Projectile, kind.make(ref.oid, "", fields))
