"""Places and points. A *place* is a map or one instance of it, named `MAP` or `MAP/INSTANCE`.

`MAP` is the stored name of the map, which a rename does not change.
"""

from __future__ import annotations

from itertools import product, starmap
from math import ceil, dist, isfinite
from typing import Final, Protocol, TypeAlias
from weakref import WeakKeyDictionary

from connserver.protocol.elevations import elevated, elevation_of
from connserver.protocol.names import composed
from connserver.protocol.routes import PRECISION
from connserver.world.context import running
from connserver.world.declarations import START, WorldDeclaration, describe_bad_instance, is_instance_name
from connserver.world.maps import CHUNK_TILES, MapObject, TileMap
from connserver.world.maps.area_keys import AreaKeys
from connserver.world.maps.names import spelled_as
from connserver.world.maps.objects import mark_of

Point: TypeAlias = tuple[float, float]

LANDING_RANGE: Final = 32
"""How far from the middle of a map a free tile is looked for."""

_destinations: Final = WeakKeyDictionary[AreaKeys, dict[str | None, list[MapObject]]]()
"""Each map's objects by name, and its start objects under None. All views of a map share its keys."""


class Located(Protocol):
    """Anything with a position, such as an entity."""

    @property
    def position(self) -> Point:
        """The current `(x, y)`."""


Position: TypeAlias = Point | Located


def split_place(place: str) -> tuple[str, str]:
    """Return the names of a place's map and instance."""
    map_name, _, instance = place.partition("/")
    return map_name, instance


def checked_place(world: WorldDeclaration, map_name: str, instance: str) -> str:
    """Return the name of a place. Raises ValueError if there can be no such place."""
    map_name = map_name.lower()  # it may come from a door's property
    if map_name not in world.named_maps:
        raise ValueError(
            f"world {world.name} has no map {map_name!r}; its maps: {', '.join(world.named_maps)}"
        )
    if not is_instance_name(instance):
        raise ValueError(describe_bad_instance(instance))
    stored = world.renamed_maps.stored(map_name)
    return f"{stored}/{composed(instance)}" if instance else stored


def destination(tiles: TileMap, to: Point | str | None) -> Point:
    """Return a point of the map, the center of the map object with this name, or that of a start object."""
    if isinstance(to, (tuple, list)):
        x, y = to
        if not (isfinite(x + y) and 0 <= x < tiles.width and 0 <= y < tiles.height):
            raise ValueError(f"({x}, {y}) is outside the map, which has {tiles.width} × {tiles.height} tiles")
    else:
        objects = _objects_named(tiles, to)
        if to is not None and not objects:
            raise ValueError(f"the map has no object with the name {to!r:.80}")
        to = running.get().random.choice(objects).center if objects else (tiles.width / 2, tiles.height / 2)
    return elevated(float(to[0]), float(to[1]), elevation_of(to))


def landing_point(tiles: TileMap, to: Point | str | None, *, editable: bool = False) -> Point:
    """Return the free point nearest to a `destination`.

    In an `editable` world, this can return the solid destination instead, whose zone finishes the search.
    """
    x, y = goal = destination(tiles, to)
    if not tiles.is_known(x, y) or tiles.is_free(x, y) or (editable and is_start(tiles, goal)):
        return goal
    point = tiles.nearest_free(x, y, LANDING_RANGE)
    if editable and (point is None or not is_known_around(tiles, x, y, dist(goal, point))):
        return goal
    if point is None:
        raise ValueError(f"the map has no free tile within {LANDING_RANGE} tiles of ({x:g}, {y:g})")
    return float(point[0]), float(point[1])


def out_of_wall(tiles: TileMap, x: float, y: float) -> Point:
    """Return where an entity continues if a new version of the map has put a wall at its position."""
    return tiles.way_out(x, y) or landing_point(tiles, None)


def is_known_around(tiles: TileMap, x: float, y: float, reach: float) -> bool:
    """Whether all tiles within a distance along each axis are known."""
    steps = ceil(2 * reach * tiles.resolution / CHUNK_TILES) or 1
    offsets = [reach * (2 * step / steps - 1) for step in range(steps + 1)]
    columns = {min(max(x + offset, 0), tiles.width - 0.01) for offset in offsets}
    rows = {min(max(y + offset, 0), tiles.height - 0.01) for offset in offsets}
    return all(starmap(tiles.is_known, product(columns, rows)))


def first_start(tiles: TileMap) -> Point:
    """Return the center of the first object at which avatars start, or else that of the map."""
    starts = start_objects(tiles)
    return starts[0].center if starts else (tiles.width / 2, tiles.height / 2)


def is_start(tiles: TileMap, point: Point) -> bool:
    """Whether avatars start at a point, which a route may have rounded."""
    starts = [shape.center for shape in start_objects(tiles)] or [first_start(tiles)]
    return any(dist(point, start) < 2 / PRECISION for start in starts)


def start_objects(tiles: TileMap) -> list[MapObject]:
    """Return the objects at which avatars start."""
    return _objects_named(tiles, None)


def _objects_named(tiles: TileMap, name: str | None) -> list[MapObject]:
    by_name = _destinations.get(tiles.area_keys)
    if by_name is None:
        by_name = {None: [shape for shape in tiles.objects if mark_of(shape) == START]}
        for shape in tiles.objects:
            by_name.setdefault(shape.name, []).append(shape)
        _destinations[tiles.area_keys] = by_name
    if name in by_name:
        return by_name[name]
    spelling = spelled_as(name, filter(None, by_name))
    return by_name[spelling] if spelling else []


def area_ids(tiles: TileMap, x: float, y: float) -> str:
    """Return the stored form of the areas that contain a point."""
    areas = tiles.objects_at(x, y)
    return tiles.area_keys.pack(areas) if areas else ""
